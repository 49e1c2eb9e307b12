package balancer

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Explain returns lines that describe a range: why its replicas are where they are, its next step, and which steps are
// queued or blocked.
func Explain(c *Cluster, id ids.RangeID) []string {
	p := Planner{draft: draft{focus: id}}
	plan := p.Plan(c)
	i := int32(slices.IndexFunc(p.ranges, func(r Range) bool { return r.Desc.ID == id }))
	if i < 0 {
		return []string{fmt.Sprintf("range %d not found", id)}
	}
	g := p.queue.groupOf(i)
	keys := "the placement group"
	if id != ids.PlacementRange {
		keys = keynames.Between(g.r.Desc.Span.Start, g.r.Desc.Span.End)
	}
	lines := []string{fmt.Sprintf("range %d (%s): %d of %d voters, %d live", id, keys, len(g.voters), g.target, g.live)}
	for _, s := range p.survey.replicasOf(i) {
		lines = append(lines, "on "+p.describe(s.node(), g, s.learner()))
	}
	lines = append(append(lines, p.describeRule(g)...), p.describeSpread(g))
	lines = slices.Concat(lines, p.describeLink(i), p.describeSize(i), p.ledger.describeCost(g))
	for _, n := range g.voters {
		if a := &p.ledger.nodes[n]; a.short && a.condition == healthy && !p.survey.isPlacement(i) && !p.queue.sheds(i, n) {
			lines = append(lines, fmt.Sprintf("the replica stays on %s, which is %s, because %s", a.title(), a.shortage(), p.whyStays(i, n)))
		}
	}
	if g.r.Busy != "" {
		lines = append(lines, "in progress: "+g.r.Busy+"; other changes wait until it finishes")
	}
	if g.leader < 0 {
		lines = append(lines, "the range has no known leader, so it cannot be changed")
	}
	if g.goal != nil {
		lines = append(lines, p.ledger.describeMove(g.goal))
	} else if p.survey.marks[i]&fresh != 0 {
		lines = append(lines, fmt.Sprintf("not rebalanced by size or load until %v after its last change", p.set.MoveAgainAfter))
	}
	for _, s := range plan.Steps {
		if s.Range == id || s.Other == id {
			lines = append(lines, "next: "+p.ledger.sentence(s))
		}
	}
	for _, a := range plan.Arriving {
		if a.Range == id {
			on := p.ledger.nodes[p.ledger.node(a.Node)].title()
			lines = append(lines, "in progress: the new replica on "+on+" is catching up")
		}
	}
	refused := p.refusalsOf(plan, func(r Refusal) bool { return r.Range == id })
	lines = append(lines, refused...)
	for _, f := range c.FailedSteps[id] {
		if !slices.ContainsFunc(refused, func(line string) bool { return strings.HasSuffix(line, f.String()) }) {
			lines = append(lines, "earlier: "+f.String())
		}
	}
	if p.survey.marks[i]&(hasStep|busy) == 0 {
		lines = append(lines, "next: "+p.nextChange(g))
	}
	return lines
}

// nextChange describes what will happen to a range for which the plan has no step.
func (p *Planner) nextChange(g *group) string {
	copies, removals := changesOf(g)
	_, scattered := slices.BinarySearch(p.survey.scattered, g.i)
	switch {
	case g.goal != nil:
		return "the move continues when its nodes are ready"
	case copies+removals == 0 && !scattered && p.survey.marks[g.i]&straddles == 0:
		if slices.ContainsFunc(p.draft.plan.Refusals, func(r Refusal) bool { return r.Range == g.r.Desc.ID && r.Queued() }) {
			return "nothing until that wait is over"
		}
		return "nothing"
	case g.leader < 0 || slices.ContainsFunc(p.draft.plan.Refusals, func(r Refusal) bool { return r.Range == g.r.Desc.ID && !r.Queued() }):
		return "nothing while the range is blocked"
	case len(g.learners) > 0:
		return "the new replica becomes a voter once it has caught up"
	}
	for _, name := range []string{Repair, Decommission, Spread, SplitRanges} {
		if p.set.Paused[name] {
			return "the range is queued for a change, but the " + name + " scheduler is paused"
		}
	}
	return "the range is queued for a change, which starts when its nodes are ready"
}

