package audit

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// WantsRead reports whether a request may read keys below Config.Reads. Both branches of a Txn count, so that the answer is
// known before the call.
func (l *Log) WantsRead(req any) bool {
	if len(l.reads) == 0 || l.cfg.Level == Off {
		return false
	}
	switch r := req.(type) {
	case *pb.RangeRequest:
		return l.isAudited(r.GetKey(), r.GetRangeEnd())
	case *pb.PutRequest:
		return r.GetPrevKv() && l.isAudited(r.Key, nil)
	case *pb.DeleteRangeRequest:
		return r.GetPrevKv() && l.isAudited(r.Key, r.RangeEnd)
	case *pb.TxnRequest:
		return slices.ContainsFunc(r.GetCompare(), l.wantsCompare) ||
			slices.ContainsFunc(r.GetSuccess(), l.wantsOp) ||
			slices.ContainsFunc(r.GetFailure(), l.wantsOp)
	case *pb.WatchRequest:
		c := r.GetCreateRequest()
		return c != nil && l.isAudited(c.Key, c.RangeEnd)
	case *pb.LeaseTimeToLiveRequest:
		return r.GetKeys() // only the response tells which keys; see showsAuditedKeys
	case *pontoonpb.KeysRequest:
		return l.isAudited(prefixRange(r.GetPrefix()))
	case *pontoonpb.LeaderRequest:
		return l.isAudited(electionRange(r.GetName()))
	}
	return false
}

func (l *Log) wantsCompare(c *pb.Compare) bool { return l.isAudited(c.GetKey(), c.GetRangeEnd()) }

func (l *Log) wantsOp(op *pb.RequestOp) bool {
	switch o := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return l.WantsRead(o.RequestRange)
	case *pb.RequestOp_RequestPut:
		return l.WantsRead(o.RequestPut)
	case *pb.RequestOp_RequestDeleteRange:
		return l.WantsRead(o.RequestDeleteRange)
	case *pb.RequestOp_RequestTxn:
		return l.WantsRead(o.RequestTxn)
	}
	return false
}

// showsAuditedKeys is false for a list of a lease's keys of which none is audited.
func (l *Log) showsAuditedKeys(resp any) bool {
	lease, isLease := resp.(*pb.LeaseTimeToLiveResponse)
	return !isLease || slices.ContainsFunc(lease.GetKeys(), func(key []byte) bool { return l.isAudited(key, nil) })
}

// isAudited reports whether a key, or a range as in etcd's RangeRequest, overlaps Config.Reads.
func (l *Log) isAudited(key, end []byte) bool {
	return slices.ContainsFunc(l.reads, ids.UserSpan(key, end).Overlaps)
}

func prefixSpans(prefixes []string) (spans []ids.Span) {
	for _, prefix := range prefixes {
		spans = append(spans, ids.UserSpan(prefixRange([]byte(prefix))))
	}
	return spans
}

// prefixRange returns the keys with a prefix, as in etcd's RangeRequest.
func prefixRange(prefix []byte) (key, end []byte) {
	key, end = prefix, keynames.EndOf(prefix)
	if len(key) == 0 {
		key = []byte{0}
	}
	if len(end) == 0 {
		end = []byte{0}
	}
	return key, end
}

// electionRange returns the keys of an election's candidates.
func electionRange(name []byte) (key, end []byte) {
	return prefixRange(slices.Concat(name, []byte("/")))
}
