package overview

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// leaderlessAfter is how long a range may lack a known leader before that is a problem. An election takes a second,
	// and nodes report every other second.
	leaderlessAfter = 5 * time.Second
	// behindAfter is how long a replica may lag before that is a problem. Under load, replicas always lag briefly.
	behindAfter = 5 * time.Second
	// A disk is a problem if it is forecast to be full within fillsWithin. The forecast needs growth data for at least
	// growthKnown.
	fillsWithin = 3 * 24 * time.Hour
	growthKnown = 24 * time.Hour
	// nodesNamed limits the unreachable nodes that are reported individually, and rangesNamed the ranges that a problem
	// lists.
	nodesNamed  = 20
	rangesNamed = 100
)

// trouble is a range's health, ordered from best to worst.
type trouble uint8

const (
	fine       trouble = iota
	fewer              // a voter is on an unreachable node
	behind             // a voter on a live node is lagging
	few                // it has fewer voters than its replication factor, not counting failed ones
	leaderless         // no leader is known
	lost               // it has lost quorum
)

// judge assesses the health of ranges.
type judge struct {
	s       *State
	nodes   map[ids.NodeID]*standing
	factors balancer.Factors
	hosts   int // nodes that accept replicas
}

// standing is the state of a node that matters to its ranges' health.
type standing struct {
	live, gone bool
	accepts    bool // new replicas
	silent     time.Duration
	holding
}

// holding sums up the replicas on a node.
type holding struct {
	replicas, leaders int
	weakened          int // ranges that lack a voter because the node is unreachable
	bytes             uint64
	writes, reads     float64
	stopped, missing  failedReplicas
	cramped           failedReplicas // their snapshots do not fit
	repairs           repairForecast
}

func (s *State) newJudge() *judge {
	j := &judge{s: s, nodes: make(map[ids.NodeID]*standing, len(s.Cluster.Nodes))}
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		gone, accepts := n.State == balancer.Gone, s.acceptsReplicas(n)
		j.nodes[n.ID] = &standing{live: n.Live && !gone, gone: gone, accepts: accepts, silent: s.Nodes[i].Silent}
		j.hosts += b2i(accepts)
	}
	j.factors = s.Cluster.Factors()
	return j
}

// live reports whether a node is known and live.
func (j *judge) live(id ids.NodeID) bool {
	n := j.nodes[id]
	return n != nil && n.live
}

// spare returns how many more voter failures a range tolerates. It is negative if the range has lost quorum. The worst
// case of a joint configuration alone does not make it negative.
func (j *judge) spare(r *balancer.Range) int {
	spare, after := balancer.Spare(r.Desc, func(n ids.NodeID) bool { return j.live(n) && !r.Failed.On(n) })
	return max(spare, min(after, 0))
}

// look returns a range's worst trouble, and how long it has had no leader.
func (j *judge) look(r *balancer.Range, spare int) (t trouble, missing time.Duration) {
	if spare < 0 {
		return lost, 0
	}
	if missing = j.leaderless(r); missing >= leaderlessAfter {
		return leaderless, missing
	}
	wanted, voters := j.factors.Of(r.Desc), 0
	for _, d := range r.Desc.Replicas {
		n := j.nodes[d.Node]
		if d.Learner || d.Leaving || n == nil || n.gone || r.Failed.On(d.Node) {
			continue
		}
		voters++
		if !n.live {
			t = fewer
		}
	}
	if since, ok := j.s.Behind[r.Desc.ID]; ok && j.s.Cluster.Now-since >= behindAfter {
		t = behind
	}
	if voters < wanted {
		t = max(t, few)
	}
	return t, 0
}

// IsBehind reports whether a range's leader reports a lagging voter on a live node.
func IsBehind(r *balancer.Range, live func(ids.NodeID) bool) bool {
	return len(r.CaughtUp) > 0 && slices.ContainsFunc(r.Desc.Replicas, func(d ids.ReplicaDesc) bool {
		return !d.Learner && !d.Leaving && d.Node != r.Leader && live(d.Node) &&
			!slices.Contains(r.CaughtUp, d.Node)
	})
}

