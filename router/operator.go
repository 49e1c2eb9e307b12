package router

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router/guard"
)

// adminServer is the service for operators. Its SnapshotSave is in snapshot.go, beside etcd's Snapshot.
type adminServer struct {
	*service
	rt *Router
}

func (rt *Router) newAdmin(deps Deps) *service {
	return newService(adminDeps{
		Node: rt.self, Timeout: rt.timeout, Tasks: rt.served, Logger: rt.log, Client: rt.client,
		Directory: rt.dir, Replicas: rt.ranges, Cluster: rt.cluster, Guard: rt.guard,
		Placement: rt.placement, Watch: deps.Watch, Audit: rt.audit, Memory: rt.memory,
		Heat: deps.Heat, Locks: deps.Locks, Process: deps.Process, SpanBytes: rt.sizes.span,
		Header: rt.header, ClusterError: rt.clusterError, FullNodes: rt.fullNodes, PieceBytes: rt.firstBytes,
		Clients: func() []*pontoonpb.MemoryClient {
			if u := rt.unsent.Load(); u != nil {
				return u.clients()
			}
			return nil
		},
		Admit: func(ctx context.Context, bytes int64) (func(), error) {
			a, err := rt.admit(ctx, budget.Reads, 0, bytes)
			return a.done, err
		},
	})
}

// HandleNode serves transport.MethodNode: the status of this node's replicas.
func (rt *Router) HandleNode(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	rt.admin.HandleNode(from, payload, reply)
}

// CheckRange runs the same check as an operator's command, for background checks.
func (rt *Router) CheckRange(ctx context.Context, id ids.RangeID, slowly bool) (*pontoonpb.RangeCheckResponse, error) {
	return rt.admin.RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: uint64(id), Slowly: slowly})
}

// Caller returns the address and the user of the client whose call ctx belongs to. Both are empty for
// requests of the node itself.
func (rt *Router) Caller(ctx context.Context) (address, user string) {
	return guard.Address(ctx), rt.guard.User(ctx)
}
