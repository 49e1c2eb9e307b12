package guard

import (
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// level is what a method needs of its client while auth is on.
type level uint8

const (
	// open: the client is not looked at.
	open level = iota
	// nothing: a client without identity will do, but not one with a wrong token.
	nothing
	// identity: any identity will do.
	identity
	// request: it depends on the request, mostly on its keys. See needs.go.
	request
	// viewer: as operator, or auth.ViewerRole, which gets the response without keys. See viewer.go.
	viewer
	// operator: the root role, or auth.OperatorRole within the limits of operator.go.
	operator
	// root: the role of that name.
	root
)

// Rule says which clients may call a method.
type Rule struct {
	needs level
	// check is what etcd checks before it looks at the client; nil: nothing. The service checks it, too.
	check func(req any, limits eval.Limits) error
}

// rules has all methods that a node serves to clients, by their full names.
var rules = map[string]*Rule{
	pb.KV_Range_FullMethodName:       {request, check(eval.CheckRange)},
	pb.KV_RangeStream_FullMethodName: {request, check(eval.CheckRangeStream)},
	pb.KV_Put_FullMethodName:         {request, checkLimits(eval.CheckPut)},
	pb.KV_DeleteRange_FullMethodName: {request, checkLimits(eval.CheckDelete)},
	pb.KV_Txn_FullMethodName:         {request, checkLimits(eval.CheckTxn)},
	pb.KV_Compact_FullMethodName:     {request, nil},

	pb.Watch_Watch_FullMethodName: {open, nil}, // PermitWatch is asked for each watch

	pb.Lease_LeaseGrant_FullMethodName:      {identity, nil},
	pb.Lease_LeaseRevoke_FullMethodName:     {request, nil},
	pb.Lease_LeaseKeepAlive_FullMethodName:  {identity, nil}, // PermitKeepAlive is asked for each lease
	pb.Lease_LeaseTimeToLive_FullMethodName: {request, nil},
	pb.Lease_LeaseLeases_FullMethodName:     {request, nil},

	pb.Cluster_MemberList_FullMethodName:    {identity, nil},
	pb.Cluster_MemberAdd_FullMethodName:     {root, check(CheckMemberAdd)},
	pb.Cluster_MemberRemove_FullMethodName:  {root, nil},
	pb.Cluster_MemberUpdate_FullMethodName:  {root, nil},
	pb.Cluster_MemberPromote_FullMethodName: {root, nil},

	pb.Maintenance_Status_FullMethodName:     {identity, nil},
	pb.Maintenance_Alarm_FullMethodName:      {request, nil}, // an identity to list them, root for more
	pb.Maintenance_Defragment_FullMethodName: {request, nil},
	pb.Maintenance_Hash_FullMethodName:       {root, nil},
	pb.Maintenance_HashKV_FullMethodName:     {root, nil},
	pb.Maintenance_Snapshot_FullMethodName:   {request, nil},
	pb.Maintenance_MoveLeader_FullMethodName: {operator, nil},
	pb.Maintenance_Downgrade_FullMethodName:  {root, nil},

	pb.Auth_Authenticate_FullMethodName:         {open, nil},
	pb.Auth_AuthStatus_FullMethodName:           {nothing, nil},
	pb.Auth_AuthEnable_FullMethodName:           {root, nil},
	pb.Auth_AuthDisable_FullMethodName:          {root, nil},
	pb.Auth_UserAdd_FullMethodName:              {root, check(checkUserAdd)},
	pb.Auth_UserGet_FullMethodName:              {request, nil}, // clients may see themselves
	pb.Auth_UserList_FullMethodName:             {root, nil},
	pb.Auth_UserDelete_FullMethodName:           {root, nil},
	pb.Auth_UserChangePassword_FullMethodName:   {root, check(checkNewPassword)},
	pb.Auth_UserGrantRole_FullMethodName:        {root, nil},
	pb.Auth_UserRevokeRole_FullMethodName:       {root, nil},
	pb.Auth_RoleAdd_FullMethodName:              {root, nil},
	pb.Auth_RoleGet_FullMethodName:              {request, nil}, // clients may see the roles that they have
	pb.Auth_RoleList_FullMethodName:             {root, nil},
	pb.Auth_RoleDelete_FullMethodName:           {root, nil},
	pb.Auth_RoleGrantPermission_FullMethodName:  {root, nil},
	pb.Auth_RoleRevokePermission_FullMethodName: {root, nil},

	// The Lock and Election services call the other services on behalf of their client, and those check its
	// permissions.
	"/v3lockpb.Lock/Lock":             {open, nil},
	"/v3lockpb.Lock/Unlock":           {open, nil},
	"/v3electionpb.Election/Campaign": {open, nil},
	"/v3electionpb.Election/Proclaim": {open, nil},
	"/v3electionpb.Election/Leader":   {open, nil},
	"/v3electionpb.Election/Observe":  {open, nil},
	"/v3electionpb.Election/Resign":   {open, nil},

	// A method is for viewers only if it changes nothing, and is still of use without keys. It is for operators only
	// if it returns no value, grants no access, destroys no data and sends none anywhere.
	pontoonpb.Admin_RangeList_FullMethodName:     {viewer, nil},
	pontoonpb.Admin_RangeShow_FullMethodName:     {viewer, nil},
	pontoonpb.Admin_RangeSplit_FullMethodName:    {operator, nil},
	pontoonpb.Admin_RangeMerge_FullMethodName:    {operator, nil},
	pontoonpb.Admin_RangeTransfer_FullMethodName: {operator, nil},
	pontoonpb.Admin_RangeMove_FullMethodName:     {operator, nil},
	pontoonpb.Admin_RangeCheck_FullMethodName:    {operator, nil},
	pontoonpb.Admin_SnapshotSave_FullMethodName:  {root, nil},
	pontoonpb.Admin_Plan_FullMethodName:          {viewer, nil},
	pontoonpb.Admin_NodeState_FullMethodName:     {operator, nil},
	pontoonpb.Admin_JobEnd_FullMethodName:        {operator, nil},
	pontoonpb.Admin_Audit_FullMethodName:         {root, nil},
	pontoonpb.Admin_Memory_FullMethodName:        {viewer, nil},
	pontoonpb.Admin_Overview_FullMethodName:      {viewer, nil},
	pontoonpb.Admin_Ranges_FullMethodName:        {viewer, nil},
	pontoonpb.Admin_Keys_FullMethodName:          {request, nil},  // needs read permission for the keys that it lists
	pontoonpb.Admin_RevisionAt_FullMethodName:    {identity, nil}, // every response header has a revision anyway
	pontoonpb.Admin_Heat_FullMethodName:          {operator, nil},
	pontoonpb.Admin_Slow_FullMethodName:          {operator, nil},
	pontoonpb.Admin_Watchers_FullMethodName:      {operator, nil},
	pontoonpb.Admin_Transactions_FullMethodName:  {operator, nil},
	pontoonpb.Admin_NodeLog_FullMethodName:       {operator, nil},
	pontoonpb.Admin_NodeDebug_FullMethodName:     {operator, nil},
	pontoonpb.Admin_Settings_FullMethodName:      {viewer, nil},
	pontoonpb.Admin_SettingPut_FullMethodName:    {operator, nil},
	pontoonpb.Admin_FinishUpgrade_FullMethodName: {root, nil},

	pontoonpb.Admin_BalanceSet_FullMethodName:      {operator, nil},
	pontoonpb.Admin_RuleSet_FullMethodName:         {operator, nil},
	pontoonpb.Admin_QuotaSet_FullMethodName:        {root, nil},
	pontoonpb.Admin_RetentionSet_FullMethodName:    {root, nil},
	pontoonpb.Admin_BackupSchedule_FullMethodName:  {root, nil},
	pontoonpb.Admin_BackupStart_FullMethodName:     {root, nil},
	pontoonpb.Admin_BackupStatus_FullMethodName:    {root, nil},
	pontoonpb.Admin_AdoptionRelease_FullMethodName: {root, nil},

	pontoonpb.Usage_UserUsage_FullMethodName:       {operator, nil},
	pontoonpb.Recovery_RecoveryPlan_FullMethodName: {root, nil},
	pontoonpb.Recovery_RangeRecover_FullMethodName: {root, nil},

	pontoonpb.LeaseOwners_GrantOwned_FullMethodName:  {root, nil},
	pontoonpb.LeaseOwners_ListOwned_FullMethodName:   {root, nil},
	pontoonpb.LeaseOwners_RevokeOwned_FullMethodName: {root, nil},

	pontoonpb.Namespaces_NamespaceSet_FullMethodName:    {root, nil},
	pontoonpb.Namespaces_NamespaceRemove_FullMethodName: {root, nil},
	pontoonpb.Namespaces_NamespaceList_FullMethodName:   {operator, nil},

	pontoonpb.Tenants_TenantCreate_FullMethodName:     {root, nil},
	pontoonpb.Tenants_TenantList_FullMethodName:       {operator, nil},
	pontoonpb.Tenants_TenantIdentify_FullMethodName:   {request, nil}, // needs read permission for the prefix
	pontoonpb.Tenants_TenantDelete_FullMethodName:     {root, nil},
	pontoonpb.Tenants_TenantForget_FullMethodName:     {root, nil},
	pontoonpb.Tenants_TenantRaiseStart_FullMethodName: {root, nil},

	callspb.Calls_Carry_FullMethodName: {open, nil}, // each call that it carries has its own rule

	healthpb.Health_Check_FullMethodName: {open, nil},
	healthpb.Health_List_FullMethodName:  {open, nil},
	healthpb.Health_Watch_FullMethodName: {open, nil},
}

// RuleOf returns the rule of a method, or nil. The name must be spelled as gRPC sends it, with a slash in
// front.
func RuleOf(fullMethod string) *Rule { return rules[fullMethod] }

func check[R any](f func(R) error) func(any, eval.Limits) error {
	return func(req any, _ eval.Limits) error { return f(req.(R)) }
}

func checkLimits[R any](f func(R, eval.Limits) error) func(any, eval.Limits) error {
	return func(req any, limits eval.Limits) error { return f(req.(R), limits) }
}

// CheckMemberAdd checks what needs no state.
func CheckMemberAdd(r *pb.MemberAddRequest) error {
	if len(r.GetPeerURLs()) == 0 {
		return rpctypes.ErrGRPCMemberBadURLs
	}
	if _, err := types.NewURLs(r.GetPeerURLs()); err != nil {
		return rpctypes.ErrGRPCMemberBadURLs
	}
	return nil
}

func checkUserAdd(r *pb.AuthUserAddRequest) error {
	if r.GetOptions().GetNoPassword() {
		return nil
	}
	return auth.CheckPassword(r.GetPassword())
}

func checkNewPassword(r *pb.AuthUserChangePasswordRequest) error {
	return auth.CheckPassword(r.GetPassword())
}

// Methods returns the names of all methods that have a rule.
func Methods() []string { return slices.Sorted(maps.Keys(rules)) }
