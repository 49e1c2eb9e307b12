package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Kill ends a node's process as kill -9 does. Kill, PowerOff and Restart are methods of Node as well.
func (c *Cluster) Kill(i int) { c.Logf("kill %d", i); c.Node(i).Kill() }

// PowerOff cuts a node's power. What was not synced may be lost.
func (c *Cluster) PowerOff(i int) { c.Logf("power off %d", i); c.Node(i).PowerOff() }

// Restart starts a node that is down. It does not wait until it serves.
func (c *Cluster) Restart(i int) { c.Logf("restart %d", i); c.Node(i).Restart() }

// Cut holds back what one node sends to another. The other direction still works.
func (c *Cluster) Cut(from, to int) {
	c.Logf("cut %d -> %d", from, to)
	c.net.Cut(c.Node(from).id, c.Node(to).id)
}

// Mend ends a Cut.
func (c *Cluster) Mend(from, to int) {
	c.Logf("mend %d -> %d", from, to)
	c.net.Heal(c.Node(from).id, c.Node(to).id)
}

// Partition cuts all connections between nodes of different groups, in both directions. Nodes without a group
// form one together.
func (c *Cluster) Partition(groups ...[]int) {
	c.Logf("partition %v", groups)
	in := make(map[int]int)
	for g, members := range groups {
		for _, i := range members {
			in[i] = g + 1
		}
	}
	for i := 1; i <= c.Size(); i++ {
		for j := 1; j <= c.Size(); j++ {
			if i != j && in[i] != in[j] {
				c.net.Cut(c.Node(i).id, c.Node(j).id)
			}
		}
	}
}

// PartitionPlacement drops the placement group's Raft messages between the given nodes and all others, until
// heal is called. Everything else passes, so a sequencer among these nodes is deposed while its node keeps
// leading its ranges.
func (c *Cluster) PartitionPlacement(nodes ...int) (heal func()) {
	set := func(r ids.RangeID) {
		for _, inside := range nodes {
			for _, n := range c.all() {
				if !slices.Contains(nodes, n.index) {
					c.net.MuteRange(c.Node(inside).id, n.id, r)
					c.net.MuteRange(n.id, c.Node(inside).id, r)
				}
			}
		}
	}
	c.Logf("partition the placement group: %v", nodes)
	set(ids.PlacementRange)
	return func() {
		c.Logf("heal the placement group: %v", nodes)
		set(0)
	}
}

// Isolate cuts a node off from all others, in both directions.
func (c *Cluster) Isolate(i int) { c.Logf("isolate %d", i); c.net.Isolate(c.Node(i).id) }

// Reconnect ends an Isolate.
func (c *Cluster) Reconnect(i int) { c.Logf("reconnect %d", i); c.net.Reconnect(c.Node(i).id) }

// HealNetwork ends all cuts.
func (c *Cluster) HealNetwork() { c.Logf("heal the network"); c.net.HealAll() }

// SlowLink sets the delay of one direction. 0, 0 restores the delay of Options.
func (c *Cluster) SlowLink(from, to int, delay, jitter time.Duration) {
	c.Logf("link %d -> %d takes %v + %v", from, to, delay, jitter)
	if delay == 0 && jitter == 0 {
		delay, jitter = c.opt.Delay, c.opt.Jitter
	}
	c.net.SetDelay(c.Node(from).id, c.Node(to).id, delay, jitter)
}

// SlowNetwork delays everything to and from a node. 0 restores the delay of Options.
func (c *Cluster) SlowNetwork(i int, delay time.Duration) {
	for j := 1; j <= c.Size(); j++ {
		if j != i {
			c.SlowLink(i, j, delay, delay/10)
			c.SlowLink(j, i, delay, delay/10)
		}
	}
}

// SlowDisk adds a delay to each sync of a node.
func (c *Cluster) SlowDisk(i int, delay time.Duration) {
	c.Logf("syncs of %d take %v more", i, delay)
	c.Node(i).syncs.extra.Store(int64(delay))
}

