package node

import (
	"context"
	"strings"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/adopt/adoptions"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// savedAdoptions is a node-local value with the gate's last settings.
const savedAdoptions = "adoptions"

func (f *frontend) openAdoptions() error {
	n := f.n
	saved, _, err := n.data.GetNodeValue(savedAdoptions)
	if err != nil {
		return err
	}
	f.adoptions = gate.New(gate.Deps{
		Fetch: n.client.SettingsUnder(gate.ClosedSetting), ReachesQuorum: n.reachesQuorum, Changed: f.hub.PermissionsChanged,
		Save: n.saveAdoptions, Saved: saved,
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
	return nil
}

func (n *Node) saveAdoptions(value []byte) {
	if err := n.data.SetNodeValue(savedAdoptions, value); err != nil {
		n.log.Warn("failed to save the prefixes that are being adopted", zap.Error(err))
	}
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
	return f.fences.Confirm(ctx, nodes)
}

// reachesQuorum reports whether this node and those that it hears from are a majority of the placement voters.
func (n *Node) reachesQuorum() bool {
	voters, reached := n.peers.voters(), 0
	for _, id := range voters {
		if n.reaches(id) {
			reached++
		}
	}
	return reached > len(voters)/2
}

// awaitWatchPermissions precedes the sending of events. A node that reconnects may get those of a copy before it learns
// that their prefix is closed.
func (f *frontend) awaitWatchPermissions(ctx context.Context, upTo ids.Revision) error {
	f.adoptions.CatchUp(ctx)
	return f.n.users.AwaitRevocations(ctx, upTo)
}
