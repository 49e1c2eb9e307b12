package node

import (
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
)

// forwardHandler serves the transactions and revocations that this node coordinates for others.
func (f *front) forwardHandler() transport.Handler {
	with := rangeclient.Coordinators{Txn: f.txns.ExecuteForwarded, Revoke: f.leases.RevokeForwarded}
	return f.tracer.Serve(f.client.HandleForward(with))
}

// The agent is created after the coordinators, but before any request calls these.

func (n *Node) batchesTxns() bool  { return n.agent.InForce(catalog.FeatureTxnBatches) }
func (n *Node) revokesEarly() bool { return n.agent.InForce(catalog.FeatureEarlyRevoke) }
