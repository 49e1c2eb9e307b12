package rangegroup

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"go.uber.org/zap"
)

// collector turns the logical compaction floor F into free space on the disk. Once no reader needs the history below F, or a
// node cannot keep it any longer (see retention.go), the leaders of ranges with such versions replicate a physical floor G.
// G = min(F, the leader's claim, the holds of backups).
//
// A replica that applies G refuses older reads from that moment on. It then removes in the background the
// versions that only such reads needed, span by span: see gcpass.go.
type collector struct {
	h      *Host
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	queue  *gcQueue
	work   chan struct{} // signaled when the queue changes

	expired atomic.Int64 // see Host.ExpiredFloor
}

// gcDepth is how many spans are collected at once to catch up on cold data. Each has one read in flight, whereas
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
	var (
		floors  floorHistory
		tried   ids.Revision // the settled floor of the last poll
		reached ids.Revision // the floor that the ranges were last asked to follow
		held    bool         // the last poll has kept a range from the settled floor
	)
	polled := c.h.clock.Now()
	repeated, measured := polled, polled
	room := int64(math.MaxInt64)
	period := min(gcPeriod, max(c.h.cfg.Retention/4, 100*time.Millisecond))
	for clock.Rest(c.ctx, min(period, beat)) {
		now := c.h.clock.Now()
		c.reportBacklog()
		if len(floors.recent) > 0 && now-measured >= roomEvery {
			_, room = c.h.Room()
			measured = now
		}
		keep, soon := c.retention()
		expired, settled := floors.advance(seenFloor{at: now, written: c.h.engine.Written(), floor: c.h.seq.Floor()}, keep, room)
		c.expired.Store(int64(expired))
		if settled <= 0 {
			continue
		}
		if soon || expired > reached { // this must not wait for a poll, which takes long if a member is silent
			reached = max(reached, expired)
			c.raise(expired)
		}
		// The same floor is proposed again periodically: last time, a range may have had no leader, a leader on another
		// node, or a backup's hold.
		repeat := now-repeated >= period
		poll := (held || settled > tried) && now-polled >= pollEvery
		if !repeat && !poll {
			continue
		}
		var floor ids.Revision
		floor, held = c.collectable(expired, settled)
		if repeat || floor > reached {
			repeated = now
			c.raise(floor)
		}
		polled, tried, reached = now, settled, floor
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

func (c *collector) wake() { tasks.Signal(c.work) }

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

// urgent reports whether collection takes precedence over requests: garbage accumulates, a node is full, or a
// client waits.
func (c *collector) urgent() bool {
	_, soon := c.retention()
	return soon || c.queue.lagging.Load()
}

// pace leaves the disk and the CPUs to requests, unless collection is urgent. All replicas start to collect at the same
// moment, so a quorum cannot avoid the busy ones.
func (c *collector) pace(ctx context.Context, job *diskio.Job, bytes int) error {
	urgent := c.urgent()
	job.Behind, job.Yield = urgent, !urgent
	return job.Pace(ctx, bytes)
}

// depth returns how many spans the node may collect at once.
func (c *collector) depth() int {
	if c.urgent() && c.h.engine.IO.Cold() {
		return gcDepth
	}
	return 1
}

// next dequeues the next collection. It returns a nil replica if no collection is due.
func (c *collector) next() (*Replica, collection) { return c.queue.take(c.depth()) }

// repay returns a slot that a collection has borrowed.
func (c *collector) repay() {
	c.queue.repay()
	c.wake()
}

var errGCGone = errors.New("the replica was removed")

func (c *collector) remove(r *Replica, w collection) {
	defer c.wake()
	defer c.queue.done(r)
	s := r.shared.Load()
	if s.gone {
		return
	}
	w.span = w.span.Intersect(s.desc.Span)
	if err := newGCPass(c, r, s.desc, w).run(); err != nil && err != errGCGone && c.ctx.Err() == nil {
		c.h.log.Warn("garbage collection failed; will retry", zap.Uint64("range", uint64(r.id)), zap.Error(err))
	}
}
