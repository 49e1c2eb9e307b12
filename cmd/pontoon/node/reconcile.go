package node

import (
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/agent/reconcile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// newReconciler connects the reconciler to the node's replicas. The frontend is created later.
func newReconciler(n *Node) *reconcile.Reconciler {
	return reconcile.New(reconcile.Config{
		Replicas:   replicaHosts(n),
		Directory:  n.client,
		Learn:      func(ds ...*ids.Descriptor) { n.frontend.client.Learn(ds...) },
		Recovering: func() bool { return n.frontend.recovery.Unfinished() },
		Logger:     n.log,
	})
}

func replicaHosts(n *Node) reconcile.Hosts {
	return reconcile.Hosts{Ranges: n.ranges, Placement: n.placement, PlacementGroups: n.placementGroups}
}

// failedReplicas returns the replicas that count towards no quorum. A disk error stops replicas too, but the node
// then exits, and they may be intact when it restarts.
func failedReplicas(n *Node) []*pontoonpb.FailedReplica {
	failed := n.reconciler.Failed()
	if n.data.Err() != nil || n.placementEngine.Err() != nil {
		return nil
	}
	for _, host := range []*multiraft.Host{n.groups, n.placementGroups} {
		for _, r := range host.Refusals() {
			// A stopped replica is listed already. Its refusal never ends, and must not hide that it has to be replaced.
			if g := host.Group(r.Range); g != nil && g.Status().Stopped {
				continue
			}
			// Placement removes a replica whose refusal has lasted like a stopped one, and only while the other voters are a
			// quorum. A replica of the placement group only waits for space, because removing it would free almost none.
			remove := r.Lasting() && r.Range != ids.PlacementRange
			failed = append(failed, &pontoonpb.FailedReplica{
				RangeId: uint64(r.Range), Replica: uint64(r.Replica),
				Stopped: remove, SinceMs: r.For.Milliseconds(), LacksBytes: uint64(r.LacksBytes),
			})
		}
	}
	return failed
}
