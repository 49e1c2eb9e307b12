package rangegroup

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/diskio"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// collector turns the logical compaction floor F into free space on the disk. Once no reader needs the
// history below F (see retention.go), the leaders of ranges with such versions replicate a physical floor G.
// G = min(F, the leader's claim, the holds of backups).
//
// A replica that applies G refuses older reads from that moment on. It then removes in the background the
// versions that only such reads needed.
type collector struct {
	h      *Host
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	queue  *gcQueue
	work   chan struct{} // signaled when the queue changes
}

// gcDepth is how many ranges are collected at once to catch up on cold data. Each has one read in flight, whereas
// the writes that make the garbage have many.
const gcDepth = 16

const gcPeriod = 10 * time.Second

// confirmTimeout is how long one range may hold up the others of its node.
const confirmTimeout = time.Second

func newCollector(h *Host) *collector {
	ctx, cancel := context.WithCancel(context.Background())
	return &collector{h: h, ctx: ctx, cancel: cancel, queue: newGCQueue(), work: make(chan struct{}, 1)}
}

func (c *collector) start() {
	c.wg.Add(2)
	go func() {
		defer c.wg.Done()
		c.runFloors()
	}()
	go func() {
		defer c.wg.Done()
		c.runRemovals()
	}()
}

func (c *collector) stop() {
	c.cancel()
	c.wg.Wait()
}

// runFloors watches F, and asks the ranges led here to follow it as far as readers allow.
func (c *collector) runFloors() {
	var floors floorHistory
	var tried ids.Revision
	raised := c.h.clock.Now()
	period := min(gcPeriod, max(c.h.cfg.Retention/4, 100*time.Millisecond))
	for clock.Rest(c.ctx, min(period, beat)) {
		now := c.h.clock.Now()
		c.reportBacklog()
		keep, soon := c.retention()
		expired, settled := floors.advance(now, c.h.seq.Floor(), keep)
		// The same floor is proposed again periodically: last time, a range may have had a reader, no leader, or a
		// leader on another node.
		if settled > 0 && (soon || now-raised >= period || settled > tried && now-raised >= readGrace) {
			raised, tried = now, settled
			c.raise(c.unread(expired, settled))
		}
	}
}

// raise asks every range that this node leads to replicate a new G, if that frees versions.
func (c *collector) raise(floor ids.Revision) {
	for _, r := range c.h.replicas.All() {
		s := r.shared.Load()
		if !r.behind(s, floor) || r.raft().Role != multiraft.Leader {
			continue
		}
		ctx, cancel := context.WithTimeout(c.ctx, confirmTimeout)
		claim, err := c.h.ConfirmWait(ctx, r.id, s.desc.Generation)
		cancel()
		if err != nil {
			continue // the next round, or the next leader, raises its floor
		}
		g := min(floor, claim.Safe())
		if claim.Keep > 0 {
			g = min(g, claim.Keep)
		}
		c.h.DiscardHistory(r.id, g)
	}
}

// DiscardHistory asks a range to replicate a new G, whatever its readers need. It does not wait, and has no effect
// unless this node leads the range. floor must not be above F.
func (h *Host) DiscardHistory(id ids.RangeID, floor ids.Revision) {
	if r := h.replicas.Get(id); r != nil {
		if turn, _ := r.inbox.push(event{floor: floor}); turn {
			r.schedule()
		}
	}
}

// proposeFloor appends the entry that raises G.
func (r *Replica) proposeFloor(g group, floor ids.Revision) {
	l := r.serving()
	if l == nil || !l.pipeline.Ready() || floor <= r.applied.GCFloor || r.handing(l) {
		return
	}
	index, err := g.Propose(logentry.Header{Kind: logentry.Floor, Last: floor}.Append(nil))
	if err == nil {
		l.pipeline.Appended(index)
	}
}

// enqueue queues the removal that a replica has to do. There is one when G has risen, or when the node
// stopped before an earlier removal was done. A replica also takes over the removals of a range that it
// absorbs. It is called on the replica's worker, or before the replica has one.
func (c *collector) enqueue(r *Replica) {
	if w := (collection{r.desc.Span, r.applied.Collected, r.applied.GCFloor}); w.from < w.to {
		c.queue.push(r, w, c.h.clock.Now())
		c.wake()
	}
}

func (c *collector) wake() {
	select {
	case c.work <- struct{}{}:
	default:
	}
}

func (c *collector) runRemovals() {
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.work:
		}
		c.reportBacklog()
		for r, w := c.next(); r != nil && c.ctx.Err() == nil; r, w = c.next() {
			c.wg.Go(func() { c.remove(r, w) })
		}
	}
}

func (c *collector) reportBacklog() {
	pending, age := c.queue.backlog(c.h.clock.Now())
	c.h.metrics.gcBacklog.Set(float64(pending))
	c.h.metrics.gcLag.Set(age.Seconds())
}

// urgent reports whether collection takes precedence over the I/O budget: garbage accumulates, a node is full, or a
// client waits.
func (c *collector) urgent() bool {
	_, soon := c.retention()
	return soon || c.queue.lagging.Load()
}

// next dequeues the next collection. It returns a nil replica if no collection is due.
func (c *collector) next() (*Replica, collection) {
	if c.urgent() && c.h.engine.IO.Cold() {
		return c.queue.take(gcDepth)
	}
	return c.queue.take(1)
}

func (c *collector) remove(r *Replica, w collection) {
	defer c.wake()
	defer c.queue.done(r)
	s := r.shared.Load()
	if s.gone {
		return
	}
	w.span = w.span.Intersect(s.desc.Span)
	job := c.h.engine.IO.Begin(diskio.Collection)
	run := storage.Collection{
		Span: w.span, From: w.from, To: w.to,
		Pace: func(ctx context.Context, bytes int) error {
			job.Behind = c.urgent()
			return job.Pace(ctx, bytes)
		},
	}
	if last := r.lastCollection; last.span.Covers(w.span) && last.from <= w.from {
		run.From = max(w.from, last.to) // w may have been queued before the replica recorded that one
	}
	end := func() {}
	if stats := r.stats.table.Load(); stats != nil {
		run.Freed, end = stats.Freed, stats.Collect(run.From, run.To)
	}
	removed, lookups, err := run.Run(c.ctx, c.h.engine)
	end()
	c.h.metrics.gcVersions.Add(float64(removed))
	c.h.metrics.gcLookups.Add(float64(lookups))
	if err != nil {
		if c.ctx.Err() == nil {
			c.h.log.Warn(
				"garbage collection failed; will retry",
				zap.Uint64("range", uint64(r.id)),
				zap.Error(err),
			)
		}
		return
	}
	r.lastCollection = w
	turn, _ := r.inbox.push(event{run: func(r *Replica) {
		// Record the progress only if the removal covered everything. A merge may have added keys meanwhile, or an
		// earlier merge may have added keys that still have versions to remove below w.from.
		if w.span.Covers(r.desc.Span) && w.from <= r.applied.Collected && r.applied.Collected < w.to {
			r.collected(w.to)
		}
	}})
	if turn {
		r.schedule()
	}
}

// collected records up to where versions were removed.
func (r *Replica) collected(to ids.Revision) {
	r.applied.Collected = to
	r.load.collected.Store(int64(to))
	r.saveProgress()
}
