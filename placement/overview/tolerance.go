package overview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// FaultTolerance returns the failures that the cluster and the keys of each rule tolerate, given the replicas and the
// live nodes.
func FaultTolerance(c *balancer.Cluster) *pontoonpb.FaultTolerance {
	out := overallTolerance(c)
	out.Rules = toleranceByRule(c)
	return out
}

// overallTolerance returns the failures that every range tolerates.
func overallTolerance(c *balancer.Cluster) *pontoonpb.FaultTolerance {
	m, nodes := balancer.Tolerance(c), 0
	for i := range c.Nodes {
		nodes += b2i(counts(&c.Nodes[i]) && !ids.IsLearner(c.Nodes[i].Labels))
	}
	out := &pontoonpb.FaultTolerance{Nodes: uint32(m.Nodes)}
	for _, d := range m.Domains {
		if d.Nodes == nodes || d.Live == 0 {
			continue // all nodes have the same value, or the domain has already failed
		}
		of := domainsOf(out, d.Label)
		if of == nil {
			of = &pontoonpb.DomainTolerance{Label: d.Label}
			out.Domains = append(out.Domains, of)
		}
		if d.Ranges > 0 || m.Lost > 0 {
			of.Fatal = append(of.Fatal, d.Value)
		} else {
			of.Tolerated = append(of.Tolerated, d.Value)
		}
	}
	out.Text = toleranceText(out)
	if m.Lost > 0 {
		out.Text = "no node failures; quorum is already lost"
	}
	return out
}

// ForecastTolerance is like FaultTolerance for a balancer.Outcome. If some domain has to hold a quorum of a range, the
// real plans may choose a different one than the forecast did, so no domain is then reported as safe to lose.
func ForecastTolerance(c *balancer.Cluster) *pontoonpb.FaultTolerance {
	out := FaultTolerance(withDeferredMoves(afterRuleSplits(c)))
	domains := slices.Clone(out.Domains)
	for _, r := range out.Rules {
		domains = append(domains, r.Tolerance.Domains...)
	}
	for _, d := range domains {
		if len(d.Fatal) > 0 {
			d.Tolerated = nil
		}
	}
	return out
}

// afterRuleSplits extends a forecast past the splits that a recent rule needs in order to take effect.
func afterRuleSplits(c *balancer.Cluster) *balancer.Cluster {
	if split := balancer.SplitAtRules(c); len(split.Ranges) > len(c.Ranges) {
		return balancer.Outcome(split)
	}
	return c
}

// withDeferredMoves returns a forecast that also has each range as it will be once its moves have disk space. A rule
// may then cost it a failure domain, so a preview can promise only what both states tolerate.
func withDeferredMoves(c *balancer.Cluster) *balancer.Cluster {
	if len(c.Settings.Rules.All()) == 0 {
		return c
	}
	both := *c
	both.Nodes = slices.Clone(c.Nodes)
	for i := range both.Nodes {
		n := &both.Nodes[i]
		n.CapacityBytes, n.FreeBytes, n.Full = 0, 0, false // anything fits on a disk of unknown size
	}
	both.Ranges = slices.Concat(c.Ranges, balancer.Outcome(&both).Ranges)
	return &both
}

func domainsOf(t *pontoonpb.FaultTolerance, label string) *pontoonpb.DomainTolerance {
	at := slices.IndexFunc(t.GetDomains(), func(d *pontoonpb.DomainTolerance) bool { return d.Label == label })
	if at < 0 {
		return nil
	}
	return t.Domains[at]
}

func toleranceText(t *pontoonpb.FaultTolerance) string {
	var safe, fatal []string
	for _, d := range t.Domains {
		if len(d.Fatal) == 0 {
			safe = append(safe, d.Label)
		} else {
			fatal = append(fatal, fatalText(d))
		}
	}
	text, or, not := humanize.GroupedCount(int(t.Nodes), "node failure"), ", or", ", but not the loss of %s"
	if t.Nodes == 0 {
		text, or, not = "no node failures", ", except", "; the loss of %s would also cost quorum"
	}
	if len(safe) > 0 {
		text += or + " the loss of any one " + english.WordSeries(safe, "or")
	}
	if len(fatal) > 0 {
		text += fmt.Sprintf(not, strings.Join(fatal, ", or of "))
	}
	return text
}

