package agent

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// descriptions are new descriptors of ranges that the directory does not have yet. Only the newest one of
// each range is kept.
type descriptions struct {
	mu      sync.Mutex
	pending map[ids.RangeID]*ids.Descriptor // guarded by mu
	kick    chan struct{}                   // signals that pending has descriptors
}

func (p *descriptions) add(ds ...*ids.Descriptor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pending == nil {
		p.pending = make(map[ids.RangeID]*ids.Descriptor)
	}
	for _, d := range ds {
		if old := p.pending[d.ID]; old == nil || old.Generation < d.Generation {
			p.pending[d.ID] = d
		}
	}
	tasks.Signal(p.kick)
}

func (p *descriptions) take() map[ids.RangeID]*ids.Descriptor {
	p.mu.Lock()
	defer p.mu.Unlock()
	ds := p.pending
	p.pending = nil
	return ds
}

// seedingReports is the number of early reports sent after a range gains a learner. Placement promotes a learner only
// once a report shows it caught up, which takes milliseconds for a small range.
const seedingReports = 5

// Changed is called when the descriptors of local replicas have changed. The range client is updated immediately, and
// the directory asynchronously.
func (a *Agent) Changed(leads bool, ds ...*ids.Descriptor) {
	a.client.Learn(ds...)
	if leads && ds[0].Frozen == nil { // a frozen range will soon be merged away or unfrozen
		a.descriptions.add(ds...)
	}
	if leads {
		a.leadership.touch(ds...)
	}
	if leads && changing(ds[0]) {
		a.seeding.Store(seedingReports)
	}
}

// updatesMax bounds the directory updates that a node has in flight. Concurrent ones share a Raft round.
const updatesMax = 32

// runDescriptions sends new descriptors to the directory.
func (a *Agent) runDescriptions(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.descriptions.kick:
		}
		for ds := range slices.Chunk(slices.Collect(maps.Values(a.descriptions.take())), updatesMax) {
			var wg sync.WaitGroup
			for _, d := range ds {
				wg.Go(func() {
					if !a.updateDirectory(ctx, d) {
						a.descriptions.add(d)
						clock.Sleep(ctx, 100*time.Millisecond)
					}
				})
			}
			if wg.Wait(); ctx.Err() != nil {
				return
			}
		}
	}
}

// updateDirectory sends one descriptor to the directory, and reports whether that succeeded.
func (a *Agent) updateDirectory(ctx context.Context, d *ids.Descriptor) bool {
	attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	err := a.placement.UpdateRange(attempt, d)
	if err != nil && ctx.Err() == nil {
		a.log.Info("failed to update the range directory", zap.Stringer("range", d), zap.Error(err))
	}
	return err == nil
}
