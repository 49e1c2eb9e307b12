package balancer

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// condition classifies a node by what happens to its replicas.
type condition uint8

const (
	// healthy nodes are live and keep their replicas. That includes draining nodes.
	healthy condition = iota
	// unreachable nodes are down, but not for long enough to replace their replicas.
	unreachable
	// leaving nodes serve, and their replicas move to other nodes.
	leaving
	// lost nodes were removed, or have been unreachable for too long. Their replicas are replaced.
	lost
)

// The measures that are balanced. Each is counted in units of its mean over the nodes.
const (
	byCount = iota // in weights (weights.go)
	byBytes
	byLoad
	measures
)

// account is the planner's state of a node. It counts what the node will hold once the steps in flight and those of
// this plan are complete, so that no work is planned twice.
type account struct {
	*Node
	condition condition
	// removed is set if an operator removed the node permanently, or if it is unknown.
	removed bool
	// isLearner is set for a learner member that is healthy or unreachable.
	isLearner bool
	// evicted is set if the node is unfit to lead. It is then planned as if it were draining.
	evicted bool
	// preferred is set if the node is in the preferred zone.
	preferred bool
	// limited is set if its share is smaller than its disk implies (shares.go).
	limited bool
	// strained is set if it has been busy enough to shed leaders within Settings.lull.
	strained bool
	// short is set if the node is short of disk space, and must shed replicas.
	short bool
	// ineligible is the reason why the node gets no new replicas, or "" if it does.
	ineligible string
	// share is the node's share of the work: the size of its disk in units of the mean, unless it is limited.
	share float64
	held  [measures]float64
	// linkedBytes is the part of held[byBytes] that belongs to ranges with the mark linked. It is set by placeLinked.
	linkedBytes float64
	// led is the number of ranges that the node leads. ledLoad is their load.
	led, ledLoad float64
	// in and out count the snapshots in flight to and from the node.
	in, out int
	// sendsRepair and receivesRepair are set if one of those is a repair.
	sendsRepair, receivesRepair bool
	// from counts the incoming snapshots by sender. streams counts those that can be transferred concurrently; the
	// others are queued at their senders.
	from    map[int32]int
	streams int
	// arriving is the number of learners on the node that have not caught up.
	arriving int
	// arrivingBytes is the size of those learners. reserved is all that the node's free space may not reflect: it also
	// has the learners that this plan adds, and those that have caught up since the node's last report.
	arrivingBytes, reserved uint64
	// stalled is set if a learner on the node has failed to catch up for a long time.
	stalled bool
	// replicas is the number of replicas that the directory lists on the node.
	replicas int
	// quota is the node's fair weight of replicas, summed over all pools.
	quota float64
	// headroom is the number of replicas that the node may get now, without holding many more than it will when
	// all moves are done. added is the number that this plan gives it.
	headroom, added int
}

// member reports whether the node can keep voters.
func (a *account) member() bool {
	return a.condition <= unreachable && a.State < Leaving && !a.isLearner
}

func (a *account) hasRoom() bool { return a.headroom > a.added }

// ledger has an account for each node, and measures how full each is relative to the cluster's mean. A node is
// identified by the index of its account.
type ledger struct {
	set   *Settings
	nodes []account
	index map[ids.NodeID]int32
	// known is the number of the cluster's nodes. The accounts after them are for unknown nodes that ranges name.
	known       int
	usable      int          // number of nodes that can keep voters
	absent      []ids.NodeID // the nodes that are lost, but not removed
	partitioned bool         // most nodes are unreachable
	away        bool         // some node is unreachable, drained or unfit, and is expected to accept replicas again
	moves       int          // number of snapshots in flight

	// rangeLimit is the size above which a range on the tightest node is split.
	rangeLimit uint64
	// linkedStaging also has the nodes that limit only linked ranges.
	staging, linkedStaging stagingLimits
	links                  link.Findings
	// meanWeight is the mean weight of a range.
	meanWeight float64

	mean [measures]float64
	// littleData is set if the nodes hold so few bytes that only the number of their ranges is balanced.
	littleData bool
	// ledMean is the mean number of ranges that a node leads. ledLoadMean is their mean load.
	ledMean, ledLoadMean, totalLoad float64
	// capacity is the load that a node can lead, or 0 if it is unknown. splitLoad is the lesser of that and
	// Settings.SplitLoad: the scale against which a load is large or negligible.
	capacity, splitLoad float64

	reservation reservation

	// places is sorted by key, a measure of how full a node is.
	places places
	key    func(node int32) float64
}

