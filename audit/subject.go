package audit

import (
	"cmp"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// textMax is how many bytes of a key or name a record has.
const textMax = 1 << 10

// subject is what a line says about a request. Nothing else of the request gets into the log, so a new
// field or a new message is left out until it is added here.
type subject struct {
	keys []span
	// facts are names and numbers: name, value, name, value.
	facts []string
	// nodeName is Config.NodeName.
	nodeName func(ids.NodeID) string
}

type span struct {
	op       string
	key, end []byte
	lease    int64  // that a put attaches the key to
	deleted  *int64 // the number of keys that a delete has removed; nil: unknown
}

// deletedNothing reports whether a call has tried to delete keys, but has changed none. The revision in its response is
// then that of some other write.
func (s *subject) deletedNothing() bool {
	tried := false
	for i := range s.keys {
		k := &s.keys[i]
		if k.op == OpPut || k.deleted != nil && *k.deleted > 0 {
			return false
		}
		tried = tried || k.deleted != nil
	}
	return tried
}

// reset empties the subject for the next call, and lets go of the request's memory.
func (s *subject) reset() {
	clear(s.keys)
	clear(s.facts)
	s.keys, s.facts = s.keys[:0], s.facts[:0]
}

// describe collects what the line about a call says about its request. Some of it is only in the response,
// such as the id that a lease was given.
func (s *subject) describe(req, resp any) {
	switch r := req.(type) {
	case *pb.PutRequest:
		s.addPut(r)
	case *pb.DeleteRangeRequest:
		result, _ := resp.(*pb.DeleteRangeResponse)
		s.addDelete(r, result)
	case *pb.TxnRequest:
		result, _ := resp.(*pb.TxnResponse)
		s.addTxn(r, result)
	case *pb.RangeRequest:
		s.addOp(OpGet, r.Key, r.RangeEnd)
	case *pb.WatchRequest:
		if c := r.GetCreateRequest(); c != nil {
			s.addOp(OpWatch, c.Key, c.RangeEnd)
		}
	default:
		if !s.describeLease(req, resp) && !s.describeAuth(req) && !s.describeCluster(req, resp) {
			s.describeAdmin(req, resp)
		}
	}
}

func (s *subject) describeLease(req, resp any) bool {
	switch r := req.(type) {
	case *pb.LeaseGrantRequest:
		id := r.ID
		if granted, _ := resp.(*pb.LeaseGrantResponse); granted != nil {
			id = granted.ID
		}
		s.say("lease", leaseText(id), "ttl", strconv.FormatInt(r.TTL, 10))
	case *pontoonpb.OwnedLease:
		granted, _ := resp.(*pontoonpb.OwnedLease)
		s.say("lease", leaseText(cmp.Or(granted.GetId(), r.Id)), "ttl", strconv.FormatInt(r.Ttl, 10), "owner", r.Owner.GetUser())
	case *pontoonpb.RevokeOwnedRequest:
		s.say("lease", leaseText(r.Id))
	case *pb.LeaseRevokeRequest:
		s.say("lease", leaseText(r.ID))
	case *pb.LeaseTimeToLiveRequest:
		s.say("lease", leaseText(r.ID))
		lease, _ := resp.(*pb.LeaseTimeToLiveResponse)
		for _, key := range lease.GetKeys() {
			s.addOp(OpList, key, nil)
		}
	case *pb.LeaseKeepAliveRequest:
		s.say("lease", leaseText(r.ID))
	case *pontoonpb.LockRequest:
		held, _ := resp.(*pontoonpb.LockResponse)
		s.addFirst(held.GetKey(), r.Name)
	case *pontoonpb.UnlockRequest:
		s.add(r.Key, nil)
	case *pontoonpb.CampaignRequest:
		won, _ := resp.(*pontoonpb.CampaignResponse)
		s.addFirst(won.GetLeader().GetKey(), r.Name)
	case *pontoonpb.ProclaimRequest:
		s.add(r.Leader.GetKey(), nil)
	case *pontoonpb.ResignRequest:
		s.add(r.Leader.GetKey(), nil)
	case *pontoonpb.LeaderRequest:
		key, end := electionRange(r.Name)
		s.addOp(OpGet, key, end)
	default:
		return false
	}
	return true
}

func (s *subject) describeAuth(req any) bool {
	switch r := req.(type) {
	case *pb.AuthenticateRequest:
		// People also write NAME:PASSWORD where only the name belongs.
		name, _, _ := strings.Cut(r.Name, ":")
		s.say("user", name)
	case *pb.AuthUserAddRequest:
		s.say("user", r.Name)
	case *pb.AuthUserGetRequest:
		s.say("user", r.Name)
	case *pb.AuthUserDeleteRequest:
		s.say("user", r.Name)
	case *pb.AuthUserChangePasswordRequest:
		s.say("user", r.Name)
	case *pb.AuthUserGrantRoleRequest:
		s.say("user", r.User, "role", r.Role)
	case *pb.AuthUserRevokeRoleRequest:
		s.say("user", r.Name, "role", r.Role)
	case *pontoonpb.NamespaceSetRequest:
		s.say("user", r.User)
		s.add(r.Prefix, keynames.EndOf(r.Prefix))
	case *pontoonpb.NamespaceRemoveRequest:
		s.say("user", r.User)
	case *pontoonpb.TenantCreateRequest:
		s.say("tenant", r.Name)
	case *pontoonpb.TenantDeleteRequest:
		s.say("tenant", r.Tenant)
	case *pontoonpb.TenantForgetRequest:
		s.say("tenant", r.Tenant)
	case *pontoonpb.TenantRaiseStartRequest:
		s.add(r.Prefix, keynames.EndOf(r.Prefix))
	case *pb.AuthRoleAddRequest:
		s.say("role", r.Name)
	case *pb.AuthRoleGetRequest:
		s.say("role", r.Role)
	case *pb.AuthRoleDeleteRequest:
		s.say("role", r.Role)
	case *pb.AuthRoleGrantPermissionRequest:
		s.say("role", r.Name, "permission", r.Perm.GetPermType().String())
		s.addPermission(r.Perm)
	case *pb.AuthRoleRevokePermissionRequest:
		s.say("role", r.Role)
		s.addPermission(&authpb.Permission{Key: r.Key, RangeEnd: r.RangeEnd})
	default:
		return false
	}
	return true
}

func (s *subject) describeCluster(req, resp any) bool {
	switch r := req.(type) {
	case *pb.MemberAddRequest:
		if added, _ := resp.(*pb.MemberAddResponse); added != nil {
			s.say("member", memberText(added.Member.GetID()))
		}
		s.say("peerURLs", hostsText(r.PeerURLs))
	case *pontoonpb.IntroduceRequest:
		if joined, _ := resp.(*pontoonpb.Introduction); joined != nil {
			s.say("member", memberText(joined.Node))
		}
		s.say("name", r.Name, "peerURLs", hostsText(r.PeerUrls))
	case error:
		s.say("reason", strings.TrimPrefix(r.Error(), "tls: "))
	case *pb.MemberRemoveRequest:
		s.sayMember(r.ID)
	case *pb.MemberUpdateRequest:
		s.sayMember(r.ID)
		s.say("peerURLs", hostsText(r.PeerURLs))
	case *pb.MemberPromoteRequest:
		s.sayMember(r.ID)
	case *pb.CompactionRequest:
		s.say("revision", strconv.FormatInt(r.Revision, 10))
	case *pb.AlarmRequest:
		s.say("action", r.Action.String(), "alarm", r.Alarm.String())
		s.sayMember(r.MemberID)
	case *pb.MoveLeaderRequest:
		s.say("to", s.names(r.TargetID))
	case *pb.DowngradeRequest:
		s.say("action", r.Action.String())
	default:
		return false
	}
	return true
}

func (s *subject) describeAdmin(req, resp any) {
	switch r := req.(type) {
	case *pontoonpb.RangeSplitRequest:
		s.add(r.Key, nil)
		if split, _ := resp.(*pontoonpb.RangeChangeResponse); len(split.GetBefore()) == 1 && len(split.GetAfter()) == 2 {
			s.say("range", rangeText(split.Before[0].GetId()), "newRange", rangeText(split.After[1].GetId()))
		}
	case *pontoonpb.RangeMergeRequest:
		s.say("range", rangeText(r.RangeId))
	case *pontoonpb.RangeTransferRequest:
		s.say("range", rangeText(r.RangeId), "to", s.names(r.To))
	case *pontoonpb.RangeMoveRequest:
		if len(r.ScatterPrefix) > 0 {
			s.add(r.ScatterPrefix, keynames.EndOf(r.ScatterPrefix))
			break
		}
		s.say("range", rangeText(r.RangeId), "from", s.names(r.From), "to", s.names(r.To))
	case *pontoonpb.RangeCheckRequest:
		s.say("range", rangeText(r.RangeId))
	case *pontoonpb.SetNodeState:
		if len(r.Labels) > 0 {
			s.say("node", s.names(r.Node), "labels", fmt.Sprint(r.Labels))
			break
		}
		s.say("node", s.names(r.Node), "state", strings.TrimPrefix(r.State.String(), "NODE_"))
		if r.Force {
			s.say("force", "true")
		}
		if r.BestEffort {
			s.say("bestEffort", "true")
		}
		if len(r.Others) > 0 {
			s.say("others", s.names(r.Others...))
		}
	case *pontoonpb.RecoveryRequest:
		s.say("lost", s.names(r.Lost...))
	case *pontoonpb.EndJob:
		s.say("job", strconv.FormatUint(r.Id, 10))
	case *pontoonpb.SettingRecord:
		s.describeSetting(r)
	case *pontoonpb.BalanceSetRequest, *pontoonpb.RuleSetRequest, *pontoonpb.QuotaSetRequest, *pontoonpb.BackupScheduleRequest,
		*pontoonpb.BackupStartRequest, *pontoonpb.RetentionSetRequest:
		text, _ := protojson.Marshal(r.(proto.Message)) // a request that was decoded has a JSON form
		s.describeFields("", text)
	case *pontoonpb.AdoptionReleaseRequest:
		s.say("leases", strconv.Itoa(len(r.Leases)), "revoke", strconv.FormatBool(r.Revoke))
	case *pontoonpb.NodeLogRequest:
		s.say("node", s.names(r.Node), "level", r.Level)
	case *pontoonpb.NodeDebugRequest:
		s.say("node", s.names(r.Node), "part", r.Part)
	case *pontoonpb.KeysRequest:
		key, end := prefixRange(r.Prefix)
		s.addOp(OpList, key, end)
	case *pontoonpb.SnapshotSaveRequest:
		if len(r.Prefix) > 0 {
			key, end := prefixRange(r.Prefix)
			s.addOp(OpGet, key, end)
		}
	case *Config:
		s.say("audit", string(r.Level), "auditReads", strings.Join(r.Reads, ","), "auditStdout", strconv.FormatBool(r.Copy != nil))
	}
}

func (s *subject) say(facts ...string) { s.facts = append(s.facts, facts...) }

// add adds a key, or the keys of [key, end), that a request names without reading or writing it directly.
func (s *subject) add(key, end []byte) { s.addOp("", key, end) }

func (s *subject) addOp(op string, key, end []byte) {
	s.keys = append(s.keys, span{op: op, key: key, end: end})
}

// addFirst adds the key of a lock or an election, or its name if it has no key yet.
func (s *subject) addFirst(key, name []byte) {
	if len(key) == 0 {
		key = name
	}
	s.add(key, nil)
}

// addPermission adds the keys of a permission. One from a key on has the end "\x00", as everywhere.
func (s *subject) addPermission(p *authpb.Permission) {
	if p != nil {
		s.add(p.Key, p.RangeEnd)
	}
}

func (s *subject) addPut(r *pb.PutRequest) {
	s.keys = append(s.keys, span{op: OpPut, key: r.GetKey(), lease: r.GetLease()})
	if r.GetPrevKv() {
		s.addOp(OpGet, r.Key, nil)
	}
}

func (s *subject) addDelete(r *pb.DeleteRangeRequest, result *pb.DeleteRangeResponse) {
	k := span{op: OpDelete, key: r.GetKey(), end: r.GetRangeEnd()}
	if result != nil {
		k.deleted = &result.Deleted
	}
	s.keys = append(s.keys, k)
	if r.GetPrevKv() {
		s.addOp(OpGet, r.Key, r.RangeEnd)
	}
}

// addTxn adds the keys of the branch that was executed, and then those of the compares. Without a result, either branch
// may have been executed, so it adds both.
func (s *subject) addTxn(r *pb.TxnRequest, result *pb.TxnResponse) {
	if result == nil || result.Succeeded {
		s.addBranch(r.GetSuccess(), result.GetResponses())
	}
	if result == nil || !result.Succeeded {
		s.addBranch(r.GetFailure(), result.GetResponses())
	}
	for _, c := range r.GetCompare() {
		s.addOp(OpCompare, c.GetKey(), c.GetRangeEnd())
	}
}

func (s *subject) addBranch(ops []*pb.RequestOp, results []*pb.ResponseOp) {
	for i, op := range ops {
		var result *pb.ResponseOp
		if i < len(results) {
			result = results[i]
		}
		switch o := op.GetRequest().(type) {
		case *pb.RequestOp_RequestRange:
			s.addOp(OpGet, o.RequestRange.GetKey(), o.RequestRange.GetRangeEnd())
		case *pb.RequestOp_RequestPut:
			s.addPut(o.RequestPut)
		case *pb.RequestOp_RequestDeleteRange:
			s.addDelete(o.RequestDeleteRange, result.GetResponseDeleteRange())
		case *pb.RequestOp_RequestTxn:
			s.addTxn(o.RequestTxn, result.GetResponseTxn())
		}
	}
}

// names lists nodes by their names. A node without one has its ID.
func (s *subject) names(nodes ...uint64) string {
	names := make([]string, len(nodes))
	for i, id := range nodes {
		names[i] = cmp.Or(s.nodeName(ids.NodeID(id)), memberText(id))
	}
	return strings.Join(names, ",")
}

// sayMember adds the subject of one of etcd's calls, whose clients know members by their IDs.
func (s *subject) sayMember(id uint64) {
	s.say("member", memberText(id))
	if name := s.nodeName(ids.NodeID(id)); name != "" {
		s.say("name", name)
	}
}

// leaseText and memberText print ids as etcdctl does.
func leaseText(id int64) string { return strconv.FormatUint(uint64(id), 16) }

func memberText(id uint64) string { return strconv.FormatUint(id, 16) }

func rangeText(id uint64) string { return strconv.FormatUint(id, 10) }

// hostsText returns URLs without what else they may have, such as a password.
func hostsText(urls []string) string {
	var hosts []string
	for _, s := range urls {
		if u, err := url.Parse(s); err == nil && u.Host != "" {
			hosts = append(hosts, u.Scheme+"://"+u.Host)
		}
	}
	return strings.Join(hosts, ",")
}
