package node

import (
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/reconcile"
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

// failedReplicas returns the replicas that placement should replace. A disk error stops replicas too, but the node
// then exits, and they may be intact when it restarts.
func failedReplicas(n *Node) []*pontoonpb.FailedReplica {
	failed := n.reconciler.Failed()
	if n.data.Err() != nil || n.placementEngine.Err() != nil {
		return nil
	}
	// Placement removes these like stopped replicas, and only while the other voters are a quorum.
	cramped := n.groups.Cramped()
	for _, id := range slices.Sorted(maps.Keys(cramped)) {
		if g := n.groups.Group(id); g == nil || !g.Status().Stopped {
			failed = append(failed, &pontoonpb.FailedReplica{RangeId: uint64(id), Replica: uint64(cramped[id]), Stopped: true})
		}
	}
	return failed
}