// open resets the ledger to empty accounts for the nodes.
func (l *ledger) open(nodes []Node, set *Settings, limits trend.Limits) {
	l.set, l.known, l.usable, l.absent = set, len(nodes), 0, nil
	l.nodes, l.index = l.nodes[:0], make(map[ids.NodeID]int32, len(nodes))
	l.staging = newStagingLimits(nodes, set, set.fullRangeBytes())
	l.linkedStaging = newStagingLimits(nodes, set, set.linkedRangeBytes())
	l.rangeLimit = l.staging.rangeLimit(set)
	present, down := 0, 0
	for i := range nodes {
		if n := &nodes[i]; n.State != Gone && !n.Expected {
			present++
			if !n.Live {
				down++
			}
		}
	}
	// If most nodes are unreachable, the planner's own node is probably partitioned, and repairs would fail anyway.
	l.partitioned = down*2 > present
	var capacity, known float64
	for i := range nodes {
		if n := &nodes[i]; n.State == Up && n.CapacityBytes > 0 && !ids.IsLearner(n.Labels) {
			capacity += float64(n.CapacityBytes)
			known++
		}
	}
	for i := range nodes {
		n := &nodes[i]
		a := account{Node: n, condition: l.conditionOf(n), share: 1, in: n.Incoming, preferred: l.set.Prefers(n)}
		a.removed = a.condition == lost && (n.State == Gone || n.State == Leaving)
		if a.condition == lost && !a.removed && !n.Expected {
			l.absent = append(l.absent, n.ID)
		}
		if ids.IsLearner(n.Labels) {
			a.Node, a.isLearner = asLearner(n), a.condition <= unreachable
		}
		if n.CapacityBytes > 0 && known > 0 {
			a.share = float64(n.CapacityBytes) * known / capacity
		}
		a.share, a.limited = a.share*limits.Factor(n.ID), limits.Factor(n.ID) < 1
		a.short = n.ShortOfSpace(l.set.FreeMin)
		a.ineligible = l.whyIneligible(&a)
		a.evictIfUnfit()
		if a.member() {
			l.usable++
		}
		l.index[n.ID] = int32(len(l.nodes))
		l.nodes = append(l.nodes, a)
	}
	l.moves = 0
	for i := range l.nodes {
		l.moves += l.nodes[i].in
	}
	l.away = slices.ContainsFunc(l.nodes, func(a account) bool { return a.member() && (!a.Live || a.State == Draining) })
	l.places.grow(l.nodes, set.SpreadBy)
	l.setKeys(func(int32) float64 { return 0 })
}

// LeftAfter is how long a decommissioning node may be unreachable before it counts as lost. Such a node was stopped
// before its replicas had moved, and is not expected back.
const LeftAfter = 10 * time.Second

func (l *ledger) conditionOf(n *Node) condition {
	switch {
	case n.State == Gone || n.Expected:
		return lost
	case !n.Live && !l.partitioned && (n.Silent >= l.set.RepairAfter || n.State == Leaving &&
		n.Silent >= LeftAfter):
		return lost
	case !n.Live:
		return unreachable
	case n.State == Leaving:
		return leaving
	}
	return healthy
}

const diskFull, diskNearlyFull = "its disk is full", "its disk is nearly full"

// whyIneligible returns the reason why a node gets no new replicas.
func (l *ledger) whyIneligible(a *account) string {
	switch {
	case a.Expected:
		return "it was added but has not started yet"
	case a.isLearner:
		return "it is a learner"
	case a.State != Up:
		return "it is " + a.State.String()
	case !a.Live:
		return "it is unreachable"
	case a.Full:
		return diskFull
	case l.lacksSpace(a):
		return diskNearlyFull
	}
	return ""
}

