package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// repairForecast counts a node's voters by whether they can be replaced. For a live node, it has only noQuorum.
type repairForecast struct {
	possible, noQuorum, noHost, withheld int
	bytes                                uint64 // of the possible ones
}

// acceptsReplicas reports whether a repair may use a node. See excludedHosts for the rules.
func (s *State) acceptsReplicas(n *balancer.Node) bool {
	return n.Live && n.State == balancer.Up && n.Votes() && !n.Full && diskUsage(n) <= 1-s.Cluster.Settings.Effective().FreeMin
}

// hostsFor counts the nodes that could get a new voter of a range, and those that could if its rule fell back to them.
func (j *judge) hostsFor(r *balancer.Range) (hosts, excluded int) {
	if short := j.s.Work.Shortfall; short != nil && short.Ranges[r.Desc.ID] > 0 {
		return 0, 0
	}
	hosts = j.hosts
	for _, d := range r.Desc.Replicas {
		n := j.nodes[d.Node]
		hosts -= b2i(n != nil && n.accepts && !d.Learner && !r.Failed.On(d.Node))
	}
	excluded = j.excludedHosts(r)
	return hosts - excluded, excluded
}

// excludedHosts counts the nodes that accept replicas and have no working voter of a range, but that its rule excludes.
func (j *judge) excludedHosts(r *balancer.Range) (count int) {
	c := j.s.Cluster
	if c.Settings.Rules.Binding(r.Desc) == nil {
		return 0
	}
	for i := range c.Nodes {
		n := &c.Nodes[i]
		replica, has := r.Desc.On(n.ID)
		votes := has && !replica.Learner && !r.Failed.On(n.ID)
		count += b2i(j.nodes[n.ID].accepts && !votes && c.Settings.Rules.Excludes(r.Desc, n.Labels))
	}
	return count
}

// forecastRepair adds the voters of an unhealthy range to the forecasts of their nodes.
func (j *judge) forecastRepair(r *balancer.Range, t trouble, hosts, excluded int) {
	for _, d := range r.Desc.Replicas {
		switch n := j.nodes[d.Node]; {
		case n == nil || d.Learner || d.Leaving:
		case t == lost:
			n.repairs.noQuorum++
		case n.live:
		case hosts == 0 && excluded > 0:
			n.repairs.withheld++
		case hosts == 0:
			n.repairs.noHost++
		default:
			hosts--
			n.repairs.possible++
			n.repairs.bytes += r.Bytes
		}
	}
}

// whyNoRepair returns why none of an unreachable node's replicas is replaced, or "".
func (v *view) whyNoRepair(n *balancer.Node) string {
	present, silent := 0, 0
	for i := range v.Cluster.Nodes {
		if o := &v.Cluster.Nodes[i]; counts(o) {
			present++
			silent += b2i(!o.Live)
		}
	}
	switch paused := v.Cluster.Settings.Paused; {
	case ids.IsLearner(n.Labels):
		return "it is a learner"
	case paused[balancer.Repair]:
		return "repair is paused"
	case paused[balancer.Finish]:
		return pausedText(balancer.Finish)
	case silent*2 > present:
		return "most nodes are unreachable"
	}
	return ""
}

// replacements says when the replicas of an unreachable node are replaced, and which of them cannot be.
func (v *view) replacements(n *balancer.Node, more *Node, h *standing) (out []*pontoonpb.Coming) {
	say := func(count int, fate string) *pontoonpb.Coming {
		which := "the replicas"
		if count < h.weakened {
			which = fmt.Sprintf("some replicas (%s of %s)", humanize.Number(count), humanize.Number(h.weakened))
		}
		c := &pontoonpb.Coming{Text: fmt.Sprintf("%s on %s will %s", which, v.name(n.ID), fate), Node: uint64(n.ID)}
		out = append(out, c)
		return c
	}
	if why := v.whyNoRepair(n); why != "" {
		say(h.weakened, "not be replaced: "+why)
		return out
	}
	f := h.repairs
	if f.noQuorum > 0 {
		say(f.noQuorum, "not be replaced: a range without quorum cannot be repaired")
	}
	if f.withheld > 0 {
		say(f.withheld, "not be replaced: placement rules exclude the other nodes")
	}
	if f.noHost > 0 {
		say(f.noHost, "not be replaced: no other node can host them")
	}
	if f.possible > 0 {
		after := v.Cluster.Settings.Effective().RepairAfter
		if n.State == balancer.Leaving {
			after = balancer.LeftAfter
		}
		c := say(f.possible, "be replaced")
		c.InMs, c.TakesMs = max(after-more.Silent, 0).Milliseconds(), v.copying(f.possible, f.bytes).Milliseconds()
		if n.Silent == 0 && more.Silent > 0 {
			c.Text += ", unless other nodes can still reach it"
		}
	}
	return out
}
