package namespace

import (
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Request returns a unary request with full keys. It shares values with req, which is not modified.
func (p Prefix) Request(req any) any {
	if len(p) == 0 {
		return req
	}
	switch r := req.(type) {
	case *pb.RangeRequest:
		return p.rangeRequest(r)
	case *pb.PutRequest:
		return p.putRequest(r)
	case *pb.DeleteRangeRequest:
		return p.deleteRequest(r)
	case *pb.TxnRequest:
		return p.txnRequest(r)
	case *pontoonpb.KeysRequest:
		full := &pontoonpb.KeysRequest{
			Prefix: p.join(r.GetPrefix()), After: p.Key(r.GetAfter()), Limit: r.GetLimit(),
			Separator: r.GetSeparator(), Revision: r.GetRevision(), SkipEstimates: r.GetSkipEstimates(),
		}
		if len(r.GetPrefix())+len(r.GetAfter()) == 0 {
			full.After = p.join(zero) // skips the key that equals the prefix
		}
		return full
	}
	return req
}

func (p Prefix) rangeRequest(r *pb.RangeRequest) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: p.Key(r.GetKey()), RangeEnd: p.rangeEnd(r.GetRangeEnd()),
		Limit: r.GetLimit(), Revision: r.GetRevision(), SortOrder: r.GetSortOrder(), SortTarget: r.GetSortTarget(),
		Serializable: r.GetSerializable(), KeysOnly: r.GetKeysOnly(), CountOnly: r.GetCountOnly(),
		MinModRevision: r.GetMinModRevision(), MaxModRevision: r.GetMaxModRevision(),
		MinCreateRevision: r.GetMinCreateRevision(), MaxCreateRevision: r.GetMaxCreateRevision(),
	}
}

func (p Prefix) putRequest(r *pb.PutRequest) *pb.PutRequest {
	return &pb.PutRequest{
		Key: p.Key(r.GetKey()), Value: r.GetValue(), Lease: r.GetLease(),
		PrevKv: r.GetPrevKv(), IgnoreValue: r.GetIgnoreValue(), IgnoreLease: r.GetIgnoreLease(),
	}
}

func (p Prefix) deleteRequest(r *pb.DeleteRangeRequest) *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: p.Key(r.GetKey()), RangeEnd: p.rangeEnd(r.GetRangeEnd()), PrevKv: r.GetPrevKv()}
}

func (p Prefix) txnRequest(r *pb.TxnRequest) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: mapped(r.GetCompare(), p.compare),
		Success: mapped(r.GetSuccess(), p.requestOp),
		Failure: mapped(r.GetFailure(), p.requestOp),
	}
}

func (p Prefix) compare(c *pb.Compare) *pb.Compare {
	return &pb.Compare{
		Key: p.Key(c.GetKey()), RangeEnd: p.rangeEnd(c.GetRangeEnd()),
		Result: c.GetResult(), Target: c.GetTarget(), TargetUnion: c.GetTargetUnion(),
	}
}

// requestOp leaves an operation of an unknown kind empty, which the service rejects.
func (p Prefix) requestOp(op *pb.RequestOp) *pb.RequestOp {
	full := &pb.RequestOp{}
	switch o := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		full.Request = &pb.RequestOp_RequestRange{RequestRange: p.rangeRequest(o.RequestRange)}
	case *pb.RequestOp_RequestPut:
		full.Request = &pb.RequestOp_RequestPut{RequestPut: p.putRequest(o.RequestPut)}
	case *pb.RequestOp_RequestDeleteRange:
		full.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: p.deleteRequest(o.RequestDeleteRange)}
	case *pb.RequestOp_RequestTxn:
		full.Request = &pb.RequestOp_RequestTxn{RequestTxn: p.txnRequest(o.RequestTxn)}
	}
	return full
}

func mapped[T any](in []T, f func(T) T) []T {
	out := make([]T, len(in))
	for i, v := range in {
		out[i] = f(v)
	}
	return out
}

// ForAudit returns the parts of a message that the audit log records, with full keys. It converts the messages that the
// log sees untranslated, such as those of Lock and Election. Other messages are returned as they are.
func (p Prefix) ForAudit(message any) any {
	if len(p) == 0 {
		return message
	}
	leader := func(l *pontoonpb.LeaderKey) *pontoonpb.LeaderKey { return &pontoonpb.LeaderKey{Key: p.Key(l.GetKey())} }
	switch m := message.(type) {
	case *pontoonpb.LockRequest:
		return &pontoonpb.LockRequest{Name: p.join(m.GetName())}
	case *pontoonpb.LockResponse:
		return &pontoonpb.LockResponse{Header: m.GetHeader(), Key: p.Key(m.GetKey())}
	case *pontoonpb.UnlockRequest:
		return &pontoonpb.UnlockRequest{Key: p.Key(m.GetKey())}
	case *pontoonpb.CampaignRequest:
		return &pontoonpb.CampaignRequest{Name: p.join(m.GetName())}
	case *pontoonpb.CampaignResponse:
		return &pontoonpb.CampaignResponse{Header: m.GetHeader(), Leader: leader(m.GetLeader())}
	case *pontoonpb.ProclaimRequest:
		return &pontoonpb.ProclaimRequest{Leader: leader(m.GetLeader())}
	case *pontoonpb.ResignRequest:
		return &pontoonpb.ResignRequest{Leader: leader(m.GetLeader())}
	case *pontoonpb.LeaderRequest:
		return &pontoonpb.LeaderRequest{Name: p.join(m.GetName())}
	case *pb.SnapshotRequest:
		return &pontoonpb.SnapshotSaveRequest{Prefix: p}
	case *pb.LeaseTimeToLiveResponse:
		full := &pb.LeaseTimeToLiveResponse{Header: m.GetHeader()}
		for _, key := range m.GetKeys() {
			full.Keys = append(full.Keys, p.Key(key))
		}
		return full
	}
	return message
}
