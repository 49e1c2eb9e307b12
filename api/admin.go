package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/admin"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Interfaces that the service for operators needs of the node.
type (
	// Directory lists the ranges of the cluster.
	Directory interface{ admin.Directory }
	// Locks are the locks that transactions over several ranges hold in ranges led by this node.
	Locks interface{ admin.Locks }
	// Process gives access to the node's process for debugging: its log level and the parts of a debug bundle.
	Process interface{ admin.Process }
)

// adminServer is the service for operators. Its SnapshotSave is in snapshot.go, beside etcd's Snapshot.
type adminServer struct {
	*admin.Service
	svc *Services
}

func (svc *Services) newAdmin(deps Deps) *admin.Service {
	return admin.New(admin.Deps{
		Node: svc.self, Timeout: svc.timeout, Tasks: svc.served, Logger: svc.log, Client: svc.client,
		Directory: svc.dir, Replicas: svc.ranges, Cluster: svc.cluster, Guard: svc.guard,
		Placement: svc.placement, Tokens: deps.Tokens, Tenants: deps.Tenants, Watch: deps.Watch, Audit: svc.audit, Memory: svc.memory,
		Heat: deps.Heat, Wall: deps.Wall, Locks: deps.Locks, Process: deps.Process, Records: deps.Records,
		Header: svc.header, ClusterError: svc.clusterError, FullNodes: svc.fullNodes, RevisionAt: deps.Store.RevisionAt,
		PieceBytes: svc.cfg.FirstReadBytes, Usage: &svc.pace.users, Quotas: deps.Quotas, Splits: deps.Splits,
		Clients: func() []*pontoonpb.MemoryClient {
			if u := svc.unsent.Load(); u != nil {
				return u.Clients()
			}
			return nil
		},
		Admit: func(ctx context.Context, bytes int64) (func(), error) {
			grant, err := svc.admit(ctx, budget.Reads, bytes)
			return grant.Done, err
		},
	})
}

// HandleNode serves transport.MethodNode: the status of this node's replicas.
func (svc *Services) HandleNode(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	svc.admin.HandleNode(from, payload, reply)
}

// CheckRange runs the same check as an operator's command, for background checks.
func (svc *Services) CheckRange(ctx context.Context, id ids.RangeID, slowly bool) (*pontoonpb.RangeCheckResponse, error) {
	return svc.admin.RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: uint64(id), Slowly: slowly})
}

// KeepFrom asks all nodes from which revision on compacted history has to stay; see rangegroup.Deps.
func (svc *Services) KeepFrom(ctx context.Context) ids.Revision { return svc.admin.KeepFrom(ctx) }

// Rooms asks the live nodes how much they have written, and how much room they have left.
func (svc *Services) Rooms(ctx context.Context) map[ids.NodeID]*pontoonpb.NodeRoom {
	return svc.admin.Rooms(ctx)
}

// CollectCompacted makes all nodes remove the compacted history that no backup holds, without waiting for its readers.
// It gives up after a few seconds.
func (svc *Services) CollectCompacted(ctx context.Context) { svc.admin.CollectCompacted(ctx) }

// Caller returns the address and the user of the client whose call ctx belongs to. Both are empty for
// requests of the node itself.
func (svc *Services) Caller(ctx context.Context) (address, user string) {
	return guard.Address(ctx), svc.guard.User(ctx)
}

// CorruptSetting names the setting that holds the alarm of a range. Its value lists the nodes whose replicas differ
// from the majority, as hexadecimal numbers with commas. It is 0 if it is unknown which ones differ, and empty if there
// is no alarm.
func CorruptSetting(r ids.RangeID) string { return admin.CorruptSetting(r) }

// CorruptAlarms returns the alarms among the cluster's settings, in etcd's form.
func CorruptAlarms(settings map[string][]byte) []*pb.AlarmMember {
	return admin.CorruptAlarms(settings)
}