// node returns the index of a node's account. An unknown node gets the account of a lost one.
func (l *ledger) node(id ids.NodeID) int32 {
	if at, ok := l.index[id]; ok {
		return at
	}
	at := int32(len(l.nodes))
	l.index[id] = at
	l.nodes = append(l.nodes, account{
		Node: &Node{ID: id, State: Gone, Silent: time.Duration(1<<63 - 1)}, condition: lost, removed: true, ineligible: "it is unknown", share: 1,
	})
	l.places.addUnknown()
	return at
}

// level returns how much of a measure a node holds, relative to its fair share. 1 is balanced.
func (l *ledger) level(n int32, measure int) float64 {
	a := &l.nodes[n]
	return a.held[measure] / (a.share * l.mean[measure])
}

// fill returns how full a node is, by count and bytes together.
func (l *ledger) fill(n int32) float64 { return (l.level(n, byCount) + l.level(n, byBytes)) / 2 }

// hold adds a range's replica to a node's account. With sign -1 it removes it.
func (l *ledger) hold(n int32, r *Range, sign float64) {
	a := &l.nodes[n]
	a.held[byCount] += sign * float64(l.weightOf(r))
	a.held[byBytes] += sign * r.settledBytes()
	a.held[byLoad] += sign * r.replicaLoad()
}

// setMeans computes the means. They have lower bounds, because differences in a nearly empty or idle cluster
// are no reason to move data.
func (l *ledger) setMeans() {
	var sum [measures]float64
	shares, capacity := 0.0, 0.0
	up, led, ledLoad := 0.0, 0.0, 0.0
	for i := range l.nodes {
		a := &l.nodes[i]
		for m := range sum {
			sum[m] += a.held[m]
		}
		led, ledLoad = led+a.led, ledLoad+a.ledLoad
		capacity = max(capacity, a.capacity()) // nodes also follow ranges and serve clients, so the highest estimate is the best
		if a.State == Up {
			shares += a.share
			up++
		}
	}
	l.totalLoad, l.capacity = ledLoad, capacity
	l.splitLoad = min(cmp.Or(l.capacity, l.set.SplitLoad), l.set.SplitLoad)
	l.ledMean = max(led/max(up, 1), 1)
	l.ledLoadMean = max(ledLoad/max(up, 1), l.splitLoad/10)
	floor := [measures]float64{1, 16 * float64(l.set.SplitBytes), l.splitLoad / 10}
	for m := range sum {
		l.mean[m] = max(sum[m]/max(shares, 1), floor[m])
	}
	l.littleData = l.mean[byBytes] == floor[byBytes]
	if l.set.OnDemand {
		l.littleData = sum[byBytes]/max(shares, 1) <= float64(l.set.SplitBytes)
	}
}

// slotsLeft reports whether the cluster as a whole may begin another move.
func (l *ledger) slotsLeft() bool { return l.set.MovesTotal == 0 || l.moves < l.set.MovesTotal }

// These are the limits of package multiraft. A node queues the snapshots that it cannot send at once, but rejects
// those that it cannot receive.
const sentAtOnce, receivedAtOnce = 2, 4

// countSnapshot counts a snapshot for its sender, and for the streams of its receiver.
func (l *ledger) countSnapshot(from, to int32, repair bool) {
	a := &l.nodes[to]
	if repair {
		l.nodes[from].sendsRepair, a.receivesRepair = true, true
	}
	if a.from == nil {
		a.from = map[int32]int{}
	}
	l.nodes[from].out++
	a.streams += b2i(a.from[from] < sentAtOnce)
	a.from[from]++
}

// canReceive reports whether a node would accept one more snapshot from a sender, whenever that begins.
func (l *ledger) canReceive(from, to int32) bool {
	a := &l.nodes[to]
	return a.from[from] >= sentAtOnce || a.streams < max(receivedAtOnce, l.set.MovesPerNode)
}

