package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A download lasts as long as its client likes, so it holds no turn, and its files give way to the node's data. The rules
// are relative to the space that was free when the snapshot was complete, so they end nothing on an idle node, however full:
//
//   - Other snapshots may use half of that space.
//   - A snapshot that is kept for an absent client is removed once half is used.
//   - A download in progress is aborted once seven eighths are used.

const (
	keptDivisor  = 2
	abortDivisor = 8
	// headroomMax keeps those rules from applying to a large disk that still has plenty of space.
	headroomMax = 8 << 30
	// spaceCheckEvery is short, because clients can fill a small disk within a second.
	spaceCheckEvery = 100 * time.Millisecond

	// keptFor is how long a snapshot waits for its reader to come back.
	keptFor = 10 * time.Minute
	// downloadsMax limits the downloads of a slot. They share as much memory as one sort may use, so large ones are fewer.
	downloadsMax = 8
)

// The reasons for which a snapshot waits.
const (
	waitsForTurn   = "the node is making another snapshot"
	waitsForMemory = "the node has no memory for another download until one ends"
	waitsForDisk   = "the node has no disk space for another snapshot until a download ends"
)

var (
	errDiskFilling = status.Error(codes.ResourceExhausted,
		"pontoon: the snapshot was aborted, because the node needs its disk space for new data: free disk space, or use another node")
	errResumed = status.Error(codes.Unavailable, "pontoon: the download was resumed on another connection")
)

// download is a complete snapshot that is being sent, or is kept so that its client can resume.
type download struct {
	snap     *Snapshot // nil for a snapshot without quorum
	slot     *slot
	memory   int
	onDisk   bool
	headroom int64 // the free space when the snapshot was complete, if it is onDisk

	// These are guarded by downloads.mu.
	abort   func()             // see Options.Abort; nil while it is not being sent
	aborted error              // why abort was called
	endWait context.CancelFunc // set while it is kept; whoever resets it owns the download
}

// downloads has the downloads of a node.
type downloads struct {
	mu      sync.Mutex
	all     []*download   // guarded by mu
	changed chan struct{} // guarded by mu: closed and replaced when a download ends or is kept
}

func newDownloads() *downloads { return &downloads{changed: make(chan struct{})} }

func (ds *downloads) add(d *download) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.all = append(ds.all, d)
}

func (ds *downloads) remove(d *download) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.all = slices.DeleteFunc(ds.all, func(other *download) bool { return other == d })
	ds.notifyLocked()
}

func (ds *downloads) notifyLocked() {
	close(ds.changed)
	ds.changed = make(chan struct{})
}

// claimLocked makes the caller the owner of a download, and reports true, if the download is kept.
func (d *download) claimLocked() bool {
	if d.endWait == nil {
		return false
	}
	d.endWait()
	d.endWait = nil
	return true
}

func (d *download) abortLocked(reason error) {
	if d.abort != nil && d.aborted == nil {
		d.aborted = reason
		d.abort()
	}
}

// occupancy is what downloads leave for a new snapshot.
type occupancy struct {
	kept    []*download // of the slot; the caller must drop them
	memory  int         // of the slot
	onDisk  bool        // downloads that are worth waiting for have files
	changed <-chan struct{}
}

// makeRoom claims the kept snapshots of a slot, and describes the downloads. The files of other slots count only if
// awaitsAll is set.
func (ds *downloads) makeRoom(in *slot, awaitsAll bool) occupancy {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	others := occupancy{changed: ds.changed}
	for _, d := range ds.all {
		if d.onDisk && (awaitsAll || d.slot == in) {
			others.onDisk = true
		}
		if d.slot != in {
			continue
		}
		others.memory += d.memory
		if d.claimLocked() {
			others.kept = append(others.kept, d)
		}
	}
	return others
}

// spaceBesideDownloads is space for a new snapshot, which must not be the reason why a download is aborted.
func (s *Service) spaceBesideDownloads() (free, data int64) {
	free, data = s.space()
	s.downloads.mu.Lock()
	defer s.downloads.mu.Unlock()
	var headroom int64
	for _, d := range s.downloads.all {
		headroom = max(headroom, d.headroom)
	}
	return free - headroom/keptDivisor, data
}

// spaceFor returns the function that limits the files of a new snapshot. While an operator waits for disk space, an export
// gets none, because overlapping exports could keep the operator waiting forever.
func (s *Service) spaceFor(in *slot) func() (free, data int64) {
	if in == s.saving || s.operatorsAwaitingDisk.Load() == 0 {
		return s.spaceBesideDownloads
	}
	return func() (free, data int64) {
		_, data = s.space()
		return 0, data
	}
}