// leaderless returns how long a range has had no known leader.
func (j *judge) leaderless(r *balancer.Range) time.Duration {
	switch {
	case j.s.Leader == 0 || j.s.Listening || r.Desc.ID == ids.PlacementRange:
		return 0 // no report could have named it yet
	case r.Leader == 0:
		if since, ok := j.s.Leaderless[r.Desc.ID]; ok {
			return j.s.Cluster.Now - since
		}
	case !j.live(r.Leader) && j.nodes[r.Leader] != nil:
		return j.nodes[r.Leader].silent
	}
	return 0
}

// text says what is wrong with one range.
func (t trouble) text(missing time.Duration) string {
	switch t {
	case lost:
		return problem.RangeLost + " and cannot accept writes"
	case leaderless:
		return problem.RangeLeaderless + " for " + humanize.Duration(missing)
	case few:
		return "is under-replicated"
	case behind:
		return "has a lagging replica"
	case fewer:
		return "has a replica on an unreachable node"
	}
	return ""
}

// census groups the ranges by their trouble.
type census struct {
	of           [lost + 1]group
	cannotGrow   int // under-replicated ranges of which no node can host another replica
	withheld     int // those among them that only their rule keeps from getting one
	lostForSpace int // ranges that lack quorum only because snapshots do not fit
}

// group counts ranges, and lists the first few.
type group struct {
	ranges []uint64
	total  int
	keys   keySpans
	since  time.Duration // the longest time without a leader
}

// census makes a single pass over all ranges, because cache misses dominate its cost in large clusters.
func (j *judge) census() *census {
	c := &census{}
	for i := range j.s.Cluster.Ranges {
		r := &j.s.Cluster.Ranges[i]
		t, missing := j.look(r, j.spare(r))
		j.hold(r, t != fine)
		if t == fine {
			continue
		}
		hosts, excluded := j.hostsFor(r)
		j.forecastRepair(r, t, hosts, excluded)
		c.cannotGrow += b2i(t == few && hosts == 0)
		c.withheld += b2i(t == few && hosts == 0 && excluded > 0)
		if t == lost && j.noteLostForSpace(r) {
			c.lostForSpace++
		}
		g := &c.of[t]
		if g.total++; g.total <= rangesNamed {
			g.ranges = append(g.ranges, uint64(r.Desc.ID))
		}
		g.keys.add(r.Desc)
		g.since = max(g.since, missing)
	}
	return c
}

// hold adds a range to the totals of the nodes that have its replicas.
func (j *judge) hold(r *balancer.Range, troubled bool) {
	for _, d := range r.Desc.Replicas {
		n := j.nodes[d.Node]
		if n == nil {
			continue
		}
		n.replicas++
		n.bytes += r.Bytes
		if troubled && !d.Learner && !d.Leaving && !n.live && !n.gone {
			n.weakened++
		}
	}
	for _, f := range r.Failed {
		if n := j.nodes[f.Node]; n != nil {
			n.addFailure(r.Desc.ID, f)
		}
	}
	if n := j.nodes[r.Leader]; n != nil {
		n.leaders++
		n.writes += r.Writes
		n.reads += r.Reads
	}
}

// view is a State with the census of its ranges.
type view struct {
	*State
	*census
	held      map[ids.NodeID]*standing
	tolerance *pontoonpb.FaultTolerance
	// mayFail is the number of further node failures that every range tolerates.
	mayFail int
	// guarded is the tolerance of the ranges that should survive a failure. A rule may exempt others.
	guarded *pontoonpb.FaultTolerance
	// small is set if even a healthy cluster would tolerate no failure, because it has too few nodes or its replication
	// factor is too low.
	small bool
	// progress is set by Make. It is nil if nothing is rebalancing.
	progress *pontoonpb.Rebalancing
	findings *reported
}

