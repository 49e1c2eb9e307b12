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
	// Leader is the node that leads placement, or 0. Then this is only what the answering node knows
	// itself: it has no reports of other nodes.
	Leader ids.NodeID
	// Listening says that the leader is new. Before it has heard from all nodes, it does not know what leads
	// where.
	Listening bool
	// Leaderless has since when placement has known no leader of a range, on the clock of Cluster.Now.
	Leaderless map[ids.RangeID]time.Duration
	// Behind has since when a replica of a range has been behind.
	Behind map[ids.RangeID]time.Duration
	Doing  []Doing // steps that placement waits for
	// Begun has the step that added a new replica of a range.
	Begun    map[ids.RangeID]Doing
	Plan     *balancer.Plan // the last one; nil: none was made
	Work     balancer.Work  // what remained after Plan
	Done     Done           // under this placement leader, as of Plan
	Jobs     []*pontoonpb.JobRecord
	Settings map[string][]byte
	Events   []*pontoonpb.Event // the oldest first
	// Broken has the broken links of each node to the others.
	Broken map[ids.NodeID][]*pontoonpb.LinkReport
	// Unfinished says that an upgrade is not finished, see catalog.Unfinished.
	Unfinished bool

	// found is what a pass over the ranges has found out; nil: there was none yet. A state is not for
	// concurrent use.
	found *view
}

// Node is what a State has of a node beside balancer.Node.
type Node struct {
	Record *pontoonpb.NodeRecord
	// Silent is the time since the node's last report, or since its leader began to listen. Unlike
	// balancer.Node.Silent it counts although other nodes may hear the node.
	Silent time.Duration
	Report *pontoonpb.NodeReport // the last one; nil: none
	Slow   string                // in what way the node is slow; empty: it is not
	// A leaving node had Had replicas when placement first saw that, LeavingFor ago. 0: unknown.
	Had        int
	LeavingFor time.Duration
}

// unstarted reports whether the node has never run.
func (n *Node) unstarted() bool { return n.Record.GetDiskId() == 0 && n.Report == nil }

// moved returns the part of its replicas that a leaving node has handed over, and about the time until
// all have left it. 0: unknown.
func (n *Node) moved(left int, blocked bool) (part float64, rest time.Duration) {
	if n.Had <= left || n.LeavingFor <= 0 {
		return 0, 0
	}
	part = 1 - float64(left)/float64(n.Had)
	if blocked {
		return part, 0
	}
	return part, time.Duration(float64(n.LeavingFor) * (1 - part) / part)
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
