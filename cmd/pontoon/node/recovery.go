package node

import (
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func (f *frontend) openRecovery() (err error) {
	n := f.n
	f.recovery, err = recovery.New(recovery.Config{
		Self: n.id.Node, Data: n.data, Meta: n.placementEngine, Transport: n.net, Ranges: n.ranges,
		Placement: n.placement, PlacementGroups: n.placementGroups, Client: n.client, Wall: n.wall,
		Leases: f.leases, Revoker: f.txns, Members: n.lastKnownMembers, Sighted: n.claims.Sighted, Logger: n.log,
		Obstacle: n.registrar.recoveryObstacle, RefusedBy: n.guard.RefusedBy, Diverged: n.divergedPeers, Fence: n.peers.Fence,
		Claims: claimRecorder(n).Claims, Coordinated: f.txns.Coordinated,
		AuthVersion: func() uint64 { return max(n.users.Heard(), n.users.Copy().Version()) },
	})
	return err
}

func (n *Node) divergedPeers() (out []ids.NodeID) {
	for peer, conflict := range n.guard.Conflicts() {
		if conflict == identity.PeerBehind || conflict == identity.Forked || conflict == identity.SelfBehind {
			out = append(out, peer)
		}
	}
	return out
}

// Recovery is the service that rebuilds ranges without quorum, for callers in the same process.
func (n *Node) Recovery() pontoonpb.RecoveryServer { return n.frontend.recovery }

// Recovery implements api.PlacementAdmin.
func (s placementAdmin) Recovery() pontoonpb.RecoveryServer { return s.n.Recovery() }

// lastKnownMembers returns the members without asking the placement group.
func (n *Node) lastKnownMembers() (out []recovery.Member) {
	for _, m := range n.peers.known() {
		out = append(out, recovery.Member{
			ID: m.ID, Name: m.Name, Removed: m.State == pontoonpb.NodeState_NODE_GONE, Unstarted: m.DiskID == 0,
		})
	}
	return out
}
