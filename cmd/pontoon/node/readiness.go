package node

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/readiness"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/reconcile"
	"github.com/pontoon-kv/pontoon/placement/agent"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// replicatedName is the key of a node-local value that says that a new member has been ready once. Its later starts
// serve clients immediately, because a cluster that has lost nodes needs it.
const replicatedName = "replicated"

// admitClients lets a registered node serve clients, and waits at its readiness gate. A new member serves only
// afterwards, because etcd's tools take a successful read as proof that it has its data and its vote.
func (r *registrar) admitClients(ctx context.Context) {
	n := r.n
	start, err := r.kindOfStart()
	if err != nil {
		n.fail(err)
		return
	}
	if start != readiness.NewMember {
		close(n.ready)
	}
	r.logAdvice(ctx)
	ready := r.gate.Await(ctx, readiness.Config{
		Self: n.id.Node, Start: start, Placement: n.client, Problems: &n.problems, Logger: n.log,
		Node: gatedNode{self: n.id.Node, hosts: replicaHosts(n), agent: n.agent, client: n.frontend.client},
	})
	if !ready || start != readiness.NewMember {
		return
	}
	if err := n.data.SetNodeValue(replicatedName, []byte{1}); err != nil {
		n.fail(err)
		return
	}
	close(n.ready)
}

func (r *registrar) kindOfStart() (readiness.Start, error) {
	n := r.n
	_, served, err := n.data.GetNodeValue(replicatedName)
	switch {
	case n.id.AddedAsVoter && !served:
		return readiness.NewMember, err
	case n.id.Joined && !r.restarted:
		return readiness.Joined, err
	}
	return readiness.Ordinary, err
}

// gatedNode implements readiness.Node.
type gatedNode struct {
	self   ids.NodeID
	hosts  reconcile.Hosts
	agent  *agent.Agent
	client *rangeclient.Client
}

func (g gatedNode) Replicas() []reconcile.Replica { return g.hosts.All() }
func (g gatedNode) Alive(peer ids.NodeID) bool    { return g.client.Alive(peer) }

func (g gatedNode) DiskFull() bool {
	return slices.ContainsFunc(g.agent.Alarms(), func(a *pb.AlarmMember) bool {
		return a.Alarm == pb.AlarmType_NOSPACE && a.MemberID == uint64(g.self)
	})
}

func (g gatedNode) PeerReplicas(ctx context.Context, peer ids.NodeID, ranges []uint64) ([]*pontoonpb.ReplicaStatus, error) {
	var resp pontoonpb.NodeStatusResponse
	if err := g.client.Call(ctx, peer, rangeclient.CallNode, &pontoonpb.NodeStatusRequest{Ranges: ranges}, &resp); err != nil {
		return nil, err
	}
	return resp.Replicas, nil
}