// whenRoom calls attempt in a slot's turn, once the slot's downloads leave memory for another one. If attempt lacks disk
// space, it is repeated for as long as downloads have any. The slot's kept snapshots are dropped first.
func (s *Service) whenRoom(ctx context.Context, in *slot, o *Options, attempt func(*turn) error) error {
	awaitsDisk := false
	for {
		if in.taken() {
			s.explainWait(o, waitsForTurn)
		}
		reason, changed, err := s.tryTurn(ctx, in, attempt)
		if reason == "" {
			return err
		}
		if reason == waitsForDisk && in == s.saving && !awaitsDisk {
			awaitsDisk = true
			s.operatorsAwaitingDisk.Add(1)
			defer s.operatorsAwaitingDisk.Add(-1) // only after the last attempt, or an export could take the space first
		}
		s.explainWait(o, reason)
		in.waiting.Add(1)
		select {
		case <-changed:
		case <-ctx.Done():
		}
		in.waiting.Add(-1)
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// tryTurn is one round of whenRoom. If it returns a reason, the next round is due when changed is closed.
func (s *Service) tryTurn(ctx context.Context, in *slot, attempt func(*turn) error) (reason string, changed <-chan struct{}, err error) {
	own := &turn{s: s, slot: in}
	defer own.release()
	if err := own.take(ctx); err != nil {
		return "", nil, err
	}
	// An export fails rather than wait for an operator's download, which may pause for any time, and which it must not end.
	awaitsAll := in == s.saving
	others := s.downloads.makeRoom(in, awaitsAll)
	for ; len(others.kept) > 0; others = s.downloads.makeRoom(in, awaitsAll) {
		for _, d := range others.kept {
			s.drop(d)
		}
	}
	if others.memory >= s.cfg.MemoryBytes {
		return waitsForMemory, others.changed, nil
	}
	err = attempt(own)
	if _, noSpace := errors.AsType[noSpaceError](err); noSpace && others.onDisk {
		return waitsForDisk, others.changed, nil
	}
	return "", nil, err
}

// explainWait also logs the reason, because etcd's API has no field for it.
func (s *Service) explainWait(o *Options, reason string) {
	s.cfg.Logger.Info("a snapshot is waiting", zap.String("reason", reason))
	if o.Waiting != nil {
		o.Waiting(reason)
	}
}

func (s *Service) newDownload(in *slot, snap *Snapshot, o *Options) *download {
	sorted := snap.sorted.sorted
	leastMemory := (s.cfg.MemoryBytes + downloadsMax - 1) / downloadsMax
	d := &download{snap: snap, slot: in, memory: max(sorted.ReadBytes(), leastMemory), onDisk: sorted.Spilled(), abort: o.Abort}
	if d.onDisk {
		free, _ := s.space()
		d.headroom = min(max(free, 0), headroomMax)
	}
	s.downloads.add(d)
	return d
}

// send passes a download's snapshot to use, and then drops or keeps it.
func (s *Service) send(d *download, o *Options, use func(*Snapshot) error) (err error) {
	begun := time.Now()
	resumable := false
	defer func() { // also after a panic, which the API survives
		s.metrics.did(phaseSend, begun, d.snap.Size)
		if resumable {
			s.keep(d)
		} else {
			s.drop(d)
		}
	}()
	sending, done := context.WithCancel(s.ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer done()
	watching.Go(func() {
		if s.awaitShortage(sending, d, abortDivisor) {
			s.downloads.mu.Lock()
			defer s.downloads.mu.Unlock()
			d.abortLocked(errDiskFilling)
		}
	})

	if err = use(d.snap); err == nil {
		return nil
	}
	s.downloads.mu.Lock()
	aborted := d.aborted
	d.abort, d.aborted = nil, nil
	s.downloads.mu.Unlock()
	if errors.Is(aborted, errDiskFilling) {
		s.cfg.Logger.Warn("aborted the download of a snapshot, because the disk is filling up")
		return aborted
	}
	resumable = o.Keep && s.ctx.Err() == nil
	return cmp.Or(aborted, err)
}

// awaitShortage reports true once the free space is below a fraction of a download's headroom, or false when ctx ends.
func (s *Service) awaitShortage(ctx context.Context, d *download, divisor int64) bool {
	if !d.onDisk {
		<-ctx.Done()
		return false
	}
	for clock.Sleep(ctx, spaceCheckEvery) {
		if free, _ := s.space(); free < d.headroom/divisor {
			return true
		}
	}
	return false
}

// keep retains a snapshot until it is claimed, its time is up, or its disk space is needed.
func (s *Service) keep(d *download) {
	unclaimed, endWait := context.WithCancel(context.Background())
	s.downloads.mu.Lock()
	d.endWait = endWait
	s.downloads.notifyLocked()
	s.downloads.mu.Unlock()

	s.wg.Go(func() {
		wait, cancel := context.WithTimeout(s.ctx, keptFor)
		defer cancel()
		defer context.AfterFunc(unclaimed, cancel)()
		short := s.awaitShortage(wait, d, keptDivisor)
		s.downloads.mu.Lock()
		owned := unclaimed.Err() == nil && d.claimLocked()
		s.downloads.mu.Unlock()
		if !owned {
			return
		}
		if short {
			s.cfg.Logger.Info("removing the snapshot of an interrupted download, because the disk is filling up")
		}
		s.drop(d)
	})
}

// resume claims the download that o names. The caller must pass it to send.
func (s *Service) resume(ctx context.Context, o *Options) (*download, error) {
	for {
		d, changed := s.downloads.tryResume(o)
		if d != nil {
			return d, nil
		}
		if changed == nil {
			return nil, status.Errorf(codes.FailedPrecondition, "pontoon: snapshot %x is no longer available: start a new one", o.Resume)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// tryResume claims a download if it is kept. If it is still being sent, its connection has broken without this node
// noticing. It is aborted then, and the caller should try again when changed is closed. Both results are nil if it is gone.
func (ds *downloads) tryResume(o *Options) (claimed *download, changed <-chan struct{}) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	for _, d := range ds.all {
		if d.snap == nil || d.snap.ID != o.Resume || d.snap.scope != o.Scope {
			continue
		}
		if d.claimLocked() {
			d.abort = o.Abort
			return d, nil
		}
		d.abortLocked(errResumed)
		return nil, ds.changed
	}
	return nil, nil
}

func (s *Service) drop(d *download) {
	if err := d.snap.sorted.close(); err != nil {
		s.cfg.Logger.Warn("failed to remove snapshot files", zap.Error(err))
	}
	s.downloads.remove(d)
}
