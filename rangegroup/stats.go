package rangegroup

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.uber.org/zap"
)

// statistics are the key counts and sizes of a replica; see package rangestats.
type statistics struct {
	// table is nil for a lease range, and until a new replica has its snapshot. Only a snapshot replaces it.
	table  atomic.Pointer[rangestats.Table]
	queued atomic.Int32                // the scanPriority of its pending scan
	split  atomic.Pointer[splitSearch] // nil if there was none since the replica's data was replaced

	accounts quotaAccounts
}

// late announces an entry that may bring revisions below those of earlier entries.
func (s *statistics) late(index uint64) {
	if t := s.table.Load(); t != nil {
		t.Late(index)
	}
}

// loadStats reads the stored statistics. It is called on the worker, or before the replica has one.
func (r *Replica) loadStats() {
	r.stats.split.Store(nil)
	if !ids.UserSpace.Covers(r.desc.Span) {
		return
	}
	view := r.host.engine.View()
	defer view.Close()
	t, err := view.Stats(r.id, r.desc.Span)
	if err != nil {
		r.log.Warn("failed to read the statistics of a replica; it will be scanned", zap.Error(err))
		t = rangestats.Unknown(r.desc.Span)
		t.Resume(r.applied.Collected, r.applied.GCFloor)
	}
	r.stats.table.Store(t)
}

// saveProgress stores the applied state and the statistics after background work. It does not wait for the next entry,
// which may never come: then each start would repeat the work.
func (r *Replica) saveProgress() {
	if g := r.group.Load(); g == nil || (*g).Installing() {
		return // a snapshot may already have replaced the state on disk
	}
	b := r.host.engine.NewBatch()
	defer b.Close()
	b.Track(r.id, r.stats.table.Load())
	b.SetApplied(r.id, r.applied)
	if err := b.Commit(false); err != nil {
		r.log.Warn("failed to record the progress of background work; the next start will repeat it", zap.Error(err))
	}
}

// scanPriority says how soon a replica is scanned.
type scanPriority int32

const (
	scanNone scanPriority = iota
	scanLater
	scanSoon // counts, a quota or placement need the result
)

// scanRetry is the pause after a failed scan.
const scanRetry = 100 * time.Millisecond

// scanner scans the buckets that are due, a few at a time. The zero value queues replicas until it is started.
type scanner struct {
	mu     sync.Mutex
	queues [scanSoon + 1][]*Replica // may have replicas that were promoted or scanned since
	wake   chan struct{}
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// add queues a replica if it needs a scan, unless it is queued with that priority already.
func (s *scanner) add(r *Replica, p scanPriority) {
	if t := r.stats.table.Load(); t == nil || !t.Due() || scanPriority(r.stats.queued.Load()) >= p {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if scanPriority(r.stats.queued.Load()) < p {
		r.stats.queued.Store(int32(p))
		s.queues[p] = append(s.queues[p], r)
	}
	tasks.Signal(s.wake)
}

func (s *scanner) start(disk *diskio.Disk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancel == nil {
		ctx, cancel := context.WithCancel(context.Background())
		s.wake, s.cancel = make(chan struct{}, 1), cancel
		s.wg.Go(func() { s.run(ctx, disk) })
	}
}

func (s *scanner) stop() {
	s.mu.Lock()
	cancel := s.cancel
	s.mu.Unlock()
	if cancel != nil {
		cancel()
		s.wg.Wait()
	}
}

// next returns the most urgent replica, or nil.
func (s *scanner) next() (*Replica, scanPriority) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := scanSoon; p > scanNone; p-- {
		for q := &s.queues[p]; len(*q) > 0; {
			r := (*q)[0]
			(*q)[0], *q = nil, (*q)[1:]
			if r.stats.queued.CompareAndSwap(int32(p), int32(scanNone)) {
				return r, p
			}
		}
	}
	return nil, scanNone
}

func (s *scanner) run(ctx context.Context, disk *diskio.Disk) {
	for ctx.Err() == nil {
		r, p := s.next()
		if r == nil {
			select {
			case <-ctx.Done():
			case <-s.wake:
			}
			continue
		}
		if r.shared.Load().gone || r.halted.Load() || r.raft().Stopped || damaged(r) {
			continue
		}
		if err := scanStats(ctx, r, disk, p); err != nil && ctx.Err() == nil {
			r.log.Debug("failed to scan a replica for its statistics; will retry", zap.Error(err))
			clock.Sleep(ctx, scanRetry)
			p = scanLater
		}
		if _, known := r.stats.table.Load().Total(); known {
			p = scanLater // only growth is left, which may never end
		}
		s.add(r, p)
	}
}

// scanStats runs one scan of a replica's table, and stores the result.
func scanStats(ctx context.Context, r *Replica, disk *diskio.Disk, p scanPriority) error {
	var t *rangestats.Table
	var scan *rangestats.Scan
	view, err := r.pin(ctx, func() bool {
		t = r.stats.table.Load()
		scan = t.BeginScan()
		return scan != nil
	})
	if view == nil {
		return err
	}
	job := beginScan(disk, p == scanLater)
	// The view may show another replica's keys, or none, once this one is replaced or gone.
	if s := r.shared.Load(); s.gone || s.replaced || r.stats.table.Load() != t {
		err = r.replacing()
	} else {
		err = view.ScanStats(scan.Builder, func(bytes int) error {
			if scan.Behind() {
				return ctx.Err()
			}
			return job.Pace(ctx, bytes)
		})
	}
	view.Close()
	if t.EndScan(scan, err == nil); err != nil {
		return err
	}
	r.host.metrics.statsScanned.Add(float64(scan.Bytes()))
	if turn, _ := r.inbox.push(event{run: (*Replica).saveProgress}); turn {
		r.schedule()
	}
	return nil
}

// beginScan charges a scan to the node's background I/O budget.
func beginScan(disk *diskio.Disk, unattended bool) *diskio.Job {
	if unattended {
		return disk.Begin(diskio.Scan)
	}
	return disk.Begin(diskio.Requested)
}

// pinTimeout is how long the worker may take to pin a view.
const pinTimeout = 5 * time.Second

// pin calls begin on the worker, between two entries, and returns a view of the engine as of then. The view is nil
// if begin returns false. After an error, begin is never called.
func (r *Replica) pin(ctx context.Context, begin func() bool) (*storage.View, error) {
	ctx, cancel := context.WithTimeout(ctx, pinTimeout)
	defer cancel()
	var once sync.Once
	var view *storage.View
	done := make(chan struct{})
	turn, ok := r.inbox.push(event{run: func(r *Replica) {
		once.Do(func() {
			if begin() {
				view = r.host.engine.View()
			}
			close(done)
		})
	}})
	if !ok {
		return nil, r.closing()
	}
	if turn {
		r.schedule()
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
	var err error
	once.Do(func() { err = ctx.Err() })
	return view, err
}
