package balancer

import (
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/internal/space"
)

// Work is the rebalancing that remains, as far as a plan knows.
type Work struct {
	// Replicas is the number of replicas to add, move or remove. Bytes is the size of those to copy.
	Replicas int
	Bytes    uint64
	// Leaders is the number of planned transfers, and Ranges that of planned splits and merges, and of splits that a
	// rule or a move needs.
	Leaders, Ranges int
	// Active is set if replicas are being changed, or the plan starts to change some.
	Active bool
	// Cooldown is the time until the work can begin, if all of it waits for Settings.MoveAgainAfter.
	Cooldown time.Duration
	// Shortfall has the replicas for which there is no disk space, or is nil.
	Shortfall *space.Shortfall
}

// Work returns what remains after the last call of Plan. The cluster must not have changed since.
func (p *Planner) Work() Work {
	w := workOf(p)
	w.Shortfall = p.survey.shortfall(p.c)
	if w.Replicas > 0 || !slices.ContainsFunc(p.draft.plan.Refusals, Refusal.unevenNode) {
		return w
	}
	// Some node has too many bytes or too much load. Only a plan without the cooldown shows whether that is why nothing moves.
	cooled := *p.c
	cooled.Settings.MoveAgainAfter, cooled.Trends = time.Nanosecond, p.trends
	var later Planner
	moves := later.Plan(&cooled).Moves
	for i := range p.ranges {
		r := &p.ranges[i]
		if wait := r.ChangedAt + p.set.MoveAgainAfter - p.c.Now; wait > 0 && moves[r.Desc.ID] != nil {
			w.Cooldown = max(w.Cooldown, wait)
		}
	}
	if w.Cooldown > 0 {
		then := workOf(&later)
		w.Replicas, w.Bytes = then.Replicas, then.Bytes
	}
	return w
}

// unevenNode reports whether the refusal is about a node with more bytes or load than others.
func (r Refusal) unevenNode() bool {
	return (r.Scheduler == Replicas || r.Scheduler == Hot) && r.Range == 0 && r.Node != 0 && !r.Queued()
}

func workOf(p *Planner) (w Work) {
	spreading := p.set.Paused[Spread]
	for _, s := range p.draft.plan.Steps {
		switch s.Kind {
		case TransferLeader:
			w.Leaders++
		case Split, Merge:
			w.Ranges++
		default:
			w.Active = true
			w.Replicas += b2i(s.Kind == AddLearner && s.Scheduler == MergeRanges)
		}
	}
	// A split for a rule or for a move remains to be done while it waits, for example for the range's leader to report.
	for _, i := range slices.AppendSeq(slices.Clone(p.survey.straddling), maps.Keys(p.survey.halves)) {
		id := p.ranges[i].Desc.ID
		w.Ranges += b2i(!slices.ContainsFunc(p.draft.plan.Steps, func(s Step) bool { return s.Kind == Split && s.Range == id }))
	}
	for i := range int32(len(p.ranges)) { // its size may call for another split or merge
		w.Ranges += b2i(p.set.OnDemand && p.ranges[i].Unmeasured && p.ranges[i].Bytes > p.set.MergeBytes && !p.survey.lostQuorum(i))
	}
	w.Active = w.Active || len(p.draft.plan.Arriving) > 0 || p.draft.awaitsSpace
	add := func(i int32, copies, removals int) {
		w.Replicas += copies + removals
		w.Bytes += uint64(copies) * p.ranges[i].Bytes
	}
	for at := range p.ranges {
		i, doing := int32(at), p.ranges[at].Doing
		w.Active = w.Active || doing != nil && doing.Kind != TransferLeader
		if p.queue.goals[i] != nil || p.survey.marks[i]&(misreplicated|learning) != 0 {
			copies, removals := changesOf(p.queue.groupOf(i))
			add(i, copies, removals)
		}
	}
	// A range may be spread as well as single moves can make it, so these count only while some are moving.
	for _, i := range p.survey.scattered {
		if p.queue.goals[i] == nil && (spreading || w.Active) {
			add(i, 1, 0)
		}
	}
	for n := range p.ledger.nodes {
		if a := &p.ledger.nodes[n]; a.isLearner && !a.Expected {
			for i := range p.ranges {
				add(int32(i), b2i(p.lacksCopy(p.queue.groupOf(int32(i)), int32(n), 0)), 0)
			}
			w.Active = w.Active || a.Live && p.ledger.nodes[n].arriving > 0
		}
	}
	return w
}

// changesOf returns the number of replicas that a range has yet to get, and of those that it loses without a
// replacement. The latter excludes lost voters, which may stay in case their nodes return.
func changesOf(g *group) (copies, removals int) {
	copies = max(g.target-len(g.stay), len(g.learners))
	if g.goal != nil {
		missing := 0
		for _, n := range g.goal.nodes {
			missing += b2i(!slices.Contains(g.voters, n))
		}
		copies = max(copies, missing)
	}
	removals = len(g.stay) + len(g.leave) - g.target
	if g.pool.keepSurplus != "" {
		removals = len(g.leave) - copies
	}
	for _, r := range g.r.Desc.Replicas {
		removals -= b2i(r.Leaving) // the outgoing voter's replacement is already a voter
	}
	return copies, max(removals, 0)
}
