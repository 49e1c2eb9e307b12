package node

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func newMembers(n *Node) *membership.Manager {
	return membership.New(membership.Config{
		Self: n.id.Node, Client: n.client, MaxLearners: n.cfg.MaxLearners, HeartbeatInterval: n.cfg.HeartbeatInterval,
		NewID:   func() ids.NodeID { return ids.NodeID(bootstrap.RandomID()) },
		Removed: n.removed.Load, Alive: n.net.Alive, Logger: n.log,
		PlacementNodes: n.peers.currentVoters, TransferTo: n.placement.TransferTo,
		Leader: func() ids.NodeID { return clusterView{n}.Raft().Leader },
	})
}

// PromoteMember makes a learner a voting member if it is in sync, and returns when the ranges have the voters
// that this implies. If the context ends earlier, the promotion continues, and a retry waits for the rest.
func (n *Node) PromoteMember(ctx context.Context, id ids.NodeID) error {
	return n.members.PromoteMember(ctx, id)
}

// RemoveMember removes a node and returns when the cluster no longer needs it. If the context ends earlier,
// the node continues to leave.
func (n *Node) RemoveMember(ctx context.Context, id ids.NodeID) error {
	return n.members.RemoveMember(ctx, id)
}

// UpdateMember gives a member other peer URLs. The other nodes use them from now on, and the member keeps
// them when it restarts.
func (n *Node) UpdateMember(ctx context.Context, id ids.NodeID, peerURLs []string) error {
	if err := n.members.UpdateMember(ctx, id, peerURLs); err != nil {
		return err
	}
	_, err := n.peers.Refresh(ctx)
	return err
}

// MoveLeader hands the leadership of the placement group, and with it the sequencer, from this node to
// another one. If leaders are gathered, the agents then hand over those of the ranges.
func (n *Node) MoveLeader(ctx context.Context, to ids.NodeID) error {
	return n.members.MoveLeader(ctx, to)
}

// Tolerance returns how many more nodes may fail, in the worst case, before a range loses its majority.
func (n *Node) Tolerance(ctx context.Context) (int, error) {
	p, err := n.client.Plan(ctx, &pontoonpb.PlanQuery{})
	return int(p.GetTolerance()), err
}

// learnerEvery is how often learning looks at the list of nodes.
const learnerEvery = 100 * time.Millisecond

// learning remembers whether this node is a learner, because every request asks that.
type learning struct {
	looked atomic.Int64 // in Unix nanoseconds
	is     atomic.Bool
}

// Learner reports whether this node is a learner, as far as it knows.
func (c clusterView) Learner() bool {
	n, l := c.n, &c.n.frontend.learning
	if now := time.Now().UnixNano(); time.Duration(now-l.looked.Load()).Abs() >= learnerEvery { // the clock may step back
		l.looked.Store(now)
		l.is.Store(slices.ContainsFunc(n.peers.known(), func(m placement.NodeInfo) bool {
			return m.ID == n.id.Node && ids.IsLearner(m.Labels)
		}))
	}
	return l.is.Load()
}
