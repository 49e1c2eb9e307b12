package rangegroup

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TakeLoads returns what the replicas of clients' keys have counted since the last call. The load of replicas
// that have left since then is in Deps.Heat.
func (h *Host) TakeLoads() (loads []heat.Load) {
	// Each, not All, so that a replica cannot be removed meanwhile; leave takes the load of removed ones.
	h.replicas.Each(func(r *Replica) {
		if l := r.takeLoad(); l.Counts != (heat.Counts{}) {
			loads = append(loads, l)
		}
	})
	return loads
}

// takeLoad returns what the replica has counted since the last call. The registry's lock is held.
func (r *Replica) takeLoad() heat.Load {
	l := heat.Load{Source: r.id, Span: r.shared.Load().desc.Span}
	if ids.UserSpace.Covers(l.Span) {
		l.Counts[heat.Writes] = r.load.writes.Take()
		l.Counts[heat.Reads] = r.load.reads.Take()
		l.Counts[heat.Bytes] = r.load.writeBytes.Take()
	}
	return l
}

// noteWrite adds the keys of a write to the heat sample. stands is the number of requests that it represents. A write
// without keys is not sampled, and so counts like the others of the range.
func noteWrite(s *heat.Sampler, id ids.RangeID, p *pipeline.Proposal, stands uint64) {
	if keys, ok := written(p.Op); ok && ids.UserSpace.Covers(keys) {
		s.Note(heat.Writes, id, keys, stands, p.Size)
	}
}

// noteRead adds the keys of a read to the heat sample. For a list it uses the keys that were returned, because a client
// that reads in pages requests the whole remaining span each time.
func noteRead(s *heat.Sampler, id ids.RangeID, keys ids.Span, part *eval.Part, stands uint64) {
	if !ids.UserSpace.Covers(keys) {
		return
	}
	if n := len(part.KVs); n > 1 {
		first, last := part.KVs[0].Key, part.KVs[n-1].Key
		if bytes.Compare(first, last) > 0 {
			first, last = last, first // the list is in descending order
		}
		keys = ids.Span{Start: ids.UserKey(first), End: ids.Next(ids.UserKey(last))}
	}
	s.Note(heat.Reads, id, keys, stands, 0)
}

// written returns the keys that a write touches. If it has several spans, the first one represents them all.
func written(op proto.Message) (ids.Span, bool) {
	switch op := op.(type) {
	case *pb.PutRequest:
		return eval.PutSpan(op), true
	case *pb.DeleteRangeRequest:
		return eval.DeleteSpan(op), true
	case *pb.TxnRequest:
		if spans := eval.TxnSpans(op); len(spans.Writes) > 0 {
			return spans.Writes[0], true
		}
	case *pontoonpb.PrepareRequest:
		if len(op.Locks) > 0 {
			return wire.SpanFromProto(op.Locks[0].Span), true
		}
	case anchoredRequest:
		return ids.Span{Start: op.GetAnchor(), End: ids.Next(op.GetAnchor())}, len(op.GetAnchor()) > 0
	case spanRequest:
		return wire.SpanFromProto(op.GetSpan()), true
	}
	return ids.Span{}, false
}

// anchoredRequest is a request to the range of a transaction's anchor.
type anchoredRequest interface{ GetAnchor() []byte }

var (
	_ anchoredRequest = (*pontoonpb.CommitRequest)(nil)
	_ anchoredRequest = (*pontoonpb.FinishRequest)(nil)
	_ anchoredRequest = (*pontoonpb.QueryRequest)(nil)
	_ anchoredRequest = (*pontoonpb.ForgetRequest)(nil)
)

// spanRequest is a request for one span.
type spanRequest interface{ GetSpan() *pontoonpb.KeySpan }

var (
	_ spanRequest = (*pontoonpb.ResolveRequest)(nil)
	_ spanRequest = (*pontoonpb.RegisterSpanRequest)(nil)
	_ spanRequest = (*pontoonpb.ListLeasesRequest)(nil)
	_ spanRequest = (*pontoonpb.LeaseKeysRequest)(nil)
	_ spanRequest = (*pontoonpb.RevokeHereRequest)(nil)
)
