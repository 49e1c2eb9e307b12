package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// As a disk fills up, its node first gets no new replicas, below FreeMin. Then it becomes short of space, and sheds
// replicas until FreeMin is free again. That normally keeps it from becoming full, which stops writes to its ranges.
const (
	// shortShare is the share of FreeMin below which a node is short of space. The gap keeps a node from shedding
	// what it has just received.
	shortShare = 0.75
	// freeAfterFull is the least share of its disk that a full node frees, because it stays full until then.
	freeAfterFull = 0.1
)

// ShortOfSpace reports whether a node should shed replicas and leaders, given Settings.FreeMin.
func (n *Node) ShortOfSpace(freeMin float64) bool {
	return n.Full || n.CapacityBytes > 0 && n.freeBeyond(shortShare*freeMin) < 0
}

// freeBeyond returns the free bytes beyond a share of the disk. They are negative if less is free.
func (n *Node) freeBeyond(share float64) float64 {
	return float64(n.FreeBytes) - share*float64(n.CapacityBytes)
}

// fits reports whether so many ranges like range i leave a node enough space. Sizes are those before compression,
// so it errs on the safe side.
func (p *Planner) fits(i, n int32, copies int) bool {
	a := &p.nodes[n]
	return a.CapacityBytes == 0 || a.freeBeyond(shortShare*p.set.FreeMin) >= float64(copies)*float64(p.ranges[i].Bytes)
}

// sheds reports whether range i is queued to leave a node that is short of space.
func (p *Planner) sheds(i, n int32) bool {
	g := p.survey.goals[i]
	return g != nil && p.nodes[n].short && !g.has(n) && p.seated(i, n)
}

// freesSpace reports whether range i is queued to leave any node that is short of space.
func (p *Planner) freesSpace(i int32) bool {
	return slices.ContainsFunc(p.seatsOf(i), func(s seat) bool { return p.sheds(i, s.node()) })
}

// shed queues moves off the nodes that are short of space. It precedes the layout, which finds copysets for them.
func (p *Planner) shed() {
	if p.set.Paused[Repair] || p.cutOff || !slices.ContainsFunc(p.pools.all, (*pool).hasChoice) ||
		!slices.ContainsFunc(p.nodes, func(a account) bool { return a.short }) {
		return
	}
	held := make([][]int32, len(p.nodes))
	for i := range int32(len(p.ranges)) {
		for _, s := range p.seatsOf(i) {
			if n := s.node(); p.nodes[n].short && !p.isPlacement(i) {
				held[n] = append(held[n], i)
			}
		}
	}
	p.by = Repair
	p.setKeys(p.fill)
	for n := range p.nodes {
		if a := &p.nodes[n]; len(held[n]) > 0 && a.condition == fine && a.member() {
			p.shedFrom(int32(n), held[n])
		}
	}
}

// shedFrom moves all lease ranges off a node, because every client needs them, and then the largest ranges.
func (p *Planner) shedFrom(n int32, held []int32) {
	a, wanted := &p.nodes[n], p.set.FreeMin
	if a.Full {
		wanted = max(wanted, freeAfterFull)
	}
	missing := max(-a.freeBeyond(wanted), 1)
	for _, i := range held {
		if p.sheds(i, n) {
			missing -= float64(p.ranges[i].Bytes)
		}
	}
	held = slices.DeleteFunc(held, func(i int32) bool { return p.sheds(i, n) })
	isUser := func(i int32) int { return b2i(!ids.SystemSpan.Covers(p.ranges[i].Desc.Span)) }
	slices.SortStableFunc(held, func(x, y int32) int {
		return cmp.Or(isUser(x)-isUser(y), cmp.Compare(p.ranges[y].Bytes, p.ranges[x].Bytes))
	})
	stuck := false
	for _, i := range held {
		if missing <= 0 && isUser(i) == 1 {
			return
		}
		if p.moveOff(i, n) {
			missing -= float64(p.ranges[i].Bytes)
		} else {
			stuck = true
		}
	}
	if stuck {
		p.refuse(-1, n, "it is "+a.shortage()+", but some of its ranges are pinned, or no other node that their rule "+
			"and failure domains allow has space for them: add such a node, or free some space")
	}
}

// shortage describes a node that is short of space.
func (a *account) shortage() string {
	if a.Full {
		return "full"
	}
	return "short of disk space"
}

// whyStays returns why range i is not queued to leave node n, which is short of space.
func (p *Planner) whyStays(i, n int32) string {
	switch {
	case p.set.Paused[Repair]:
		return "the repair scheduler is paused"
	case p.ranges[i].Pinned:
		return "the range is pinned: see pontoon job list"
	case !p.replacement(i, n).exists():
		return "no other node that its rule and failure domains allow has space for it: add such a node, or free some space"
	}
	return "other ranges move first, or a move would reduce its spread across failure domains"
}

// replacement returns the best node with space to take the place of node n in range i.
func (p *Planner) replacement(i, n int32) spot {
	others := slices.DeleteFunc(p.home(i, nil), func(m int32) bool { return m == n })
	var roomy []int32
	for m := range int32(len(p.c.Nodes)) {
		if p.nodes[m].refuses == "" && !p.survey.pools[i].bars(m) && p.fits(i, m, 1) {
			roomy = append(roomy, m)
		}
	}
	return p.places.findAmong(roomy, others)
}

// moveOff queues a move of range i that replaces only node n, and reports whether there is one.
func (p *Planner) moveOff(i, n int32) bool {
	to := p.replacement(i, n)
	if !to.exists() || p.ranges[i].Pinned {
		return false
	}
	nodes := append(slices.DeleteFunc(p.home(i, nil), func(m int32) bool { return m == n }), to.node)
	if slices.Sort(nodes); !p.admits(i, nodes, false) {
		return false
	}
	p.setGoal(i, p.newGoal(Move{Scheduler: Repair, Reason: "frees disk space on " + p.nodes[n].title()}, nodes))
	p.places.setKey(to.node, p.placeKey(to.node))
	return true
}

// unmeasured reports whether bytes cannot be balanced yet, because the size of some range is unknown. One that has lost
// its quorum does not count: it might never be measured.
func (p *Planner) unmeasured() bool {
	for i := range p.ranges {
		if !p.ranges[i].Unmeasured {
			continue
		}
		if _, stuck := slices.BinarySearch(p.survey.endangered[0], int32(i)); !stuck {
			p.refuse(int32(i), -1, "balancing by size is waiting for the range's leader to measure it")
			return true
		}
	}
	return false
}
