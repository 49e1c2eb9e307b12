// Package overview says how a cluster is, in the words that operators read: what is wrong, what happens
// next, how full and how fast it is, and what may still fail. The command line, `pontoon top` and the
// console show what it returns, so each judgement is made here and nowhere else.
//
//	State ──► Problems ──┬─► Make: pontoonpb.OverviewResponse
//	                     └─► History: since when there are problems, and the events of the last days
//	State ──► Rows: ranges by key, load, size or problem
//
// The package does no I/O. Package placement makes the State from what it has in memory.
package overview

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// State is what a node knows of its cluster. The functions of this package do not modify it.
type State struct {
	// Cluster has the nodes, ranges and settings as placement plans with them. The nodes are as they are
	// now. The ranges may be as old as the last plan.
	Cluster *balancer.Cluster
	// Nodes has more about Cluster.Nodes, in the same order.
	Nodes []Node
	// Leader is the placement leader's node. If it is 0, the State has only what the responding node knows itself,
	// without the reports of other nodes.
	Leader ids.NodeID
	// Listening says that the placement leader is new and has not heard from all nodes, so it may not know all range
	// leaders yet.
	Listening bool
	// Leaderless records since when each range has had no known leader, on the clock of Cluster.Now.
	Leaderless map[ids.RangeID]time.Duration
	// Behind records since when each range has had a lagging replica.
	Behind map[ids.RangeID]time.Duration
	Doing  []Doing // steps that placement waits for
	// Begun has the step that added a new replica of a range.
	Begun    map[ids.RangeID]Doing
	Plan     *balancer.Plan // the latest; nil without a leader, or while it is Listening
	Work     balancer.Work  // what remained after Plan
	Done     Done           // the work completed under this placement leader, as of Plan
	Jobs     []*pontoonpb.JobRecord
	Settings map[string][]byte
	Events   []*pontoonpb.Event // the oldest first
	// FullQuotas has the IDs of the quotas that reject new keys or leases. Their names could reveal keys to a viewer.
	FullQuotas []string
	// Broken has the broken links of each node to the others.
	Broken map[ids.NodeID][]*pontoonpb.LinkReport
	// Floor is the revision of the last compaction. Retention is that of the flags, which Settings may override.
	Floor     ids.Revision
	Retention setting.RetentionPolicy
	// Unfinished says that an upgrade is not finished, see catalog.Unfinished.
	Unfinished bool

	// found caches the result of a pass over the ranges, or is nil. So a State is not safe for concurrent use.
	found *view
}

// Node has the details of a node that balancer.Node lacks.
type Node struct {
	Record *pontoonpb.NodeRecord
	// Silent is the time since the node's last report, or since the placement leader began to collect reports. Unlike
	// balancer.Node.Silent, it grows even if other nodes still hear from the node.
	Silent time.Duration
	Lag    string                // in what way it has just responded slowly; empty: it has not
	Report *pontoonpb.NodeReport // the last one; nil: none
	Slow   string                // in what way the node is slow; empty: it is not
	// Response is how long the node takes to respond, as most other nodes measure it. 0 means unknown.
	Response time.Duration
	// For a leaving node, Had is its number of replicas when placement first saw it leaving, and LeavingFor is the time
	// since then. 0 means unknown.
	Had        int
	LeavingFor time.Duration
}

// unstarted reports whether the node has never run.
func (n *Node) unstarted() bool { return n.Record.GetDiskId() == 0 && n.Report == nil }

// moved returns the fraction of a leaving node's replicas that have moved away, and an estimate of the time that the
// rest will take. 0 means unknown. Its replicas are part of the whole rebalancing, so they take no longer than that.
func (n *Node) moved(left int, whole *pontoonpb.Rebalancing) (part float64, rest time.Duration) {
	if n.Had <= left || n.LeavingFor <= 0 {
		return 0, 0
	}
	part = 1 - float64(left)/float64(n.Had)
	if unknown := whole.GetReplicasLeft() > 0 && whole.GetRemainingMs() == 0; unknown || whole.GetBlocked() {
		return part, 0
	}
	rest = time.Duration(float64(n.LeavingFor) * (1 - part) / part)
	if ms := whole.GetRemainingMs(); ms > 0 {
		rest = min(rest, time.Duration(ms)*time.Millisecond)
	}
	return part, rest
}

// Doing is a step under way.
type Doing struct {
	Step balancer.Step
	For  time.Duration
}

// name returns a node's name, or its id if it has none.
func (s *State) name(id ids.NodeID) string {
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; n.ID == id && n.Name != "" {
			return n.Name
		}
	}
	return fmt.Sprintf("%x", uint64(id))
}

// counts reports whether a node belongs to the cluster: it was started, and not removed.
func counts(n *balancer.Node) bool { return n.State != balancer.Gone && !n.Expected }

// targets returns how many voters a range should have, and how many the placement group.
func (s *State) targets() (ranges, placement int) { return s.Cluster.Voters() }
