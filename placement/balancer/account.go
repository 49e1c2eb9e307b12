package balancer

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// condition says how a planner may use a node.
type condition uint8

const (
	// fine nodes serve. A draining node is fine for the replicas that it has.
	fine condition = iota
	// away nodes are silent, but not for long enough to be given up.
	away
	// leaving nodes serve, and their replicas move to other nodes.
	leaving
	// lost nodes are gone, or were silent for too long. Their replicas are replaced.
	lost
)

// The measures that are balanced. Each is counted in units of its mean over the nodes.
const (
	byCount = iota
	byBytes
	byWrites
	measures
)

// measureNames are the names of the measures in reasons.
var measureNames = [measures]string{"replicas", "bytes", "writes"}

// account is a planner's state of a node. It counts what the node will hold when everything under way is
// done, with the steps of this plan. So nothing is done twice.
type account struct {
	*Node
	condition condition
	// removed says that an operator removed the node for good, or that it is unknown.
	removed bool
	// learns says that the node is a learner, which is live or away.
	learns bool
	// evicted says that the node is unfit to lead, and so is planned as if it were draining.
	evicted bool
	// preferred says that the node is in the preferred zone.
	preferred bool
	// short says that the node is short of disk space.
	short bool
	// refuses is the reason why the node gets no new replicas, or "" if it does.
	refuses string
	// share is the node's share of the work: its capacity in units of the mean.
	share float64
	held  [measures]float64
	// led is the number of ranges that the node leads. ledLoad is the number of their requests per second.
	led, ledLoad float64
	// in and out are the numbers of snapshots on their way to and from the node.
	in, out int
	// from counts the incoming snapshots by sender, and streams those that their senders may transfer at once.
	from    map[int32]int
	streams int
	// stalled says that a learner on the node has not caught up for a long time.
	stalled bool
	// replicas is the number of all replicas on the node, by the directory.
	replicas int
	// quota is the node's fair number of replicas, of all pools together.
	quota float64
	// headroom is the number of replicas that the node may get now, without holding many more than it will when
	// all moves are done. added is the number that this plan gives it.
	headroom, added int
}

// member reports whether the node can keep voters.
func (a *account) member() bool { return a.condition <= away && a.State < Leaving && !a.learns }

func (a *account) hasRoom() bool { return a.headroom > a.added }

// open makes the accounts of all nodes.
func (p *Planner) open() {
	c := p.c
	p.nodes, p.index = p.nodes[:0], make(map[ids.NodeID]int32, len(c.Nodes))
	p.usable = 0
	present, silent := 0, 0
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State != Gone && !n.Expected {
			present++
			if !n.Live {
				silent++
			}
		}
	}
	// If most nodes are silent, the fault is more likely on the planner's side, and repairs would fail
	// anyway.
	p.cutOff = silent*2 > present
	var capacity, known float64
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State == Up && n.CapacityBytes > 0 && !ids.IsLearner(n.Labels) {
			capacity += float64(n.CapacityBytes)
			known++
		}
	}
	for i := range c.Nodes {
		n := &c.Nodes[i]
		a := account{Node: n, condition: p.conditionOf(n), share: 1, in: n.Incoming, preferred: p.set.Prefers(n)}
		a.removed = a.condition == lost && (n.State == Gone || n.State == Leaving)
		if ids.IsLearner(n.Labels) {
			a.Node, a.learns = asLearner(n), a.condition <= away
		}
		if n.CapacityBytes > 0 && known > 0 {
			a.share = float64(n.CapacityBytes) * known / capacity
		}
		a.short = n.ShortOfSpace(p.set.FreeMin)
		a.refuses = p.refusesNew(&a)
		a.evictIfUnfit()
		// A leaving node may be away for a moment.
		if a.member() {
			p.usable++
		}
		p.index[n.ID] = int32(len(p.nodes))
		p.nodes = append(p.nodes, a)
	}
	p.moves = 0
	for i := range p.nodes {
		p.moves += p.nodes[i].in
	}
}

// LeftAfter is how long a leaving node may be silent before it is given up. Such a node was stopped before
// its replicas had left, and is not expected back.
const LeftAfter = 10 * time.Second