// Queued reports whether the step only waits for its turn, and needs no action from an operator.
func (r Refusal) Queued() bool { return strings.HasPrefix(r.Reason, "waiting") }

// ExplainNode returns lines that describe a node: its load relative to the others, its next steps, and which steps are
// queued or blocked.
func ExplainNode(c *Cluster, id ids.NodeID) []string {
	p := Planner{draft: draft{focusNode: id}}
	plan := p.Plan(c)
	n, ok := p.ledger.index[id]
	if !ok || int(n) >= len(c.Nodes) {
		return []string{fmt.Sprintf("node %v not found", id)}
	}
	a := &p.ledger.nodes[n]
	lines := []string{
		fmt.Sprintf("%s %s: %s", p.ledger.located(n), a.availability(), humanize.Count(a.replicas, "replica")),
	}
	lines = append(lines, p.levels(n)...)
	if a.ineligible != "" {
		lines = append(lines, "not eligible for new replicas: "+a.ineligible)
	}
	if a.in >= p.set.MovesPerNode {
		lines = append(lines, "receiving "+humanize.Count(a.in, "snapshot")+", the concurrency limit")
	}
	const most = 10
	steps := 0
	for _, s := range plan.Steps {
		if s.Node == id || s.Remove == id {
			if steps++; steps <= most {
				lines = append(lines, "next: "+p.ledger.sentence(s))
			}
		}
	}
	if steps > most {
		lines = append(lines, "next: "+humanize.Count(steps-most, "more step"))
	}
	refusals := p.refusalsOf(plan, func(r Refusal) bool { return r.Node == id })
	if len(refusals) > most {
		refusals = append(refusals[:most], humanize.Count(len(refusals)-most, "more queued or blocked step"))
	}
	return append(lines, refusals...)
}

func (p *Planner) describe(n int32, g *group, learner bool) string {
	a := &p.ledger.nodes[n]
	role := "voter"
	switch {
	case learner && p.ledger.caughtUp(g.r, n):
		role = "learner, up to date"
	case learner:
		role = "learner, catching up"
	case n == g.leader:
		role = "leader"
	}
	for _, f := range g.r.Failed {
		if f.Node == a.ID && f.LacksBytes > 0 {
			role = "failed, without the disk space to catch up"
		} else if f.Node == a.ID {
			role = "failed"
		}
	}
	level, _ := p.ledger.amongPeers(n)
	fill := (level[byCount] + level[byBytes]) / 2
	if p.ledger.littleData {
		fill = level[byCount]
	} else if p.set.OnDemand {
		fill = level[byBytes]
	}
	return fmt.Sprintf("%s: %s; the node %s, and holds %s of its fair share", p.ledger.located(n), role, a.availability(), percent(fill))
}

// amongPeers returns a node's levels relative to its peers: the nodes that can keep voters, and that the same
// placement rules allow. If the rules set no node apart from it, peers is 0 and the levels are relative to the cluster.
func (l *ledger) amongPeers(n int32) (level [measures]float64, peers int) {
	var held [measures]float64
	a, shares, apart := &l.nodes[n], 0.0, false
	for i := range l.nodes {
		o := &l.nodes[i]
		switch {
		case !o.member():
		case slices.ContainsFunc(l.set.Rules.All(), func(r *rule.Rule) bool { return r.Allows(o.Labels) != r.Allows(a.Labels) }):
			apart = true
		default:
			peers, shares = peers+1, shares+o.share
			for m := range held {
				held[m] += o.held[m]
			}
		}
	}
	for m := range level {
		level[m] = l.level(n, m)
		exact := apart || m == byBytes && l.set.OnDemand // the cluster's mean has a floor
		if exact && held[m] > 0 {
			level[m] = a.held[m] / a.share / (held[m] / shares)
		}
	}
	return level, peers * b2i(apart)
}

