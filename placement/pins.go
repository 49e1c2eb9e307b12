package placement

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// A pin protects the result of an operator's command from rebalancing until it expires. It is a job in the catalog,
// so it outlasts the placement leader, and operators can list and cancel it. Whatever protects data overrides a pin:
// repair, drain, decommission, a lack of disk space, the spread across failure domains and placement rules.

// returnAfter is how long a pinned leadership stays on another node. Its own may have given it up for a reason that
// placement does not know yet.
const returnAfter = 10 * time.Second

// rangeIndex finds the ranges of a snapshot by key. It sorts them at its first use, since most clusters have no pins.
type rangeIndex struct {
	c      *balancer.Cluster
	sorted []*balancer.Range
}

// in returns the ranges that overlap a span, in key order, and the range that starts at its end or nil.
func (x *rangeIndex) in(span ids.Span) (ranges []*balancer.Range, next *balancer.Range) {
	if x.sorted == nil {
		for i := range x.c.Ranges {
			if r := &x.c.Ranges[i]; r.Desc.ID != ids.PlacementRange {
				x.sorted = append(x.sorted, r)
			}
		}
		slices.SortFunc(x.sorted, func(a, b *balancer.Range) int { return bytes.Compare(a.Desc.Span.Start, b.Desc.Span.Start) })
	}
	from := sort.Search(len(x.sorted), func(i int) bool { return bytes.Compare(x.sorted[i].Desc.Span.End, span.Start) > 0 })
	to := from
	for to < len(x.sorted) && bytes.Compare(x.sorted[to].Desc.Span.Start, span.End) < 0 {
		to++
	}
	if to < len(x.sorted) && bytes.Equal(x.sorted[to].Desc.Span.Start, span.End) {
		next = x.sorted[to]
	}
	return x.sorted[from:to], next
}

// applyPins marks the pinned ranges of a snapshot, and returns the nodes on which leaders are pinned. Jobs are
// sorted by age, so the newest of two overlapping pins wins.
func applyPins(x *rangeIndex, jobs []catalog.Job, now time.Time) map[*balancer.Range]ids.NodeID {
	leaders := map[*balancer.Range]ids.NodeID{}
	short := func(r ids.ReplicaDesc) bool { return shortOfSpace(x.c, nodeOf(x.c, r.Node)) }
	for _, j := range jobs {
		if !j.Until.After(now) {
			continue
		}
		ranges, next := x.in(j.Span())
		if next != nil {
			next.Kept = true
		}
		for _, r := range ranges {
			r.Kept = r.Kept || string(r.Desc.Span.Start) >= j.Start
			r.Pinned = r.Pinned || j.Kind != catalog.JobKeepSplit && !slices.ContainsFunc(r.Desc.Replicas, short)
			if j.Kind == catalog.JobPinLeader {
				leaders[r] = j.To
			}
		}
	}
	for r, node := range leaders {
		if n := nodeOf(x.c, node); n == nil || !n.Live || whyNotLead(x.c, r, n) != "" {
			delete(leaders, r)
		} else if r.Leader == node {
			r.LeaderSince = x.c.Now // the planner does not rebalance new leaders
		}
	}
	return leaders
}

func shortOfSpace(c *balancer.Cluster, n *balancer.Node) bool {
	return n != nil && n.ShortOfSpace(c.Settings.Effective().FreeMin)
}

// whyNotLead returns what overrides a pin of a range's leader on a live node, or "".
func whyNotLead(c *balancer.Cluster, r *balancer.Range, n *balancer.Node) string {
	rule := c.Settings.Rules.Of(r.Desc)
	preferred := func(id ids.NodeID) bool {
		o := nodeOf(c, id)
		return o != nil && o.MayLead() && rule.Prefers(o.Labels)
	}
	switch {
	case n.State != balancer.Up:
		return fmt.Sprintf("the drain scheduler moves leaders off %s, which is %v", n.Name, n.State)
	case n.Unfit != "":
		return fmt.Sprintf("the drain scheduler moves leaders off %s, which %s", n.Name, n.Unfit)
	case rule.HasLeaders() && !preferred(n.ID) && slices.ContainsFunc(votersOf(r.Desc), preferred):
		return fmt.Sprintf("the placement rule for %v prefers leaders on other nodes", rule)
	}
	return ""
}

// returnLeader returns the step that takes a pinned leadership back to its node, for example after a restart, or nil.
func returnLeader(c *balancer.Cluster, r *balancer.Range, to ids.NodeID) *balancer.Step {
	rep, ok := r.Desc.On(to)
	if !ok || rep.Learner || r.Leader == 0 || r.Leader == to || r.Busy != "" || !settled(r.Desc) ||
		c.Now-r.LeaderSince < returnAfter || !slices.Contains(r.CaughtUp, to) {
		return nil
	}
	return &balancer.Step{Kind: balancer.TransferLeader, Node: to, Reason: "an operator has pinned the leader"}
}

// PinnedLeaders returns the spans whose leaders an operator has pinned to this node.
func (c *Client) PinnedLeaders(ctx context.Context) (spans []ids.Span, err error) {
	r, err := c.query(ctx, &pontoonpb.BookQuery{Jobs: true})
	for _, m := range r.GetJobs() {
		if j := catalog.JobFromProto(m); j.Kind == catalog.JobPinLeader && j.To == c.cfg.Node && j.Until.After(time.Now()) {
			spans = append(spans, j.Span())
		}
	}
	return spans, err
}
