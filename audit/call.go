package audit

import (
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Level says which calls are recorded. Each level has those of the levels before it.
type Level string

// The levels. Changes has the users, roles, members, settings, compactions and snapshots, the changes that
// operators make with pontoon's own commands, and all calls that were refused. Writes has every put, delete
// and transaction as well, and the leases.
const (
	Off     Level = "off"
	Changes Level = "changes"
	Writes  Level = "writes"
)

// Levels lists the levels.
var Levels = []Level{Off, Changes, Writes}

// Call is a call that has ended.
type Call struct {
	Time   time.Time // when it ended
	Method string    // gRPC's full name, such as /etcdserverpb.KV/Put; or LeaseExpired
	// Request and Response are the messages. Of a stream, Request is the first message of the client, and
	// Response the last one of the server. Record does not keep them.
	Request, Response any
	Err               error

	User string // empty: the client has not said which one it is
	// Privileged is set if the client has the root or the operator role, or needs no role.
	Privileged bool
	// Operator is set if it is privileged only by the operator role.
	Operator bool
	// Charged is what Admit has returned. Record refunds it unless the call enters the operators' series.
	Charged int
	// Certificate and Serial are the name and the serial number of the client's certificate.
	Certificate, Serial string
	// Address is the client's. If the call came through the JSON gateway, it is that of the HTTP client.
	Address string
}

// ClusterUser is the user of what the cluster does by itself.
const ClusterUser = "pontoon:cluster"

// LeaseExpired is the method of a Call without a client: a lease was revoked because its time was over. Its
// messages are those of LeaseRevoke.
const LeaseExpired = "LeaseExpired"

// NodeStart is the method of the first record of each process. It shows whether a restart has changed what is recorded.
const NodeStart = "Node/NodeStart"

// RecordStart records the start of the node, with the log's configuration.
func (l *Log) RecordStart() {
	l.Record(Call{Time: time.Now(), Method: NodeStart, Request: &l.cfg, User: ClusterUser, Privileged: true})
}

// The methods of events on the peer port. MemberJoin is the request of a new node to join the cluster; its
// messages are those of Door/Introduce. MemberConnect is a connection that was rejected in the TLS handshake;
// its Request is the error.
const (
	MemberJoin    = "Peer/MemberJoin"
	MemberConnect = "Peer/MemberConnect"
)

// levels has, by their short names, the methods that are not recorded at the level Changes: those that only
// read (Off), and those that change keys or leases. A method that is not listed here counts as an
// operator's change, so that a new one is not forgotten.
var levels = map[string]Level{
	"KV/Range":       Off,
	"KV/RangeStream": Off,
	"KV/Put":         Writes,
	"KV/DeleteRange": Writes,
	"KV/Txn":         Writes,
	"Watch/Watch":    Off,

	"Lease/LeaseGrant":      Writes,
	"Lease/LeaseRevoke":     Writes,
	"Lease/LeaseKeepAlive":  Off,
	"Lease/LeaseTimeToLive": Off,
	"Lease/LeaseLeases":     Off,
	LeaseExpired:            Writes,

	"LeaseOwners/GrantOwned":  Writes,
	"LeaseOwners/RevokeOwned": Writes,
	"LeaseOwners/ListOwned":   Off,

	"Lock/Lock":         Writes,
	"Lock/Unlock":       Writes,
	"Election/Campaign": Writes,
	"Election/Proclaim": Writes,
	"Election/Resign":   Writes,
	"Election/Leader":   Off,
	"Election/Observe":  Off,

	"Cluster/MemberList": Off,
	"Maintenance/Status": Off,
	"Maintenance/Hash":   Off,
	"Maintenance/HashKV": Off,

	"Auth/AuthStatus":   Off,
	"Auth/Authenticate": Off, // clients send it before each stream
	"Auth/UserGet":      Off,
	"Auth/UserList":     Off,
	"Auth/RoleGet":      Off,
	"Auth/RoleList":     Off,

	"Admin/RangeList":    Off,
	"Admin/RangeShow":    Off,
	"Admin/Memory":       Off,
	"Admin/Plan":         Off,
	"Admin/Settings":     Off,
	"Admin/BackupStatus": Off,
	"Admin/Overview":     Off,
	"Admin/Ranges":       Off,
	"Admin/Keys":         Off,
	"Admin/RevisionAt":   Off,
	"Admin/Heat":         Off,
	"Admin/Slow":         Off,
	"Admin/Watchers":     Off,
	"Admin/Transactions": Off,
	"Usage/UserUsage":    Off,

	"Recovery/RecoveryPlan": Off,

	"Namespaces/NamespaceList": Off,
	"Tenants/TenantList":       Off,
	"Tenants/TenantIdentify":   Off,

	"Calls/Carry": Off, // the calls that it carries are recorded

	"Health/Check": Off,
	"Health/List":  Off,
	"Health/Watch": Off,
}

// LevelOf returns the least level at which a method's calls are recorded. Off means that only those are
// that were refused.
func LevelOf(method string) Level {
	if l, ok := levels[shortName(method)]; ok {
		return l
	}
	return Changes
}

// inspections are the methods that change nothing, but are recorded like changes because of what they reveal.
var inspections = map[string]bool{"Admin/Audit": true, "Admin/NodeDebug": true}

// OnlyReads reports whether a call changes nothing.
func OnlyReads(method string, req any) bool {
	return LevelOf(method) == Off || inspections[shortName(method)] || onlyReads(req)
}

// isAdministrativeMethod reports whether a method's records can be administrative. Programs repeat compactions
// and inspections as part of their normal work, and a check makes a call for each range, so these would evict the rest.
func isAdministrativeMethod(method string) bool {
	name := shortName(method)
	isRoutine := name == "KV/Compact" || name == "Admin/RangeCheck" || inspections[name]
	return LevelOf(name) == Changes && !isRoutine
}

// isAdministrative reports whether a call belongs to an administrative series. An unknown outcome counts: otherwise a
// client could keep a change out of that series by disconnecting early.
func isAdministrative(c *Call, outcome string) bool {
	mayHaveEffect := outcome == "" || outcome == Unknown
	return c.Privileged && mayHaveEffect && isAdministrativeMethod(c.Method)
}

// onlyReads reports whether a request changes nothing, although others of its method do.
func onlyReads(req any) bool {
	switch r := req.(type) {
	case *pb.AlarmRequest:
		return r.Action == pb.AlarmRequest_GET
	case *pb.DowngradeRequest:
		return r.Action == pb.DowngradeRequest_VALIDATE
	case *pontoonpb.NodeLogRequest:
		return r.Level == ""
	case previewRequest: // pontoon's commands ask for what would change
		return r.GetPreview()
	}
	return false
}

// The outcomes of a call. A line without one is about a call that succeeded.
const (
	Refused = "refused" // the client was not allowed to do this
	Failed  = "failed"  // and has changed nothing
	// Unknown is the outcome if the call may have had its effect: the client has gone, or time was up.
	Unknown = "unknown"
)

// refusals are the texts with which a client is refused, whatever the code. etcd's locks and elections pass
// them on with the code Unknown.
var refusals = map[string]bool{
	status.Convert(rpctypes.ErrGRPCUserEmpty).Message():        true,
	status.Convert(rpctypes.ErrGRPCAuthFailed).Message():       true,
	status.Convert(rpctypes.ErrGRPCPermissionDenied).Message(): true,
	status.Convert(rpctypes.ErrGRPCInvalidAuthToken).Message(): true,
	status.Convert(rpctypes.ErrGRPCAuthOldRevision).Message():  true,
	status.Convert(ErrTooManyChanges).Message():                true,
}

// IsRefusal reports whether an error says that the client was not allowed to make its call.
func IsRefusal(err error) bool {
	_, outcome := outcomeOf(err)
	return outcome == Refused
}

// outcomeOf returns how a call has ended.
func outcomeOf(err error) (code codes.Code, outcome string) {
	if err == nil {
		return codes.OK, ""
	}
	s, ok := status.FromError(err)
	if !ok {
		s = status.FromContextError(err) // so does gRPC
	}
	switch code = s.Code(); code {
	case codes.PermissionDenied, codes.Unauthenticated:
		return code, Refused
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition,
		codes.OutOfRange, codes.Unimplemented, codes.ResourceExhausted:
		outcome = Failed
	default:
		outcome = Unknown
	}
	if refusals[s.Message()] {
		outcome = Refused
	}
	return code, outcome
}

// shortName returns a method's name without the package of its service: KV/Put.
func shortName(method string) string {
	return method[strings.LastIndexByte(method, '.')+1:]
}

// previewRequest is an admin request that can be a dry run.
type previewRequest interface{ GetPreview() bool }

var (
	_ previewRequest = (*pontoonpb.RangeSplitRequest)(nil)
	_ previewRequest = (*pontoonpb.RangeMergeRequest)(nil)
	_ previewRequest = (*pontoonpb.RangeTransferRequest)(nil)
	_ previewRequest = (*pontoonpb.RangeMoveRequest)(nil)
)
