package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// reported collects what nodes have found out themselves; see package problem.
type reported struct {
	problems, warnings []*pontoonpb.Problem
	by                 map[problemKey]uint64 // the first reporter: many nodes may say the same of one peer
	nodes              map[string]int        // how many have a problem of each kind
}

func newReported() *reported { return &reported{by: map[problemKey]uint64{}, nodes: map[string]int{}} }

func (r *reported) add(reporter uint64, found []*pontoonpb.NodeProblem, name func(ids.NodeID) string) {
	for _, p := range found {
		key := problemKey{p.Kind, cmp.Or(p.Node, reporter)}
		first, known := r.by[key]
		if !known {
			first, r.by[key] = reporter, reporter
			r.nodes[p.Kind]++
		}
		m := &pontoonpb.Problem{Kind: p.Kind, Remedy: p.Remedy, Severe: p.Severe}
		switch {
		case first == reporter && r.nodes[p.Kind] <= nodesNamed:
			m.Node, m.Text = key.node, name(ids.NodeID(key.node))+": "+p.Text
		case !known && r.nodes[p.Kind] == nodesNamed+1:
			m.Text = "more nodes report " + p.Kind
		default:
			continue
		}
		if p.Warning {
			r.warnings = append(r.warnings, m)
		} else {
			r.problems = append(r.problems, m)
		}
	}
}

// reported returns the findings of the live nodes. Those of an unreachable node may be out of date. So are those about a
// removed member, and they would be mistaken for problems of a replacement with the same name.
func (s *State) reported() *reported {
	r := newReported()
	aboutRemoved := func(p *pontoonpb.NodeProblem) bool {
		return slices.ContainsFunc(s.Cluster.Nodes, func(n balancer.Node) bool { return uint64(n.ID) == p.Node && n.State == balancer.Gone })
	}
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; n.Live && counts(n) {
			r.add(uint64(n.ID), slices.DeleteFunc(slices.Clone(s.Nodes[i].Report.GetProblems()), aboutRemoved), s.name)
		}
	}
	return r
}

// AddReported adds those findings of the responding node that an overview lacks, because the node has not registered
// yet, or its reports do not arrive.
func AddReported(out *pontoonpb.OverviewResponse, self ids.NodeID, found []*pontoonpb.NodeProblem, name func(ids.NodeID) string) {
	r := newReported()
	for _, p := range slices.Concat(out.Problems, out.Warnings) {
		r.by[problemKey{p.Kind, p.Node}] = 0
	}
	r.add(uint64(self), found, name)
	Add(out, r.problems...)
	addWarnings(out, r.warnings...)
	applyOutageRemedy(out.Problems)
	for _, n := range out.Nodes {
		if n.GetStanding().GetNode().GetId() == uint64(self) {
			n.Problems = found
		}
	}
}

const allWell = "All is well."

// addWarnings appends warnings to an overview, and corrects its verdict.
func addWarnings(out *pontoonpb.OverviewResponse, warnings ...*pontoonpb.Problem) {
	onlyCounts := out.Verdict == allWell || out.Verdict == warningsVerdict(len(out.Warnings))
	out.Warnings = append(out.Warnings, warnings...)
	if onlyCounts && len(out.Warnings) > 0 {
		out.Verdict = warningsVerdict(len(out.Warnings))
	}
}

func warningsVerdict(warnings int) string {
	return "No problems, but " + humanize.GroupedCount(warnings, "warning") + "."
}

// explainUnreachable adds the reason that the first live node gives for not reaching a node.
func (v *view) explainUnreachable(m *pontoonpb.Problem) {
	for i := range v.Cluster.Nodes {
		n, links := &v.Cluster.Nodes[i], v.Nodes[i].Report.GetLinks()
		at := slices.IndexFunc(links, func(l *pontoonpb.LinkReport) bool { return l.Node == m.Node && l.Error != "" })
		if v.held[n.ID].live && at >= 0 {
			explainLink(m, v.name(n.ID), links[at].Error)
			break
		}
	}
	// Peers may know more than a dial error: for example, that they have refused the node's disk.
	if i := slices.IndexFunc(v.findings.problems, func(p *pontoonpb.Problem) bool { return p.Node == m.Node }); i >= 0 {
		m.Remedy = v.findings.problems[i].Remedy
	}
}

// explainLink adds a connection's error to a problem. If the error shows that the peer runs and the network works, it
// also replaces the remedy.
func explainLink(m *pontoonpb.Problem, from, cause string) {
	if cause == "" {
		return
	}
	m.Text += fmt.Sprintf(" (%s: %s)", from, cause)
	switch {
	case strings.Contains(cause, "tls: "):
		m.Remedy = problem.NodeFailsTLS.Remedy
	case strings.Contains(cause, "refused: "):
		m.Remedy = problem.NodeRejected.Remedy
	}
}
