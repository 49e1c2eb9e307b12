package control

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A pin protects the result of an operator's command from rebalancing until it expires. It is a job in the catalog,
// so it outlasts the placement leader, and operators can list and cancel it. Whatever protects data overrides a pin:
// repair, drain, decommission, a lack of disk space, the spread across failure domains and placement rules.

// returnAfter is how long a pinned leadership may stay on another node. The pinned node may have given it up for a
// reason that placement does not know yet.
const returnAfter = 10 * time.Second

// rangesIn returns the ranges of a snapshot that overlap a span, and the range that starts at its end or nil.
func rangesIn(c *balancer.Cluster, span ids.Span) (ranges []*balancer.Range, next *balancer.Range) {
	all := c.Ranges
	i := sort.Search(len(all), func(i int) bool { return bytes.Compare(all[i].Desc.Span.End, span.Start) > 0 })
	for ; i < len(all) && bytes.Compare(all[i].Desc.Span.Start, span.End) < 0; i++ {
		ranges = append(ranges, &all[i])
	}
	if i < len(all) && bytes.Equal(all[i].Desc.Span.Start, span.End) {
		next = &all[i]
	}
	return ranges, next
}

// PinHolds reports whether a job is a pin that has not expired. One that was created in the future would last for as
// long as its clock was ahead, so it counts as expired.
func PinHolds(j catalog.Job, now time.Time) bool {
	return j.Until.After(now) && !walltime.Ahead(j.Created, now)
}

// pinsPlacement reports whether a job keeps replicas or a leader where an operator has put them.
func pinsPlacement(j catalog.Job) bool {
	return j.Kind == catalog.JobPin || j.Kind == catalog.JobPinLeader
}

// mergedAway reports whether the range at the start of a pin was merged into its left neighbor. Only an operator does
// that to a pinned range, and the merged range is where the neighbor was.
func mergedAway(c *balancer.Cluster, pin catalog.Job) bool {
	ranges, _ := rangesIn(c, pin.Span())
	return len(ranges) > 0 && string(ranges[0].Desc.Span.Start) < pin.Start
}

// pinsEndedBy returns a sentence for each pin that the merge of a range into its left neighbor ends.
func pinsEndedBy(right *ids.Descriptor, jobs []catalog.Job, now time.Time) (lines []string) {
	for _, j := range jobs {
		if pinsPlacement(j) && PinHolds(j, now) && j.Start == string(right.Span.Start) {
			lines = append(lines, fmt.Sprintf("The merge ends pin %d, which keeps range %d where an operator has put it.", j.ID, right.ID))
		}
	}
	return lines
}

// applyPins marks the pinned ranges of a snapshot, and returns the nodes on which leaders are pinned. Jobs are
// sorted by age, so the newest of two overlapping pins wins.
func applyPins(c *balancer.Cluster, jobs []catalog.Job, now time.Time) map[*balancer.Range]ids.NodeID {
	leaders := map[*balancer.Range]ids.NodeID{}
	short := func(r ids.ReplicaDesc) bool { return shortOfSpace(c, nodeOf(c, r.Node)) }
	for _, j := range jobs {
		if !PinHolds(j, now) {
			continue
		}
		ranges, next := rangesIn(c, j.Span())
		if next != nil {
			next.Kept = true
		}
		for _, r := range ranges {
			r.Kept = r.Kept || string(r.Desc.Span.Start) >= j.Start
			r.Pinned = r.Pinned || j.Kind != catalog.JobKeepSplit && !slices.ContainsFunc(r.Desc.Replicas, short)
			if j.Kind == catalog.JobPinLeader {
				leaders[r] = j.To
			}
			r.Scattered = r.Scattered || j.Kind == catalog.JobKeepSplit
		}
	}
	for r, node := range leaders {
		if n := nodeOf(c, node); n == nil || !n.Live || whyNotLead(c, r, n) != "" {
			delete(leaders, r)
		} else if r.Leader == node {
			r.LeaderSince = c.Now // the planner does not rebalance new leaders
		}
	}
	return leaders
}

// explainPins returns a line for each pin that covers a range.
func (s *Service) explainPins(c *balancer.Cluster, id ids.RangeID) (lines []string) {
	jobs := s.replica.Catalog().Jobs()
	for _, j := range jobs {
		if !PinHolds(j, s.cfg.Wall.Now()) {
			continue
		}
		if ranges, _ := rangesIn(c, j.Span()); !slices.ContainsFunc(ranges, func(r *balancer.Range) bool { return r.Desc.ID == id }) {
			continue
		}
		keeps := "its replicas in place"
		if n := nodeOf(c, j.To); j.Kind == catalog.JobPinLeader && n != nil {
			keeps += " and its leader on " + n.Name
		} else if j.Kind == catalog.JobKeepSplit {
			keeps = "it from being merged"
		}
		lines = append(lines, fmt.Sprintf("pin %d keeps %s until %s; pontoon job cancel %[1]d releases it",
			j.ID, keeps, j.Until.UTC().Format(time.RFC3339)))
	}
	return lines
}

func shortOfSpace(c *balancer.Cluster, n *balancer.Node) bool {
	return n != nil && n.ShortOfSpace(c.Settings.Effective().FreeMin)
}

// whyNotLead returns why a live node must not lead a range even if the leader is pinned to it, or "".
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
