package claimfile

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

const (
	// The pause between rounds grows with the replicas, so that their cost per second is bounded.
	pauseMin        = 250 * time.Millisecond
	pausePerReplica = time.Millisecond
	// While the revision stands still, one in idleEvery rounds looks for new replicas, which have no claim yet.
	idleEvery = 16
	// batchMax limits the leaders that register at once after a failover of the sequencer.
	batchMax = 64
	// filesKept is how many starts keep their files. A start that never reaches the sequencer writes no file.
	filesKept = 8
	// fencesMax limits File.Fences.
	fencesMax = 64
)

// Recorder keeps the files of a running node up to date. In an idle cluster, it sends and writes nothing.
type Recorder struct {
	FS          vfs.FS
	Dir         string // of the engine
	Incarnation uint64
	Ranges      *rangegroup.Host
	Sequencer   rangegroup.Sequencer
	Logger      *zap.Logger
	// AskLeaders requests claims from the leaders of ranges, without waiting. The local replicas keep them. It also
	// passes each one to got, from any goroutine.
	AskLeaders func(ranges []*ids.Descriptor, got func(rangegroup.Claim))

	followers followers
	file      File
	written   []byte
	failing   bool // the last write has failed

	mu struct {
		sync.Mutex
		heard Fence // from the leaders' claims, which a node also gets while it is cut off from the sequencer
	}
}

// Run records claims until ctx ends, and once more then.
func (r *Recorder) Run(ctx context.Context) {
	var done Fence // all replicas had claimed its revision in the last round, and the file has it
	for round := 0; clock.Rest(ctx, pauseMin+time.Duration(len(r.file.Claims))*pausePerReplica); round++ {
		replicas := slices.DeleteFunc(r.Ranges.Statuses(), func(s rangegroup.Status) bool {
			return !ids.UserSpace.Covers(s.Descriptor.Span)
		})
		epoch, now := r.Sequencer.Known(), r.fence()
		unfenced := r.followers.unfenced(replicas, now.Revision)
		for _, s := range replicas { // a node that serves no requests hears from the sequencer only once in several rounds
			now.Revision = max(now.Revision, s.MaxRevision)
		}
		if epoch == 0 || now == done && round%idleEvery != 0 {
			continue
		}
		hasEveryRange := coverUserSpace(replicas)
		behind := slices.DeleteFunc(replicas, func(s rangegroup.Status) bool { return s.Resolved == now.Revision })
		due := r.followers.due(behind, now.Revision, hasEveryRange)
		if hasEveryRange && unfenced != nil && !slices.Contains(due, unfenced) {
			due = append(due, unfenced)
		}
		r.AskLeaders(due, r.hear)
		r.confirm(ctx, behind)
		r.record(epoch)
		done = Fence{}
		fenced := r.file.Fences[len(r.file.Fences)-1] == now // otherwise a later round records the response
		if len(behind) == 0 && fenced && !r.failing {
			done = now
		}
	}
	if lastEpoch := r.Sequencer.Known(); lastEpoch != 0 {
		r.record(lastEpoch) // the leaders have responded since the last round
	}
}

// record brings the file up to date. It logs only the first of consecutive failures.
func (r *Recorder) record(epoch uint64) {
	r.update(&r.file)
	err := r.write(epoch)
	if err != nil && !r.failing {
		r.Logger.Warn("failed to record claims; a recovery from this node's data would go back further", zap.Error(err))
	}
	r.failing = err != nil
}

// Claims returns the claims of this and earlier starts. It may be called from any goroutine, with or without Run.
func (r *Recorder) Claims() ([]Claim, error) {
	files, err := Read(r.FS, r.Dir)
	var claims []Claim
	for _, f := range files {
		claims = append(claims, f.Claims...)
	}
	return append(claims, r.collect(&File{})...), err
}

// Files returns the files as a round that ends now would leave them. It may be called like Claims.
func (r *Recorder) Files() ([]File, error) {
	files, err := Read(r.FS, r.Dir)
	epoch := r.Sequencer.Known()
	if err != nil || epoch == 0 {
		return files, err
	}
	if len(files) == 0 || files[len(files)-1].Incarnation != r.Incarnation {
		files = append(files, File{Incarnation: r.Incarnation, FirstEpoch: epoch})
	}
	own := &files[len(files)-1]
	own.LastEpoch = epoch
	r.update(own)
	return files, nil
}