func (p *Planner) conditionOf(n *Node) condition {
	switch {
	case n.State == Gone || n.Expected:
		return lost
	case !n.Live && !p.cutOff && (n.Silent >= p.set.RepairAfter || n.State == Leaving &&
		n.Silent >= LeftAfter):
		return lost
	case !n.Live:
		return away
	case n.State == Leaving:
		return leaving
	}
	return fine
}

// refusesNew returns the reason why a node gets no new replicas.
func (p *Planner) refusesNew(a *account) string {
	switch {
	case a.Expected:
		return "it was added but has not started yet"
	case a.learns:
		return "it is a learner"
	case a.State != Up:
		return "it is " + a.State.String()
	case !a.Live:
		return "it is unreachable"
	case a.Full:
		return "its disk is full"
	case p.lacksSpace(a):
		return "its disk is nearly full"
	}
	return ""
}

// node returns the index of a node's account. An unknown node gets the account of a lost one.
func (p *Planner) node(id ids.NodeID) int32 {
	if at, ok := p.index[id]; ok {
		return at
	}
	at := int32(len(p.nodes))
	p.index[id] = at
	p.nodes = append(p.nodes, account{
		Node: &Node{ID: id, State: Gone, Silent: time.Duration(1<<63 - 1)}, condition: lost, removed: true, refuses: "it is unknown", share: 1,
	})
	p.places.addStranger()
	p.survey.arriving = append(p.survey.arriving, 0)
	return at
}

// level returns what a node holds, in units of its share of the mean. 1 is balanced.
func (p *Planner) level(n int32, measure int) float64 {
	a := &p.nodes[n]
	return a.held[measure] / (a.share * p.mean[measure])
}

// fill returns how full a node is, by count and bytes together.
func (p *Planner) fill(n int32) float64 { return (p.level(n, byCount) + p.level(n, byBytes)) / 2 }

// hold adds a range's replica to a node's account. With sign -1 it removes it.
func (p *Planner) hold(n int32, r *Range, sign float64) {
	a := &p.nodes[n]
	a.held[byCount] += sign
	a.held[byBytes] += sign * float64(r.Bytes)
	a.held[byWrites] += sign * r.Writes
}

// setMeans computes the means. They have lower bounds, because differences in a nearly empty or idle cluster
// are no reason to move data.
func (p *Planner) setMeans() {
	var sum [measures]float64
	shares := 0.0
	up, led, ledLoad := 0.0, 0.0, 0.0
	for i := range p.nodes {
		a := &p.nodes[i]
		for m := range sum {
			sum[m] += a.held[m]
		}
		led, ledLoad = led+a.led, ledLoad+a.ledLoad
		if a.State == Up {
			shares += a.share
			up++
		}
	}
	p.ledMean = max(led/max(up, 1), 1)
	p.ledLoadMean = max(ledLoad/max(up, 1), p.set.SplitLoad/10)
	floor := [measures]float64{1, 16 * float64(p.set.SplitBytes), p.set.SplitLoad / 10}
	for m := range sum {
		p.mean[m] = max(sum[m]/max(shares, 1), floor[m])
		p.little[m] = m != byCount && p.mean[m] == floor[m]
	}
}

// slotsLeft reports whether the cluster as a whole may begin another move.
func (p *Planner) slotsLeft() bool { return p.set.MovesTotal == 0 || p.moves < p.set.MovesTotal }

// These are the limits of package multiraft. A node queues the snapshots that it cannot send at once, but rejects
// those that it cannot receive.
const sentAtOnce, receivedAtOnce = 2, 4

// countSnapshot counts a snapshot for its sender, and for the streams of its receiver.
func (p *Planner) countSnapshot(from, to int32) {
	a := &p.nodes[to]
	if a.from == nil {
		a.from = map[int32]int{}
	}
	p.nodes[from].out++
	a.streams += b2i(a.from[from] < sentAtOnce)
	a.from[from]++
}

// receives reports whether a node would accept one more snapshot from a sender, whenever that begins.
func (p *Planner) receives(from, to int32) bool {
	a := &p.nodes[to]
	return a.from[from] >= sentAtOnce || a.streams < max(receivedAtOnce, p.set.MovesPerNode)
}