// relief returns the benefit of removing a range's replica from a node: the decrease in the sum of squares of the
// nodes' levels. Only the measures whose index is below first are included.
func (l *ledger) relief(r *Range, n int32, first int) (sum float64) {
	sizes := l.sizes(r)
	for m, size := range sizes[:first] {
		sum += size * (2*l.level(n, m) - size/l.nodes[n].share)
	}
	return sum
}

// inertia is the extra benefit (see relief) needed to prefer removing the leader's replica to removing a follower's.
func (l *ledger) inertia(r *Range) float64 {
	sizes := l.sizes(r)
	return (sizes[byCount] + sizes[byBytes]) * l.set.Tolerance / 2
}

// slack is how much worse a move may look at its end than at its beginning before it is undone. It is wide,
// because the data was already copied, and an undone move might begin again.
func (l *ledger) slack(r *Range) (sum float64) {
	sizes := l.sizes(r)
	for _, size := range sizes[:byLoad] {
		sum += size * 4 * (l.set.Tolerance + size)
	}
	return sum
}

// sizes returns what a replica of the range adds to a node of mean capacity, for each measure.
func (l *ledger) sizes(r *Range) [measures]float64 {
	return [measures]float64{
		float64(l.weightOf(r)) / l.mean[byCount], r.settledBytes() / l.mean[byBytes], r.replicaLoad() / l.mean[byLoad],
	}
}

// caughtUp reports whether the replica on a node is live and up to date, as its leader reports.
func (l *ledger) caughtUp(r *Range, n int32) bool {
	id := l.nodes[n].ID
	return l.nodes[n].Live && !r.Failed.On(id) && (id == r.Leader || slices.Contains(r.CaughtUp, id))
}

// safe reports whether a quorum of these voters is live and up to date.
func (l *ledger) safe(r *Range, voters []int32) bool {
	good := 0
	for _, n := range voters {
		good += b2i(l.caughtUp(r, n))
	}
	return good >= quorum(len(voters))
}

// leadsBetter reports whether node a is a better target for a leader than b. byZone puts the preferred zone first.
func (l *ledger) leadsBetter(a, b int32, byZone bool) bool {
	if byZone && l.attracts(a) != l.attracts(b) {
		return l.attracts(a)
	}
	if l.isReserved(a) != l.isReserved(b) {
		return l.isReserved(b)
	}
	saturated := func(n int32) bool { return l.nodes[n].utilization() >= saturatedFrom }
	if saturated(a) != saturated(b) {
		return saturated(b)
	}
	return l.leaderLevel(a) < l.leaderLevel(b)
}

// leaderLevel returns a node's share of leaders, averaged over their count and their load. 1 is the mean.
func (l *ledger) leaderLevel(n int32) float64 {
	a := &l.nodes[n]
	return (a.led/l.ledMean + a.ledLoad/l.ledLoadMean) / 2
}

// leaderLevelOf returns how much a range adds to the leaderLevel of its leader's node.
func (l *ledger) leaderLevelOf(r *Range) float64 {
	return (1/l.ledMean + r.load()/l.ledLoadMean) / 2
}

// lacksSpace reports whether a node's disk is too full for more replicas.
func (l *ledger) lacksSpace(a *account) bool {
	return a.CapacityBytes > 0 && float64(a.FreeBytes) < l.set.FreeMin*float64(a.CapacityBytes)
}

// setKeys sorts the nodes in the tree of locations by a key, which is some measure of how full they are.
func (l *ledger) setKeys(key func(node int32) float64) {
	l.key = key
	l.places.setKeys(l.placeKey)
}

// updateKey sorts a node into its place again after its account has changed.
func (l *ledger) updateKey(n int32) { l.places.setKey(n, l.placeKey(n)) }

func (l *ledger) placeKey(n int32) float64 {
	switch {
	case l.nodes[n].ineligible != "":
		return keyNone
	case l.nodes[n].in >= l.set.MovesPerNode:
		return keyFull
	}
	return l.key(n)
}

// attracts reports whether leaders should move to a node because of its zone.
func (l *ledger) attracts(n int32) bool {
	a := &l.nodes[n]
	return a.preferred && a.MayLead() && !a.Unsettled
}
