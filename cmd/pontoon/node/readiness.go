package node

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/readiness"
	"github.com/pontoon-kv/pontoon/placement/agent"
	"github.com/pontoon-kv/pontoon/placement/agent/reconcile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// replicatedName is the key of a node-local value that exists once a new node has been ready. Its later starts are
// ordinary, because a cluster that has lost nodes needs it.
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
	cfg := readiness.Config{
		Self: n.id.Node, Start: start, Placement: n.client, Problems: &n.problems, Logger: n.log,
		Node: gatedNode{self: n.id.Node, hosts: replicaHosts(n), agent: n.agent, client: n.frontend.client},
	}
	if !r.gate.AwaitBaseline(ctx, cfg) {
		return
	}
	if start != readiness.NewMember {
		close(n.ready)
	}
	r.logAdvice(ctx)
	ready := r.gate.Await(ctx, cfg)
	if !ready || start == readiness.Ordinary {
		return
	}
	if err := n.data.SetNodeValue(replicatedName, []byte{1}); err != nil {
		n.fail(err)
		return
	}
	if start == readiness.NewMember {
		close(n.ready)
	}
}

func (r *registrar) kindOfStart() (readiness.Start, error) {
	n := r.n
	_, wasReady, err := n.data.GetNodeValue(replicatedName)
	switch {
	case err != nil:
		return 0, err
	case n.id.AddedAsVoter && !wasReady:
		return readiness.NewMember, nil
	case n.id.AwaitsRepairs && !wasReady:
		return readiness.Joined, nil
	}
	return readiness.Ordinary, nil
}

// gatedNode implements readiness.Node.
type gatedNode struct {
	self   ids.NodeID
	hosts  reconcile.Hosts
	agent  *agent.Agent
	client *router.Client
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
	if err := g.client.Call(ctx, peer, router.CallNode, &pontoonpb.NodeStatusRequest{Ranges: ranges}, &resp); err != nil {
		return nil, err
	}
	return resp.Replicas, nil
}

func (g gatedNode) HandOver() { g.agent.HandOver() }
