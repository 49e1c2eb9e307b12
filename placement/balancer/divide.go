package balancer

import (
	"fmt"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A range that saturates its leader is divided: split in one step into pieces of one node's share of the cluster's
// cost. Pieces are too small to be divided again, so a steady load comes to rest with about one busy range per node. If the
// nodes or the load change so that the pieces no longer fit, they are recut (recut.go).
//
//	Plan.Divide ─► the leader samples requests for some seconds ─► Range.Division ─► Split, or a refusal

const (
	// A range is divided only if it takes costlyFrom of a node's capacity, and sharesMin times a node's share.
	costlyFrom = 0.25
	sharesMin  = 1.6
	// A node has spare capacity below these fractions of the leader's utilization. One with a replica needs more,
	// because it already does much of the range's work, and would do it in smaller batches. On three nodes whose followers
	// were half as busy as the leader, three ranges served between 31% fewer and 7% more puts than one.
	spareBelow, spareReplicaBelow = 0.85, 0.25
	// divideAgainAfter is how long reports may take to show the costs of new ranges.
	divideAgainAfter = 10 * time.Second
)

// batchMin is the cost in flight that each piece needs. With less, its log entries and messages hold so few requests
// that their fixed costs outweigh the added CPUs.
var batchMin = threshold.New("balancer.batchMin", 96, 0)

// divideCostly plans the division of ranges that saturate their leaders.
func (p *Planner) divideCostly() {
	for at := range p.ranges {
		i, r := int32(at), &p.ranges[at]
		if !p.ledger.costly(r, p.survey.leaders[i]) || p.survey.recut.Covers(r.Desc.Span) {
			continue
		}
		if p.ledger.dominant(r) {
			p.queue.cancelRebalancing(i)
		}
		if pieces, why := p.survey.piecesFor(i, p.c.Latency); pieces >= 2 {
			p.divide(i, pieces, why)
		} else if why != "" {
			p.draft.refuse(i, -1, why)
		}
	}
}

// askForKeys asks the leader of range i to sample the keys that divide it into equal pieces.
func (p *Planner) askForKeys(i int32, pieces int) {
	plan := p.draft.plan
	if plan.Divide == nil {
		plan.Divide = map[ids.RangeID]int{}
	}
	plan.Divide[p.ranges[i].Desc.ID] = pieces
}

func (p *Planner) divide(i int32, pieces int, why string) {
	r := &p.ranges[i]
	p.askForKeys(i, pieces)
	var keys [][]byte
	if d := r.Division; d != nil && len(d.Keys) == 0 {
		p.draft.refuse(i, -1, why+", but "+d.Obstacle)
		return
	} else if d != nil { // an interrupted division continues with the keys that are still inside
		keys = trend.KeysInside(r.Desc.Span, d.Keys)
	}
	// The keys may answer an earlier plan, which overrated the range while the costs of others were unknown.
	outdated := len(keys) >= pieces
	switch {
	case p.survey.marks[i]&(hasStep|busy|learning) != 0 || p.draft.full():
		p.draft.refuse(i, -1, "waiting for another change of the range: "+why)
	case len(keys) == 0 || outdated || p.c.Now-r.SplitAt < divideAgainAfter:
		p.draft.refuse(i, -1, "waiting for its leader to sample split keys: "+why)
		p.survey.marks[i] |= hasStep // a move waits, because another leader would have to start over
	case p.c.Now-p.usage.trends.ResizedAt < divideAgainAfter:
		// For a few more nodes, the pieces would have to be recut, which copies data.
		p.draft.refuse(i, -1, "waiting in case more nodes join: "+why)
		p.survey.marks[i] |= hasStep
	default:
		p.draft.step(i, Step{Kind: Split, Key: keys[0], MoreKeys: keys[1:], Reason: why})
		p.queue.cancelRebalancing(i) // the pieces get a new layout
	}
}

// cancelRebalancing drops the move of range i, unless it has a more urgent purpose than balance.
func (q *moveQueue) cancelRebalancing(i int32) {
	if g := q.goals[i]; g != nil && (g.Scheduler == Replicas || g.Scheduler == Hot) && q.survey.marks[i]&misreplicated == 0 {
		q.goals[i] = nil
	}
}

// piecesFor returns into how many pieces range i should be divided, and why. For fewer than two, why is the obstacle, or
// empty if there is no need.
func (s *survey) piecesFor(i int32, latency time.Duration) (pieces int, why string) {
	r, l := &s.ranges[i], s.ledger
	leader := &l.nodes[s.leaders[i]]
	if leader.utilization() < saturatedFrom {
		if r.Worker >= saturatedFrom && leader.CPUs-leader.UsedCPUs >= 1 && leader.MachineBusy < saturatedFrom {
			return 2, "the range saturates a Raft worker"
		}
		return 0, ""
	}
	why = fmt.Sprintf("%s is saturated (%s)", leader.title(), leader.bottleneck())
	nodes, total := s.sharers(i)
	spare := false
	for _, n := range nodes {
		a := &l.nodes[n]
		if !s.hasReplica(i, n) {
			spare = spare || a.ineligible == "" && a.utilization() < spareBelow*leader.utilization()
		} else if s.set.Automatic || s.set.LeaderPolicy == LeadersSpread {
			spare = spare || a.utilization() < spareReplicaBelow*leader.utilization()
		}
	}
	shares := float64(len(nodes)) * r.Cost / max(total, r.Cost)
	switch {
	case shares < sharesMin:
		return 0, ""
	case !spare:
		return 0, why + ", but no other node has the capacity for a part of the range: add nodes"
	}
	pieces = min(int(math.Round(shares)), cost.PiecesMax)
	if leader.DiskBusy < saturatedFrom {
		// The latency is an average over some seconds, so the cost has to be one too.
		if pieces = min(pieces, batchesFor(r.leaderWork(), latency)); pieces < 2 {
			why += ", but the range has too few concurrent requests to fill the batches of two ranges"
		}
	}
	return pieces, why
}

// sharers returns the nodes that should lead the pieces of range i, and the load that they have to share.
func (s *survey) sharers(i int32) (nodes []int32, total float64) {
	l := s.ledger
	// The sequencer's node may not be reserved yet, but a piece for it could not be shared among the others later.
	sparesSequencer := l.sparesSequencer(s.pools[i]) && l.nodes[s.leaders[i]].DiskBusy < saturatedFrom
	for n := range int32(len(l.nodes)) {
		a := &l.nodes[n]
		if !a.MayLead() || s.pools[i].bars(n) {
			continue
		}
		total += a.ledLoad
		if !sparesSequencer || n != l.reservation.node {
			nodes = append(nodes, n)
		}
	}
	return nodes, total
}

// batchesFor returns the most ranges whose batches a load can fill.
func batchesFor(load float64, latency time.Duration) int {
	least := batchMin.Get()
	if least == 0 || latency == 0 {
		return math.MaxInt
	}
	inFlight := load * latency.Seconds() // Little's law
	return int(inFlight) / least
}
