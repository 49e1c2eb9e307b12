package node

import (
	"context"
	"maps"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/membership"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// In etcd, a member that serves has all data and a vote, and operators act on that: once the third member is
// healthy, they stop the first. So a new member admits clients, and a promotion returns, only when every
// range has the voters that the membership implies.

// replicatedName is the key of a node-local value that says that a new member has finished waiting.
const replicatedName = "replicated"

// admitClients makes a registered node ready, a new member only once it holds its replicas.
func (n *Node) admitClients(ctx context.Context) {
	if err := n.awaitFirstReplicas(ctx); err != nil {
		if ctx.Err() == nil {
			n.fail(err)
		}
		return
	}
	close(n.ready)
	n.logAdvice(ctx)
}

// awaitFirstReplicas waits until a new voting member has its votes. The wait resumes after a restart. Once it
// is over, later starts do not wait, because that would take a node from a cluster that is short of nodes.
func (n *Node) awaitFirstReplicas(ctx context.Context) error {
	if !n.id.AddedAsVoter {
		return nil
	}
	if _, done, err := n.data.GetNodeValue(replicatedName); done || err != nil {
		return err
	}
	logged := time.Now()
	_, ok := n.members.AwaitPending(ctx, n.id.Node, func(p *pontoonpb.PlanReply) bool {
		if p.GetPending() > 0 && time.Since(logged) >= foundLogEvery {
			logged = time.Now()
			n.log.Warn("this new member will serve clients once it has received its replicas",
				zap.Uint32("pending-ranges", p.GetPending()), zap.String("reason", p.GetPendingReason()))
		}
		// A leader that has not applied the registration yet does not count this member.
		return p.GetPending() == 0 && membership.StandingOf(p, n.id.Node).GetNode().GetDiskId() != 0
	})
	if !ok {
		return ctx.Err()
	}
	return n.data.SetNodeValue(replicatedName, []byte{1})
}

// addedAsVoter reports whether an introduction is that of a declared voting member.
func addedAsVoter(m *pontoonpb.Introduction) bool {
	for _, r := range m.GetNodes() {
		if r.GetId() == m.GetNode() {
			return !ids.IsLearner(r.GetLabels()) && r.GetLabels()[ids.JoinedLabel] == ""
		}
	}
	return false
}

// keepJoined returns the labels with which a node registers: its own, and ids.JoinedLabel if its record has
// it. The node carries the label over, not the catalog, whose replicas must agree across releases.
func keepJoined(own, recorded map[string]string) map[string]string {
	if own == nil || recorded[ids.JoinedLabel] == "" {
		return own // without labels, a registration keeps the recorded ones
	}
	labels := maps.Clone(own)
	labels[ids.JoinedLabel] = recorded[ids.JoinedLabel]
	return labels
}

// logAdvice warns if the cluster tolerates fewer failures than an etcd cluster of its size. Nodes that have
// not started yet count, because the first nodes of a new cluster start before the others.
func (n *Node) logAdvice(ctx context.Context) {
	nodes, err := n.client.Nodes(ctx)
	if err != nil {
		return // the node is stopping; cluster status has the same advice
	}
	all, err := n.client.Settings(ctx)
	if err != nil {
		return
	}
	var c balancer.Cluster
	c.Settings, _ = placement.SettingsOf(n.cfg.balance(), all[placement.BalanceSetting], nil)
	c.Settings.FollowMembers = string(all[placement.ReplicationSetting]) == placement.FollowMembers
	for _, m := range nodes {
		c.Nodes = append(c.Nodes, balancer.Node{Labels: m.Labels, State: balancer.NodeState(m.State)})
	}
	for _, a := range overview.Advice(&c) {
		n.log.Warn("the replication factor is lower than etcd's", zap.String("detail", a.GetText()),
			zap.String("remedy", a.GetRemedy()))
	}
}