// Starve makes a node look as if it lacked CPU: in each period, its messages move only for the duration runs.
// stop ends that.
func (c *Cluster) Starve(i int, runs, period time.Duration) (stop func()) {
	c.Logf("node %d runs %v of every %v", i, runs, period)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, runs) {
			c.net.Isolate(c.Node(i).id)
			clock.Sleep(ctx, period-runs)
			c.net.Reconnect(c.Node(i).id)
		}
	})
	stop = func() { cancel(); wg.Wait() }
	c.t.Cleanup(stop)
	return stop
}

// DropRaft drops a share of the Raft messages.
func (c *Cluster) DropRaft(share float64) { c.Logf("drop %v of Raft", share); c.net.SetDropRaft(share) }

// Suspend pauses a node, as SIGSTOP or a hypervisor does. It runs nothing, no message reaches it, and its clients
// wait. Its timers fire late, when it resumes.
//
// Only a replayed run can stop goroutines (see replay.Active). In others, the node is cut off with a stopped clock,
// but its timers keep firing.
func (c *Cluster) Suspend(i int) {
	if c.Node(i).suspend() {
		c.Logf("suspend %d", i)
		c.net.Isolate(c.Node(i).id)
	}
}

// Resume wakes a suspended node. Its clock, which counts sleep, jumps to the present. Then messages reach the
// node again.
func (c *Cluster) Resume(i int) {
	c.Logf("resume %d", i)
	c.Node(i).resume()
	c.net.Reconnect(c.Node(i).id)
}

// JumpClock moves a node's clock forward. Use it only in tests for this fault: the sequencer's lease assumes
// that a clock jumps only after it stood still. The assumption matters on a node that waits for the end of
// another node's lease.
func (c *Cluster) JumpClock(i int, d time.Duration) {
	c.Logf("clock of %d jumps by %v", i, d)
	c.Node(i).clock.Jump(d)
}

// Heal ends all faults and starts the nodes that are down.
func (c *Cluster) Heal() {
	for _, n := range c.all() {
		n.resume()
		n.syncs.extra.Store(0)
	}
	c.HealNetwork()
	c.net.SetDropRaft(0)
	for _, n := range c.all() {
		for _, m := range c.all() {
			if n != m {
				c.net.SetDelay(n.id, m.id, c.opt.Delay, c.opt.Jitter)
			}
		}
		if !n.Up() {
			n.Restart()
		}
	}
}

// Leader returns the node whose replica leads a range in the highest term, or 0 if there is none. It asks the
// replicas on nodes that are up. A leader that is cut off may be another one.
func (c *Cluster) Leader(r ids.RangeID) int {
	leader, term := 0, uint64(0)
	for _, n := range c.all() {
		p := n.Process()
		if p == nil {
			continue
		}
		for _, s := range p.Statuses() {
			if s.Descriptor.ID == r && s.Raft.Role == multiraft.Leader && s.Raft.Term > term {
				leader, term = n.index, s.Raft.Term
			}
		}
	}
	return leader
}

// RangeID returns the id of the k-th user range at the start, counted from 0.
func RangeID(k int) ids.RangeID { return ids.FirstUserRange + ids.RangeID(k) }

// Sequencer returns the node that most running nodes regard as the sequencer, or 0 if there is none.
func (c *Cluster) Sequencer() int {
	votes, best := map[ids.NodeID]int{}, 0
	for _, n := range c.all() {
		if p := n.Process(); p != nil {
			votes[p.Sequencer()]++
		}
	}
	for _, n := range c.all() {
		if v := votes[n.id]; v > 0 && (best == 0 || v > votes[c.Node(best).id]) {
			best = n.index
		}
	}
	return best
}

// Transfer requests a transfer of a range's leadership.
func (c *Cluster) Transfer(r ids.RangeID, to int) {
	from := c.Leader(r)
	if from == 0 || from == to {
		return
	}
	c.Logf("range %d: leadership %d -> %d", r, from, to)
	if p := c.Node(from).Process(); p != nil {
		p.Transfer(r, c.Node(to).id)
	}
}