func (s *State) view() *view {
	if s.found == nil {
		j, t := s.newJudge(), overallTolerance(s.Cluster)
		least, most := j.factors.Bounds()
		s.found = &view{
			State: s, census: j.census(), held: j.nodes, tolerance: t, guarded: t, mayFail: int(t.Nodes), small: most < 3,
			findings: s.reported(),
		}
		if least < 3 && most >= 3 {
			c := *s.Cluster
			c.Ranges = slices.DeleteFunc(slices.Clone(c.Ranges), func(r balancer.Range) bool { return j.factors.Of(r.Desc) < 3 })
			s.found.guarded = overallTolerance(&c)
		}
	}
	return s.found
}

// Problems returns what needs an operator's attention, most severe first.
func Problems(s *State) []*pontoonpb.Problem { return s.view().problems() }

func (v *view) problems() []*pontoonpb.Problem {
	p := &problems{view: v}
	if v.Leader == 0 {
		p.add(problem.NoLeader.New("no placement leader is reachable: this node gets no revisions, so its writes are blocked"))
	}
	p.ranges()
	p.stalledWatchers()
	p.corrupt()
	p.nodes()
	p.degraded()
	p.margin()
	p.rules()
	slices.SortStableFunc(p.all, byRank)
	return append(p.all, v.findings.problems...)
}

// problems accumulates the problems of a view.
type problems struct {
	*view
	all []*pontoonpb.Problem
}

func (p *problems) add(m *pontoonpb.Problem) { p.all = append(p.all, m) }

// addOf adds a problem of total ranges, of which some are listed. since is 0 if its duration is unknown.
func (p *problems) addOf(m *pontoonpb.Problem, listed []uint64, total int, since time.Duration) {
	m.Ranges = listed
	m.RangesTotal = uint32(total)
	m.SinceMs = since.Milliseconds()
	p.add(m)
}

// summary stands for further problems of a kind. Those that are listed have the remedy.
func summary(kind *problem.Kind, text string) *pontoonpb.Problem {
	return &pontoonpb.Problem{Kind: kind.Name, Text: text}
}

// ranges adds the problems of ranges.
func (p *problems) ranges() {
	add := func(t trouble, kind *problem.Kind, remedy, one, many string) {
		g := &p.of[t]
		if g.total == 0 {
			return
		}
		text := fmt.Sprintf(one, g.ranges[0])
		if g.total > 1 {
			text = fmt.Sprintf(many, humanize.Number(g.total)) + " (" + some(g.ranges, g.total) + ")"
		}
		if t >= leaderless {
			text += ": " + g.keys.impact()
		}
		m := kind.New(text)
		m.Remedy = cmp.Or(remedy, m.Remedy)
		p.addOf(m, g.ranges, g.total, g.since)
	}
	since := humanize.Duration(p.of[leaderless].since)
	add(lost, problem.NoQuorum, p.quorumRemedy(), "range %d has lost quorum", "%s ranges have lost quorum")
	add(leaderless, problem.Leaderless, "", "range %d has had no leader for "+since, "%s ranges have no leader, the longest for "+since)
	add(few, problem.FewReplicas, p.repairRemedy(), "range %d is under-replicated", "%s ranges are under-replicated")
	add(behind, problem.ReplicaBehind, "", "range %d has a lagging replica", "%s ranges have lagging replicas")
}

// corrupt adds the alarms for inconsistent replicas.
func (p *problems) corrupt() {
	for _, c := range p.corruptReplicas() {
		text := fmt.Sprintf("range %d has inconsistent replicas%s", c.rangeID, p.oddOnes(c))
		p.addOf(problem.Inconsistent.New(text, "RANGE", fmt.Sprint(c.rangeID)), []uint64{c.rangeID}, 1, 0)
	}
}

