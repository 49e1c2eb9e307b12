package node

import (
	"context"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/adopt/adoptions"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (f *frontend) openAdoptions() {
	n := f.n
	f.adoptions = gate.New(gate.Deps{
		Fetch: n.client.SettingsUnder(gate.ClosedSetting), Connected: n.connectedNodes, Changed: f.hub.PermissionsChanged,
	})
	f.fences = adoptions.NewFences(n.id.Node, n.net, f.adoptions, func(ctx context.Context) error {
		if _, err := n.peers.Refresh(ctx); err != nil {
			return err
		}
		return n.peers.Fence(ctx, nil)
	})
	f.standbys = &adoptions.Monitor{
		Leads: func() bool { return n.Sequencer() == n.id.Node }, Adopting: f.adoptions.Adopting,
		Range: func(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
			return n.KV().Range(auth.AsNode(ctx), r)
		},
		Now: n.wall.Now, Board: &n.problems,
	}
	n.cfg.Registerer.MustRegister(f.standbys)
}

// confirmFence waits until all nodes enforce a stored setting, if that is a gate.Fence.
func (f *frontend) confirmFence(ctx context.Context, name string, value []byte) error {
	if !strings.HasPrefix(name, gate.FenceSetting) || len(value) == 0 {
		return nil
	}
	nodes, err := f.n.client.CurrentNodes(ctx)
	if err != nil {
		return err
	}
	return f.fences.Confirm(ctx, nodes, f.n.agent.InForce(catalog.FeatureMemberList))
}

// connectedNodes counts this node and the members that it hears from.
func (n *Node) connectedNodes() int {
	count := 1
	for _, m := range n.peers.known() {
		if m.ID != n.id.Node && m.State != pontoonpb.NodeState_NODE_GONE && n.net.Alive(m.ID) {
			count++
		}
	}
	return count
}

// awaitWatchPermissions precedes the sending of events. A node that reconnects may get those of a copy before it learns
// that their prefix is closed.
func (f *frontend) awaitWatchPermissions(ctx context.Context, upTo ids.Revision) error {
	f.adoptions.CatchUp(ctx)
	return f.n.users.AwaitRevocations(ctx, upTo)
}
