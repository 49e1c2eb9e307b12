package balancer

import (
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A node is hot if it is busy while another one has room. Its remedies come in the order of their cost:
//
//	at once            it sheds leaders (shedleaders.go)
//	after patience     its busiest ranges move to other nodes, if necessary in exchange for quiet ones
//	after hotSeconds   its share of the replicas is reduced (shares.go)

// Ranges move once a node has been hot in every plan for hotSeconds, or for saturatedSeconds if it is saturated. That
// gives transfers time to take effect, and brief load time to pass.
var (
	hotSeconds       = threshold.New("balancer.hotSeconds", 120, 2)
	saturatedSeconds = threshold.New("balancer.saturatedSeconds", 30, 1)
)

func seconds(t *threshold.Size) time.Duration { return time.Duration(t.Get()) * time.Second }

// patience returns how long a node must have been hot before its ranges move.
func (u *usage) patience(n int32) time.Duration {
	if u.reported[n] >= saturatedFrom {
		return seconds(saturatedSeconds)
	}
	return seconds(hotSeconds)
}

// findHotNodes records since when each node has been hot, and whether optional moves have to wait for its relief.
func (p *Planner) findHotNodes() {
	u, plan := &p.usage, p.draft.plan
	if u.allSaturated() { // no copy can relieve any of them
		return
	}
	coolest := -1.0
	for n := range p.ledger.nodes {
		takesLoad := p.ledger.nodes[n].ineligible == "" && !p.ledger.isReserved(int32(n))
		if takesLoad && (coolest < 0 || u.present[n] < coolest) {
			coolest = u.present[n]
		}
	}
	for n := range p.ledger.nodes {
		a := &p.ledger.nodes[n]
		since, known := p.c.HotSince[a.ID]
		level := u.present[n]
		if known && u.reported[n] >= saturatedFrom {
			// An overloaded node understates its ranges' load, so the prediction dips after each transfer. That must
			// not restart its wait for relief.
			level = max(level, u.reported[n])
		}
		busy := min(u.reported[n], level) >= hotFrom
		othersHaveRoom := coolest >= 0 && level-coolest > p.set.HotTolerance*u.mean
		spreadsFirst := int32(n) == u.home && p.set.spreadsUnderLoad()
		if !busy || !othersHaveRoom || spreadsFirst {
			continue
		}
		if !known {
			since = p.c.Now
		}
		if plan.HotSince == nil {
			plan.HotSince = map[ids.NodeID]time.Duration{}
		}
		plan.HotSince[a.ID] = since
	}
	// Some nodes cannot be relieved, such as the leader of a hot key. They must not hold up other work forever. With exact
	// figures there is no time to wait, so only queued moves count.
	relieving := slices.ContainsFunc(p.queue.goals, func(g *goal) bool { return g != nil && g.Scheduler == Hot })
	if !p.set.Paused[Hot] && (relieving || len(plan.HotSince) > 0 && p.c.HotSince != nil) {
		u.trends.ObserveRelief()
		plan.awaitsRelief = p.c.Now-u.trends.ReliefSince < p.set.lull()
	}
}

const awaitingRelief = "waiting until the busy nodes are relieved"

// holdsBack reports whether the move of range i is optional, and must not begin while a node needs relief. A move off a hot
// node may: it counts as a part of that node's relief.
func (p *Planner) holdsBack(i int32) bool {
	g, plan := p.queue.goals[i], p.draft.plan
	leavesHotNode := func(rep replica) bool {
		_, hot := plan.HotSince[p.ledger.nodes[rep.node()].ID]
		return hot && !g.has(rep.node()) && !p.ranges[i].idle()
	}
	return plan.awaitsRelief && g.optional && p.survey.marks[i]&fresh == 0 && !slices.ContainsFunc(p.survey.replicasOf(i), leavesHotNode)
}

// hotFor reports whether a node has been hot for some time. With exact rates there is nothing to wait for.
func (p *Planner) hotFor(n int32, d time.Duration) bool {
	since, hot := p.draft.plan.HotSince[p.ledger.nodes[n].ID]
	return hot && (p.c.HotSince == nil || p.c.Now-since >= d)
}

// relieveHotNodes queues moves off the nodes that transfers have not relieved.
func (p *Planner) relieveHotNodes() {
	u := &p.usage
	var sources []int32
	for n := range int32(len(p.ledger.nodes)) {
		switch {
		case !p.hotFor(n, 0) || !p.ledger.nodes[n].member():
		case !p.hotFor(n, u.patience(n)):
			p.draft.refuse(-1, n, fmt.Sprintf("waiting for its load to last: it is %s utilized, but for less than %v", percent(u.reported[n]), u.patience(n)))
		default:
			sources = append(sources, n)
		}
	}
	if sources = p.withoutTransfers(sources); len(sources) == 0 {
		return
	}
	u.project(&p.queue)
	for _, o := range p.pools.all {
		if o.pairs != nil {
			r := relief{exchanger: p.exchanger(o, func(i int32) float64 { return p.ranges[i].leaderWork() }), usage: u}
			r.sample(p.mayMoveAgain)
			r.each(slices.Clone(sources), func(n int32) float64 { return u.final[n] }, r.relieve)
		}
	}
	sources = slices.DeleteFunc(sources, func(n int32) bool { return !u.staysHot(n) })
	if !p.limitShares(sources) {
		for _, n := range sources {
			p.draft.refuse(-1, n, fmt.Sprintf("it is %s utilized, but no move of its ranges would relieve it enough now", percent(u.reported[n])))
		}
	}
}

// mayMoveAgain reports whether range i may move for its load although it has just changed. A saturated node reports only
// the load that it manages to serve, so a first relief often falls short. Its ranges wait a tenth of the usual time.
func (p *Planner) mayMoveAgain(i int32) bool {
	saturated := func(rep replica) bool { return p.usage.reported[rep.node()] >= saturatedFrom }
	return p.survey.newPiece(i) ||
		p.c.Now-p.ranges[i].ChangedAt >= p.set.MoveAgainAfter/10 && slices.ContainsFunc(p.survey.replicasOf(i), saturated)
}

// staysHot reports whether a node still needs relief after the queued moves.
func (u *usage) staysHot(n int32) bool { return u.final[n] >= hotFrom }

// relief searches a pool for the exchanges that take the most load off a node per copied byte.
type relief struct {
	exchanger
	usage *usage
}

// relieve queues the best exchange for a node that stays hot, and reports whether there is one.
func (r *relief) relieve(from int32) bool {
	u := r.usage
	if !u.staysHot(from) {
		return false
	}
	targets := r.emptiest(func(n int32) float64 { return u.final[n] }, u.final[from]-r.set.HotTolerance*u.mean, 4*targetsMax)
	own := r.busiest(from)
	var best exchange
	consider := func(e exchange) { r.consider(&best, from, e) }
	for rank, target := range targets {
		if len(own) == 0 || rank >= targetsMax && best.worth > 0 {
			break
		}
		r.tryReplica(from, target, own, alone, consider)
		for _, other := range r.quietest(target) {
			r.trySet(from, target, own, other, consider)
			r.tryReplica(from, target, own, other, consider)
		}
	}
	if best.worth == 0 {
		return false
	}
	r.recount(best.i, best.home, best.to)
	if best.swaps() {
		r.recount(best.back.i, best.back.home, best.backTo)
	}
	reason := fmt.Sprintf("relieves %s (%s utilized)", r.ledger.nodes[from].title(), percent(u.reported[from]))
	r.queueExchange(best, Move{Scheduler: Hot, Reason: reason}, "makes room for a busy range from "+r.ledger.nodes[from].title())
	return true
}

// price returns the least that moving range i must take off a node's level: the range's part of the node's bytes. If all
// ranges are alike, exchanges only shuffle data, and the node needs a smaller share instead.
func (r *relief) price(i, n int32) float64 {
	a := &r.ledger.nodes[n]
	most := hotSizeMin * max(float64(r.ledger.weightOf(&r.survey.ranges[i]))/smallWeight, 1)
	return r.usage.final[n] * min(r.bytes(i)/(a.held[byBytes]+a.held[byCount]*tinyBytes), most)
}

// bytes returns what a copy of range i costs, in bytes.
func (r *relief) bytes(i int32) float64 { return r.survey.ranges[i].settledBytes() + tinyBytes }

// busiest returns the ranges with the most load among those whose move off a node could pay.
func (r *relief) busiest(n int32) (picked []candidate) {
	for _, i := range r.remaining(n) {
		if len(picked) < triesMax && r.usage.workOn(i, n, r.usage.finalLeaders[i])*r.usage.scale[n] >= r.price(i, n) {
			picked = append(picked, candidate{i, r.queue.finalNodes(i, nil)})
		}
	}
	return picked
}

// quietest returns the range with the least load in each of some copysets of a node. If the node has quiet data to give, a busy
// range that has just moved stays, or it would be passed on from one relief to the next.
func (r *relief) quietest(n int32) (picked []candidate) {
	ranges := r.survey.ranges
	quiet := func(i int32) bool {
		return !r.ledger.aboveAverage(&ranges[i]) && ids.UserSpace.Covers(ranges[i].Desc.Span)
	}
	hasQuiet := slices.ContainsFunc(r.remaining(n), quiet)
	for _, i := range slices.Backward(r.remaining(n)) {
		justMoved := r.survey.now-ranges[i].ChangedAt < divideAgainAfter && r.queue.goals[i] == nil
		if hasQuiet && justMoved && r.ledger.aboveAverage(&ranges[i]) {
			continue
		}
		var buf [8]int32
		home := r.queue.finalNodes(i, buf[:0])
		if len(picked) < triesMax && !slices.ContainsFunc(picked, func(c candidate) bool { return slices.Equal(c.home, home) }) {
			picked = append(picked, candidate{i, slices.Clone(home)})
		}
	}
	return picked
}

// recount moves the work of range i in the final levels, and returns its previous leader.
func (r *relief) recount(i int32, from, to []int32) (leader int32) {
	u := r.usage
	leader = u.finalLeaders[i]
	u.count(i, from, leader, -1)
	u.finalLeaders[i] = u.leaderOn(i, to)
	u.count(i, to, u.finalLeaders[i], 1)
	return leader
}

// consider replaces the best exchange by another one if that is allowed, pays, and is worth more.
func (r *relief) consider(best *exchange, from int32, e exchange) {
	if !r.keepsPairs(&e) { // the cheapest test, which most candidates of a large cluster fail
		return
	}
	u, copies := r.usage, float64(len(e.to)-copyset.Overlap(e.home, e.to))
	nodes := slices.Compact(slices.Sorted(slices.Values(slices.Concat(e.home, e.to, e.back.home))))
	before, after := r.preview(e, nodes)
	source := slices.Index(nodes, from)
	shed, gain := before[source]-after[source], 0.0
	for at := range nodes {
		if after[at] > before[at] && r.ledger.isReserved(nodes[at]) {
			return
		}
		// No node may come close to the level of the source, so no exchange undoes another.
		if after[at] > before[at] && after[at] > before[source]-max(shed/2, r.set.HotTolerance*u.mean/2) {
			return
		}
		gain += (before[at]*before[at] - after[at]*after[at]) / u.scale[nodes[at]]
	}
	// Bytes that the other range does not make up for may have to move back later, so the larger range decides the cost.
	bytes := r.bytes(e.i)
	if e.swaps() {
		bytes = max(bytes, r.bytes(e.back.i))
	}
	e.worth = gain / (copies * bytes)
	if e.worth > best.worth && shed >= r.price(e.i, from) && r.permits(&e) {
		*best = e
	}
}

// preview returns the final levels of some nodes before and after an exchange.
func (r *relief) preview(e exchange, nodes []int32) (before, after []float64) {
	u := r.usage
	levels := func() (all []float64) {
		for _, n := range nodes {
			all = append(all, u.final[n])
		}
		return all
	}
	before = levels()
	if e.swaps() {
		defer func(leader int32) { u.finalLeaders[e.back.i] = leader }(r.recount(e.back.i, e.back.home, e.backTo))
	}
	u.finalLeaders[e.i] = r.recount(e.i, e.home, e.to)
	after = levels()
	for at, n := range nodes {
		u.final[n] = before[at]
	}
	return before, after
}
