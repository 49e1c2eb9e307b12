package overview

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// copyRate is the rate at which a node sends snapshots, in bytes per second (multiraft.Config). A new replica also
	// needs moveTime until it may vote, because its promotion takes a few plans.
	copyRate = 32 << 20
	moveTime = 4 * time.Second
)

// copying estimates how long it takes to copy replicas from the other nodes.
func (s *State) copying(replicas int, bytes uint64) time.Duration {
	live := 0
	for i := range s.Cluster.Nodes {
		live += b2i(s.Cluster.Nodes[i].Live)
	}
	live = max(live, 1)
	rounds := float64(replicas) / float64(live*s.Cluster.Settings.Effective().MovesPerNode)
	return max(time.Duration(float64(bytes)/float64(live*copyRate)*float64(time.Second)),
		time.Duration(rounds*float64(moveTime)))
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// coming returns what the cluster will do by itself, the soonest first.
func (v *view) coming() (out []*pontoonpb.Coming) {
	if v.Leader == 0 {
		return nil
	}
	for i := range v.Cluster.Nodes {
		n, more := &v.Cluster.Nodes[i], &v.Nodes[i]
		h := v.held[n.ID]
		switch {
		case !counts(n) || h.replicas == 0:
		case !n.Live:
			out = append(out, v.replacements(n, more, h)...)
		case n.State == balancer.Leaving:
			out = append(out, v.departure(n, more, h))
		}
	}
	if v.Plan != nil && v.Plan.Waiting > 0 {
		out = append(out, v.waiting())
	}
	if v.Unfinished {
		out = append(out, &pontoonpb.Coming{Text: "the upgrade is not finalized; rollback to " + catalog.PreviousRelease +
			" is possible until you run `pontoon cluster finish-upgrade`"})
	}
	slices.SortStableFunc(out, func(a, b *pontoonpb.Coming) int { return cmp.Compare(a.InMs, b.InMs) })
	return out[:min(len(out), nodesNamed)]
}

// ComingText formats an upcoming automatic action as a sentence, with its times.
func ComingText(c *pontoonpb.Coming) string {
	text := c.Text
	if c.InMs > 0 {
		text = "in " + humanize.Duration(time.Duration(c.InMs)*time.Millisecond) + " " + text
	}
	if c.TakesMs > 0 {
		text += " (takes about " + humanize.Duration(max(time.Duration(c.TakesMs)*time.Millisecond, time.Second)) + ")"
	}
	return text
}

// departure says when a node's decommission completes, or what it depends on.
func (v *view) departure(n *balancer.Node, more *Node, h *standing) *pontoonpb.Coming {
	last := "last replica"
	if h.replicas > 1 {
		last = "last " + humanize.GroupedCount(h.replicas, "replica")
	}
	c := &pontoonpb.Coming{
		Text: fmt.Sprintf("%s will move its %s to other nodes and leave the cluster", v.name(n.ID), last), Node: uint64(n.ID),
	}
	switch paused := v.Cluster.Settings.Paused; {
	case paused[balancer.Decommission] || paused[balancer.Finish]:
		c.Text += ", once you run pontoon balance resume"
	case h.repairs.noQuorum > 0:
		c.Text += ", once its ranges have quorum"
	case v.Work.Shortfall != nil:
		c.Text += ", provided that they have disk space"
	case v.progress.GetBlocked():
		c.Text += ", but rebalancing is blocked"
	default:
		_, rest := more.moved(h.replicas, v.progress)
		c.TakesMs = rest.Milliseconds()
	}
	return c
}

// waiting says for how long repairs wait until others are complete.
func (v *view) waiting() *pontoonpb.Coming {
	var left, perSecond float64
	for i := range v.Nodes {
		for _, p := range v.Nodes[i].Report.GetSnapshots() {
			left += float64(max(p.TotalBytes, p.DoneBytes) - p.DoneBytes)
			perSecond += float64(p.DoneBytes) / (float64(max(p.SinceMs, 1)) / 1000)
		}
	}
	wait := moveTime
	if perSecond > 0 {
		wait = max(wait, time.Duration(left/perSecond*float64(time.Second)))
	}
	return &pontoonpb.Coming{
		Text: humanize.GroupedCount(v.Plan.Waiting, "repair") + " can start, once the snapshots in flight complete",
		InMs: wait.Milliseconds(),
	}
}
