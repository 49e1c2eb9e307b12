package namespace

import (
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// Rule says how a method serves a user with a namespace.
type Rule uint8

const (
	// Denied is the rule of every method that is not listed.
	Denied Rule = iota
	// Translated methods have the keys in their requests, responses and errors translated.
	Translated
	// Unchanged methods access no keys themselves.
	Unchanged
	// Multiplexed is the rule of a stream of unary calls. It is not bound to a namespace, because each call is.
	Multiplexed
)

var rules = map[string]Rule{
	pb.KV_Range_FullMethodName:              Translated,
	pb.KV_RangeStream_FullMethodName:        Translated,
	pb.KV_Put_FullMethodName:                Translated,
	pb.KV_DeleteRange_FullMethodName:        Translated,
	pb.KV_Txn_FullMethodName:                Translated,
	pb.Watch_Watch_FullMethodName:           Translated,
	pb.Lease_LeaseGrant_FullMethodName:      Translated,
	pb.Lease_LeaseRevoke_FullMethodName:     Translated,
	pb.Lease_LeaseKeepAlive_FullMethodName:  Translated,
	pb.Lease_LeaseTimeToLive_FullMethodName: Translated,
	pb.Lease_LeaseLeases_FullMethodName:     Translated,
	pontoonpb.Admin_Keys_FullMethodName:     Translated,

	// These apply to the tenant instead of the cluster.
	pb.KV_Compact_FullMethodName:             Unchanged,
	pb.Maintenance_Defragment_FullMethodName: Unchanged,

	// Locks and elections call the methods above on behalf of their client.
	"/v3lockpb.Lock/Lock":             Unchanged,
	"/v3lockpb.Lock/Unlock":           Unchanged,
	"/v3electionpb.Election/Campaign": Unchanged,
	"/v3electionpb.Election/Proclaim": Unchanged,
	"/v3electionpb.Election/Leader":   Unchanged,
	"/v3electionpb.Election/Observe":  Unchanged,
	"/v3electionpb.Election/Resign":   Unchanged,

	pb.Cluster_MemberList_FullMethodName: Unchanged,
	pb.Maintenance_Status_FullMethodName: Unchanged,
	pb.Maintenance_Alarm_FullMethodName:  Unchanged,
	pb.Auth_Authenticate_FullMethodName:  Unchanged,
	pb.Auth_AuthStatus_FullMethodName:    Unchanged,
	pb.Auth_UserGet_FullMethodName:       Unchanged,
	pb.Auth_RoleGet_FullMethodName:       Unchanged, // roles use full keys, and users see only their own
	healthpb.Health_Check_FullMethodName: Unchanged,
	healthpb.Health_List_FullMethodName:  Unchanged,
	healthpb.Health_Watch_FullMethodName: Unchanged,

	pb.Maintenance_Snapshot_FullMethodName:    Unchanged, // exports the namespace of its caller
	pontoonpb.Admin_RevisionAt_FullMethodName: Unchanged, // reads at the revision are confined to the tenant's history

	callspb.Calls_Carry_FullMethodName: Multiplexed,
}

// RuleOf returns the rule of a method.
func RuleOf(fullMethod string) Rule { return rules[fullMethod] }