// levels compares a node with its fair share, and says what its load means for rebalancing.
func (p *Planner) levels(n int32) (lines []string) {
	l := &p.ledger
	level, peers := l.amongPeers(n)
	if peers > 0 {
		lines = append(lines, fmt.Sprintf("it is compared with the nodes that the same placement rules allow (%d)", peers))
	}
	const fair = " of its fair share, including moves in progress"
	replicas, bytes := percent(level[byCount])+fair, percent(level[byBytes])+fair
	if l.littleData {
		bytes = "balanced only if a node is off its share by more than " + humanize.Bytes(l.set.SplitBytes) +
			", because the cluster holds little data"
	} else if l.set.OnDemand {
		replicas = "balanced by their bytes, and not by their number"
	}
	lines = append(lines, "replicas: "+replicas, "bytes: "+bytes)
	lines = append(lines, p.describeLinkedShare(n)...)
	lines = append(lines, "requests: "+p.describeLoad(n))
	lines = append(lines, p.usage.describeLimit(n)...)
	return append(lines, fmt.Sprintf("leaders: %.0f", l.nodes[n].led))
}

// describeLoad says whether a node's load is a reason to move anything.
func (p *Planner) describeLoad(n int32) string {
	u, is := &p.usage, "it is "+percent(p.usage.reported[n])+" utilized"
	switch {
	case !p.ledger.nodes[n].Live:
		return "unknown while it is down"
	case p.hotFor(n, 0):
		return is + " while others have room, so it sheds leaders and then replicas where that helps"
	case p.ledger.isReserved(n):
		return is + ", and reserved for the sequencer"
	case n == u.home && p.set.spreadsUnderLoad():
		return is + "; leaders stay colocated on it below " + percent(saturatedFrom)
	case u.strained(n):
		return is + ", so it sheds leaders where that helps, but no replicas"
	}
	return is + ", and its load moves nothing"
}

// availability extends stateText with how long the node has been unreachable.
func (a *account) availability() string {
	if a.Live {
		return a.stateText()
	}
	silence := fmt.Sprintf("unreachable for %v", a.Silent.Round(time.Second))
	if a.Silent < time.Second {
		silence = "not reporting" // other nodes have heard from it lately
	}
	if a.State == Up && !a.evicted {
		return "is down (" + silence + ")"
	}
	return a.stateText() + " and " + silence
}

func percent(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) }

// located returns a node's name, with those of its labels that replicas are spread over.
func (l *ledger) located(n int32) string {
	var parts []string
	for _, label := range l.set.SpreadBy {
		if v := l.nodes[n].Labels[label]; v != "" {
			parts = append(parts, label+" "+v)
		}
	}
	if parts == nil {
		return l.nodes[n].title()
	}
	return l.nodes[n].title() + " (" + strings.Join(parts, ", ") + ")"
}

func (p *Planner) describeSpread(g *group) string {
	switch cost := p.ledger.places.cost(g.voters); {
	case p.ledger.places.levels == 0:
		return "no node has a locality label to spread replicas across"
	case len(g.voters) > g.pool.target || g.pool.cost(g.voters) > g.pool.leastCosts[len(g.voters)]:
		return "its voters could be spread better across " + strings.Join(p.set.SpreadBy, ", ")
	case cost > 0:
		return "its voters are spread as widely as the nodes allow"
	}
	return "no two of its voters share a " + english.WordSeries(p.set.SpreadBy, "or")
}

// sentence returns a step as text, with the nodes' names.
func (l *ledger) sentence(s Step) string {
	return s.text(func(id ids.NodeID) string { return l.nodes[l.node(id)].title() })
}

func (p *Planner) refusalsOf(plan *Plan, mine func(Refusal) bool) (lines []string) {
	for _, r := range plan.Refusals {
		if mine(r) {
			where := ""
			if p.draft.focusNode != 0 && r.Range != 0 {
				where = fmt.Sprintf(" (range %d)", r.Range)
			} else if at, ok := p.ledger.index[r.Node]; ok && p.draft.focusNode == 0 {
				where = " (" + p.ledger.nodes[at].title() + ")"
			}
			state := "blocked"
			if r.Queued() {
				state = "queued"
			}
			lines = append(lines, fmt.Sprintf("%s %s%s: %s", r.Scheduler, state, where, strings.TrimPrefix(r.Reason, "waiting: ")))
		}
	}
	return lines
}
