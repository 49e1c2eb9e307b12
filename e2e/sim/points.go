package sim

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// beforeSync is the point between the write of a durable batch and its sync. It belongs to no range.
const beforeSync rafttrace.Point = "before-sync"

// crashPoints are the points at which the nemesis crashes nodes.
var crashPoints = []rafttrace.Point{
	rafttrace.BeforeSend, rafttrace.BeforeAppend, beforeSync, rafttrace.AfterSync, rafttrace.AfterAck,
	rafttrace.BeforeApply, rafttrace.AfterApply, rafttrace.Elected, rafttrace.BeforeInstall, rafttrace.AfterInstall,
}

// pointFaults are the faults that wait for a node to pass a point.
type pointFaults struct {
	deaths     atomic.Int64 // processes of the node that have ended
	stopped    atomic.Int64 // the value of deaths after the last graceful stop
	trap       atomic.Pointer[crashTrap]
	stall      atomic.Pointer[applyStall]
	stop       atomic.Pointer[replicaStop]
	applyDelay atomic.Int64
}

// crashTrap crashes a node once.
type crashTrap struct {
	point rafttrace.Point
	r     ids.RangeID // 0: any range
	crash func()
	once  sync.Once
}

// applyStall blocks a replica before it applies an entry.
type applyStall struct {
	r        ids.RangeID
	index    uint64
	released chan struct{}
}

// tracer returns the trace function for the node's next process. It ignores that process once it is dead, because
// nothing that it does then reaches a disk or the network.
func (n *Node) tracer() rafttrace.Func {
	deaths := n.points.deaths.Load()
	return func(e rafttrace.Event) {
		if n.points.deaths.Load() != deaths {
			if n.c.opt.CheckRaft && n.points.stopped.Load() == deaths+1 {
				n.c.noteCeilings(e) // a sequencer that stops gracefully serves until it has handed over
			}
			return
		}
		if e.Range != nil && n.c.opt.CheckRaft {
			n.c.observe(n, e)
		}
		if e.Point == rafttrace.BeforeApply {
			n.delayApply(e)
		}
		if e.Point == rafttrace.BeforeSend {
			n.stopIfDue(e)
		}
		if t := n.points.trap.Load(); t != nil && t.point == e.Point && (t.r == 0 || e.Range == nil || t.r == e.Range.ID) {
			// The crash waits for some of the node's goroutines, so it cannot run on this one. It takes no virtual
			// time, so it is complete when the sleep ends.
			n.c.wg.Go(func() { t.once.Do(t.crash) })
			time.Sleep(time.Microsecond)
		}
	}
}

// observe checks an event, and tells a waiting nemesis of a vulnerable moment.
func (c *Cluster) observe(n *Node, e rafttrace.Event) {
	m, err := c.raft.observe(n, e)
	if err != nil {
		c.violated("Raft", err)
	}
	c.noteCeilings(e)
	n.notePromises(e)
	if m.kind != "" {
		select {
		case c.moments <- m:
		default:
		}
	}
}

func (c *Cluster) noteCeilings(e rafttrace.Event) {
	if e.Point == rafttrace.BeforeApply && e.Range.ID == ids.PlacementRange {
		c.ceiling.commit(e.Entries)
	}
}

// violated fails the test with the first violation of a safety property, and logs the others.
func (c *Cluster) violated(property string, err error) {
	c.Logf("%s is violated: %v", property, err)
	c.raftFailed.Do(func() { c.t.Errorf("seed %d: %s is violated: %v", c.opt.Seed, property, err) })
}

func (n *Node) delayApply(e rafttrace.Event) {
	if d := n.points.applyDelay.Load(); d > 0 {
		time.Sleep(time.Duration(d))
	}
	s, p := n.points.stall.Load(), n.process()
	if s != nil && p != nil && s.r == e.Range.ID && e.Entries[len(e.Entries)-1].GetIndex() >= s.index {
		select {
		case <-s.released:
		case <-p.ctx.Done(): // not p.dead, which is closed before a crash copies the disk
		}
	}
}

// crashAt crashes a node when a replica of a range next passes a point. Range 0 stands for all ranges. disarm
// prevents the crash, or waits until it is complete.
func (c *Cluster) crashAt(i int, point rafttrace.Point, r ids.RangeID, crash func(i int)) (disarm func()) {
	t := &crashTrap{point: point, r: r, crash: func() {
		c.Logf("node %d is at %s", i, point)
		crash(i)
	}}
	c.Logf("node %d will crash at %s of range %d", i, point, r)
	c.Node(i).points.trap.Store(t)
	return func() {
		c.Node(i).points.trap.CompareAndSwap(t, nil)
		t.once.Do(func() {})
	}
}

// stallApply keeps a node from applying a range's entries from an index on, until release is called.
func (c *Cluster) stallApply(i int, r ids.RangeID, index uint64) (release func()) {
	s := &applyStall{r: r, index: index, released: make(chan struct{})}
	c.Logf("node %d stops applying range %d at entry %d", i, r, index)
	c.Node(i).points.stall.Store(s)
	return func() {
		c.Logf("node %d applies range %d again", i, r)
		c.Node(i).points.stall.CompareAndSwap(s, nil)
		close(s.released)
	}
}

// slowApply adds a delay to each apply of a node.
func (c *Cluster) slowApply(i int, delay time.Duration) {
	c.Logf("applies of %d take %v more", i, delay)
	c.Node(i).points.applyDelay.Store(int64(delay))
}
