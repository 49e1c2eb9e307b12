package node

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/recovery"
	"github.com/pontoon-kv/pontoon/internal/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func (f *front) openRecovery() (err error) {
	n := f.n
	f.recovery, err = recovery.New(recovery.Config{
		Self: n.id.Node, Data: n.data, Meta: n.placementEngine, Transport: n.net, Ranges: n.ranges,
		Placement: n.placement, PlacementGroups: n.placementGroups, Client: n.client,
		Leases: f.leases, Revoker: f.txns, Members: n.lastKnownMembers, Logger: n.log,
		AuthVersion: func() uint64 { return max(n.users.Heard(), n.users.Copy().Version()) },
	})
	return err
}

// Recovery is the service that rebuilds ranges without quorum, for callers in the same process.
func (n *Node) Recovery() pontoonpb.RecoveryServer { return n.front.recovery }

// Recovery implements router's optional interface for this service.
func (s placementAdmin) Recovery() pontoonpb.RecoveryServer { return s.n.Recovery() }

// lastKnownMembers returns the members without asking the placement group.
func (n *Node) lastKnownMembers() (out []recovery.Member) {
	for _, m := range n.peers.known() {
		out = append(out, recovery.Member{
			ID: m.ID, Name: m.Name, Removed: m.State == pontoonpb.NodeState_NODE_GONE, Unstarted: m.DiskID == 0,
		})
	}
	if len(out) == 0 { // this process has not reached the placement group
		for _, m := range n.id.Peers {
			out = append(out, recovery.Member{ID: m.ID, Name: m.Name, Unstarted: m.DiskID == 0})
		}
	}
	return out
}

// checkFenced rejects a node that a recovery has declared lost. The node then exits.
func (n *Node) checkFenced(peer ids.NodeID) error {
	if n.front == nil || !n.front.recovery.Fenced(peer) {
		return nil
	}
	return rejection.Errorf(rejection.Removed, "pontoon: node %v "+rejection.RemovedText+" by pontoon range recover", peer)
}
