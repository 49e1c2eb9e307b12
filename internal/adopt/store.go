package adopt

import (
	"bytes"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// Pages grow toward pageBytes, because etcd walks the index of all remaining keys for each one.
const pageBytes = 4 << 20

var pageKeysMax = threshold.New("adopt.pageKeysMax", 8192, 4)

// store is a prefix of the source or the destination. Its own methods take and return keys without the prefix.
type store struct {
	pb.KVClient
	pb.LeaseClient
	conn     retryingConn
	prefix   string
	revision int64 // of pages; 0: the current one
	pageKeys int64
}

func newStore(conn grpc.ClientConnInterface, side, prefix string) *store {
	c := retryingConn{conn, side}
	return &store{KVClient: pb.NewKVClient(c), LeaseClient: pb.NewLeaseClient(c), conn: c, prefix: prefix, pageKeys: 4}
}

func absolute(prefix string, s gate.Span) gate.Span {
	out := gate.Prefix(prefix)
	out.Start = append(out.Start, s.Start...)
	if len(s.End) > 0 {
		out.End = append([]byte(prefix), s.End...)
	}
	return out
}

// bounds returns a span in the form of etcd's requests.
func (s *store) bounds(span gate.Span) (key, end []byte) {
	span = absolute(s.prefix, span)
	if len(span.Start) == 0 {
		span.Start = []byte{0}
	}
	if len(span.End) == 0 {
		span.End = []byte{0}
	}
	return span.Start, span.End
}

func (s *store) key(key []byte) []byte { return append([]byte(s.prefix), key...) }

// header makes a linearizable read at a revision, or at the current one if that is 0.
func (s *store) header(ctx context.Context, revision int64) (*pb.ResponseHeader, error) {
	key, _ := s.bounds(gate.Span{})
	resp, err := s.Range(ctx, &pb.RangeRequest{Key: key, CountOnly: true, Revision: revision})
	return resp.GetHeader(), err
}

// page has all keys of its span.
type page struct {
	gate.Span
	header *pb.ResponseHeader
	kvs    []*mvccpb.KeyValue
	bytes  int64
}

// page reads the next keys at or after the cursor. One of the spans must end after it.
func (s *store) page(ctx context.Context, spans []gate.Span, cursor []byte) (*page, error) {
	p := &page{Span: spans[slices.IndexFunc(spans, func(s gate.Span) bool { return s.EndsAfter(cursor) })]}
	if p.Contains(cursor) {
		p.Start = cursor
	}
	key, end := s.bounds(p.Span)
	resp, err := s.Range(ctx, &pb.RangeRequest{Key: key, RangeEnd: end, Limit: s.pageKeys, Revision: s.revision})
	if tooLarge(err) && s.pageKeys > 1 {
		s.pageKeys = max(s.pageKeys/16, 1)
		return s.page(ctx, spans, cursor)
	} else if err != nil {
		return nil, err
	}
	p.header, p.kvs = resp.Header, resp.Kvs
	for _, kv := range p.kvs {
		p.bytes += size(kv)
		kv.Key = kv.Key[len(s.prefix):]
	}
	if n := int64(len(p.kvs)); resp.More && n > 0 {
		p.End = append(slices.Clip(p.kvs[n-1].Key), 0)
		s.pageKeys = max(1, min(2*n, n*pageBytes/p.bytes, int64(pageKeysMax.Get())))
	}
	return p, nil
}

// scan visits all pages of the spans.
func (s *store) scan(ctx context.Context, spans []gate.Span, visit func(*page) error) error {
	for cursor := []byte(nil); ; {
		p, err := s.page(ctx, spans, cursor)
		if err != nil {
			return err
		}
		if err := visit(p); err != nil || bytes.Equal(p.End, spans[len(spans)-1].End) {
			return err
		}
		cursor = p.End
	}
}

// get reads keys at a revision. The result has nil for each missing one.
func (s *store) get(ctx context.Context, keys []string, revision int64) ([]*mvccpb.KeyValue, error) {
	txn := &pb.TxnRequest{}
	for _, key := range keys {
		txn.Success = append(txn.Success, getOp(s.prefix+key, revision))
	}
	resp, err := s.Txn(ctx, txn)
	kvs := make([]*mvccpb.KeyValue, len(keys))
	for i, r := range resp.GetResponses() {
		kvs[i] = found(r)
	}
	return kvs, err
}

// grantedTTL returns the TTL of a lease, or 0 if it does not exist.
func (s *store) grantedTTL(ctx context.Context, id int64) (int64, error) {
	resp, err := s.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
	return resp.GetGrantedTTL(), err
}

func size(kv *mvccpb.KeyValue) int64 { return int64(len(kv.GetKey()) + len(kv.GetValue())) }

func found(r *pb.ResponseOp) *mvccpb.KeyValue {
	if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
		return kvs[0]
	}
	return nil
}

func getOp(key string, revision int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key), Revision: revision}}}
}

func putOp(key, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}}}
}

func deleteOp(key, end []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: end}}}
}

func modified(key string, result pb.Compare_CompareResult, revision int64) *pb.Compare {
	return &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD, Result: result, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}
}

// probe returns a transaction that is checked like a put, but never has an effect.
func probe(key, value []byte) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: []*pb.Compare{modified(string(key), pb.Compare_LESS, 0)}, Success: []*pb.RequestOp{putOp(key, value, 0)}}
}