// fatalText names the domains that must not fail, such as "zone a or b".
func fatalText(d *pontoonpb.DomainTolerance) string {
	const most = 3
	if more := len(d.Fatal) - most; more > 1 {
		return fmt.Sprintf("%s %s or %d others", d.Label, strings.Join(d.Fatal[:most], ", "), more)
	}
	return d.Label + " " + english.WordSeries(d.Fatal, "or")
}

// ToleranceChange compares the fault tolerance and the replicas before and after a command, for its preview.
func ToleranceChange(now, after *pontoonpb.FaultTolerance) []string {
	return slices.Concat(overallChange(now, after, "afterwards"), changesByRule(now.GetRules(), after.GetRules()))
}

// overallChange compares two tolerances. when says when the second one applies.
func overallChange(now, after *pontoonpb.FaultTolerance, when string) []string {
	lines := []string{fmt.Sprintf("Node failures tolerated: %d now, %d %s.", now.GetNodes(), after.GetNodes(), when)}
	answer := func(d *pontoonpb.DomainTolerance) string {
		if len(d.GetFatal()) == 0 && len(d.GetTolerated()) > 0 {
			return "yes"
		}
		return "no"
	}
	var told []string
	for _, d := range slices.Concat(now.GetDomains(), after.GetDomains()) {
		if slices.Contains(told, d.Label) {
			continue
		}
		told = append(told, d.Label)
		then := domainsOf(after, d.Label)
		line := fmt.Sprintf("Loss of any one %s tolerated: %s now, %s %s", d.Label,
			answer(domainsOf(now, d.Label)), answer(then), when)
		if len(then.GetFatal()) > 0 {
			line += " (quorum will depend on " + fatalText(then) + ")"
		}
		lines = append(lines, line+".")
	}
	return lines
}

// domainWarnings names the failure domains on which quorum depends. They are warnings rather than problems, because a
// cluster in two zones cannot avoid them.
func (v *view) domainWarnings() (out []*pontoonpb.Problem) {
	if v.small || v.of[lost].total > 0 { // a quorum that is lost depends on no zone
		return nil
	}
	for _, d := range v.guarded.Domains {
		if len(d.Fatal) > 0 {
			warning := problem.DomainFatal.New("the loss of " + fatalText(d) + " would cost quorum")
			warning.Remedy = v.domainRemedy(d)
			out = append(out, warning)
		}
	}
	return out
}

func (v *view) domainRemedy(d *pontoonpb.DomainTolerance) string {
	switch confining := confiningRule(v.Cluster, d.Label); {
	case v.of[fewer].total > 0:
		return v.replicasRemedy()
	case len(d.Fatal)+len(d.Tolerated) < 3:
		return problem.DomainsTooFew.RemedyWith("LABEL", d.Label)
	case v.domainsStaying(d.Label) < 3:
		return problem.DomainLeaving.RemedyWith("LABEL", d.Label)
	case confining != nil:
		return problem.DomainExcluded.RemedyWith("PREFIX", confining.String(), "LABEL", d.Label)
	case v.Work.Shortfall != nil || !v.Work.Active && v.lacksSpaceOutside(d):
		return problem.MoreDisk
	case v.of[few].total > 0:
		return v.replicasRemedy()
	case v.Listening:
		return problem.DomainUnreported.Remedy
	case v.Work.Replicas > 0 || slices.ContainsFunc(v.Cluster.Ranges, replacesVoter):
		return problem.DomainMoving.Remedy
	case slices.ContainsFunc(v.Cluster.Settings.Rules.All(), (*rule.Rule).Confines):
		return problem.DomainByRules.RemedyWith("LABEL", d.Label)
	}
	return problem.DomainFatal.RemedyWith("LABEL", d.Label)
}

// replacesVoter reports whether a range is in a joint configuration, in which it briefly tolerates less.
func replacesVoter(r balancer.Range) bool {
	return slices.ContainsFunc(r.Desc.Replicas, func(d ids.ReplicaDesc) bool { return d.Leaving })
}

// domainsStaying counts the failure domains of a label that remain once the leaving nodes are gone.
func (s *State) domainsStaying(label string) (count int) {
	then := balancer.Cluster{Settings: s.Cluster.Settings, Nodes: slices.DeleteFunc(slices.Clone(s.Cluster.Nodes), leaving)}
	for _, d := range balancer.Tolerance(&then).Domains {
		count += b2i(d.Label == label)
	}
	return count
}
