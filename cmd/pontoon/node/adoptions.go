package node

import (
	"context"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/adopt/adoptions"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (f *frontend) openAdoptions() {
	n := f.n
	f.adoptions = gate.New(n.client.SettingsUnder(gate.ClosedSetting))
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