// nodes adds the problems of nodes.
func (p *problems) nodes() {
	silent := 0
	for i := range p.Cluster.Nodes {
		n, more := &p.Cluster.Nodes[i], &p.Nodes[i]
		if n.State == balancer.Gone {
			continue
		}
		name := p.name(n.ID)
		switch {
		case (n.Expected || more.unstarted()) && p.Leader == 0 && n.Live: // it runs, but cannot register without a leader
			continue
		case n.Expected:
			p.add(problem.NodeNotStarted.On(n.ID, name+" was added but has not started yet", "NODE", name))
			continue
		case more.unstarted(): // a bootstrap member, which has replicas from the start
			m := problem.NodeNotBootstrapped.On(n.ID, name+" has not started yet")
			p.explainUnreachable(m)
			p.add(m)
			continue
		case !n.Live:
			if silent++; silent <= nodesNamed {
				p.silent(n, more)
			}
			continue
		}
		p.failed(n.ID)
		p.cramped(n.ID)
		p.unfilledLearner(n)
		if more.Report.GetFull() {
			p.add(p.full(n))
		}
		if full, known := fullIn(more.Report); known && full < fillsWithin &&
			more.Report.GetGrowthSeconds() >= int64(growthKnown.Seconds()) {
			p.add(problem.DiskFills.On(n.ID, fmt.Sprintf("the disk of %s will be full in %s at the growth rate of the last %s",
				name, humanize.Duration(full), humanize.Duration(time.Duration(more.Report.GetGrowthSeconds())*time.Second))))
		}
		if n.State == balancer.Draining {
			text := name + " is drained"
			if led := p.held[n.ID].leaders; led > 0 {
				text = name + " is draining and still leads " + humanize.GroupedCount(led, "range")
			}
			p.add(problem.NodeDrained.On(n.ID, text, "NODE", name))
		}
	}
	if silent > nodesNamed {
		p.add(summary(problem.NodeSilent, humanize.Number(silent-nodesNamed)+" more nodes are unreachable"))
	}
}

// silent adds the problem of an unreachable node.
func (p *problems) silent(n *balancer.Node, more *Node) {
	name := p.name(n.ID)
	text := name + " unreachable"
	if more.Silent >= time.Second {
		text = name + " unreachable for " + humanize.Duration(more.Silent)
	}
	if weak := p.held[n.ID].weakened; weak > 0 {
		text += fmt.Sprintf(": %s under-replicated", humanize.GroupedCount(weak, "range"))
	}
	m := problem.NodeSilent.On(n.ID, text)
	m.RangesTotal = uint32(p.held[n.ID].weakened)
	if more.Report != nil { // otherwise it may have joined only a moment ago
		m.SinceMs = more.Silent.Milliseconds()
	}
	p.explainUnreachable(m)
	p.add(m)
}

// margin adds the problem that no node failure is tolerated, unless the cluster is too small to tolerate one anyway.
func (p *problems) margin() {
	if p.of[lost].total == 0 && p.guarded.Nodes == 0 && !p.small {
		remedy := p.replicasRemedy()
		m := problem.NoMargin.New("no fault tolerance left: another node failure would lose quorum", problem.Restart, remedy)
		if remedy == problem.NoMarginInRepair.Remedy || p.Cluster.Settings.Paused[balancer.Repair] {
			m.Remedy = remedy // another node would not help
		}
		p.add(m)
	}
}

// fullIn returns the time until a node's disk is full at its recent growth rate. known is false if there is no
// forecast, or the disk is not filling up.
func fullIn(r *pontoonpb.NodeReport) (d time.Duration, known bool) {
	if r.GetGrowthSeconds() == 0 || r.GetGrowth() <= 0 {
		return 0, false
	}
	const most = 10 * 365 * 24 * time.Hour
	seconds := float64(r.GetFreeBytes()) / r.GetGrowth()
	if seconds > most.Seconds() {
		return 0, false
	}
	return time.Duration(seconds * float64(time.Second)), true
}

// byRank orders problems.
func byRank(a, b *pontoonpb.Problem) int {
	return cmp.Compare(problem.Rank(a.Kind), problem.Rank(b.Kind))
}