// update gives a file the newest claims, and then a fence that is at least as new.
func (r *Recorder) update(f *File) {
	f.Claims = r.collect(f)
	f.addFence(r.fence())
}

func (r *Recorder) fence() Fence {
	current := r.Sequencer.Current() // first: whoever sees a revision also sees the version that came with it
	own := Fence{Version: r.Sequencer.AuthBar(), Revision: current}
	r.mu.Lock()
	defer r.mu.Unlock()
	return own.merge(r.mu.heard)
}

func (r *Recorder) hear(c rangegroup.Claim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.heard = r.mu.heard.merge(Fence{Version: c.Fence, Revision: c.Revision})
}

func (f *File) addFence(now Fence) {
	if n := len(f.Fences); n > 0 && f.Fences[n-1].Version == now.Version {
		f.Fences[n-1] = f.Fences[n-1].merge(now)
		return
	}
	if len(f.Fences) == fencesMax {
		// Thinning them keeps a limit for users of any age, which is more exact for recent ones.
		for i := 1; i < fencesMax/4; i++ {
			f.Fences = slices.Delete(f.Fences, i, i+1)
		}
	}
	f.Fences = append(f.Fences, now)
}

// confirm asks the leaders among some local replicas for claims. That wakes no sleeping range.
func (r *Recorder) confirm(ctx context.Context, replicas []rangegroup.Status) {
	var items []*pontoonpb.ConfirmItem
	for _, s := range replicas {
		if d := s.Descriptor; s.Raft.Role == multiraft.Leader {
			items = append(items, &pontoonpb.ConfirmItem{RangeId: uint64(d.ID), Generation: uint64(d.Generation)})
		}
	}
	for batch := range slices.Chunk(items, batchMax) {
		ended := make(chan struct{}, len(batch))
		// The replicas keep their claims. One that fails keeps an older one, until the next round.
		r.Ranges.ConfirmAllLocal(batch, true, func(int, rangegroup.Claim, error) { ended <- struct{}{} })
		for range batch {
			select {
			case <-ended:
			case <-ctx.Done():
				return
			}
		}
	}
}

// collect returns the newest claims of the local replicas of user keys, in key order. previous may have better ones.
func (r *Recorder) collect(previous *File) (out []Claim) {
	for _, listed := range r.Ranges.Statuses() {
		c, ok := r.Ranges.LocalClaim(listed.Descriptor.ID)
		s, here := r.Ranges.Status(listed.Descriptor.ID) // after the claim, so that it has all writes which that covers
		if d := s.Descriptor; ok && here && c.Generation <= d.Generation && ids.UserSpace.Covers(d.Span) {
			out = append(out, previous.best(Claim{
				Range: d.ID, Generation: d.Generation, Index: c.Index, Span: d.Span, Revision: c.Revision, Last: s.MaxRevision,
			}))
		}
	}
	slices.SortFunc(out, func(a, b Claim) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	return out
}

// best returns c, or the file's claim for the same keys if that is higher. A range that was just split off has only a
// claim of its last write.
func (f *File) best(c Claim) Claim {
	i := sort.Search(len(f.Claims), func(i int) bool { return bytes.Compare(f.Claims[i].Span.Start, c.Span.Start) > 0 })
	if i == 0 || !f.Claims[i-1].Span.Covers(c.Span) || f.Claims[i-1].Revision <= c.Revision {
		return c
	}
	old := f.Claims[i-1]
	old.Span = c.Span
	return old
}

// write stores r.file if it has changed.
func (r *Recorder) write(epoch uint64) error {
	if r.file.FirstEpoch == 0 {
		if err := r.prune(); err != nil {
			return err
		}
		r.file.Incarnation, r.file.FirstEpoch = r.Incarnation, epoch
	}
	r.file.LastEpoch = epoch
	if bytes.Equal(r.file.encode(), r.written) {
		return nil
	}
	next := r.file
	next.serial++
	if err := next.Write(r.FS, r.Dir); err != nil {
		return err // the next attempt spares the intact file too
	}
	r.file, r.written = next, next.encode()
	return nil
}

// prune makes room for this start's files.
func (r *Recorder) prune() error {
	all, err := list(r.FS, r.Dir)
	if err != nil {
		return err
	}
	for ; len(all) >= filesKept; all = all[1:] {
		for _, path := range paths(r.FS, r.Dir, all[0]) {
			if err := r.FS.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}
