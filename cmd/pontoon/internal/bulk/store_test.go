package bulk

import (
	"bytes"
	"context"
	"io"
	"maps"
	"slices"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// store is an etcd in memory, without history. Its hooks run under its lock, and may be nil.
type store struct {
	pb.KVClient

	before     func(*pb.TxnRequest) error // an error rejects a write
	after      func() error               // an error replaces the response of a write
	streamFail func() error               // an error ends a stream before its next chunk

	mu              sync.Mutex
	revision        int64
	keys            map[string]*mvccpb.KeyValue
	writes, streams int
	streamedKeys    int
}

func newStore() *store { return &store{revision: 1, keys: map[string]*mvccpb.KeyValue{}} }

// put is for setup and hooks.
func (s *store) put(key, value string, lease int64) {
	s.revision++
	s.keys[key] = &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), ModRevision: s.revision, Lease: lease}
}

func (s *store) values() map[string]string {
	values := map[string]string{}
	for key, kv := range s.keys {
		values[key] = string(kv.Value)
	}
	return values
}

func (s *store) find(start, end []byte) (found []*mvccpb.KeyValue) {
	if len(end) == 0 {
		if kv := s.keys[string(start)]; kv != nil {
			found = append(found, kv)
		}
		return found
	}
	for key, kv := range s.keys {
		if key >= string(start) && (key < string(end) || string(end) == "\x00") {
			found = append(found, kv)
		}
	}
	slices.SortFunc(found, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
	return found
}

func (s *store) Range(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: s.revision}, Kvs: s.find(r.Key, r.RangeEnd)}, nil
}

func (s *store) Txn(_ context.Context, r *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Success[0].GetRequestRange() != nil {
		return s.execute(r), nil
	}
	if s.before != nil {
		if err := s.before(r); err != nil {
			return nil, err
		}
	}
	s.writes++
	resp := s.execute(r)
	if s.after != nil {
		if err := s.after(); err != nil {
			return nil, err
		}
	}
	return resp, nil
}

func (s *store) holds(c *pb.Compare) bool {
	found := s.find(c.Key, c.RangeEnd)
	if len(found) == 0 {
		found = []*mvccpb.KeyValue{{}}
	}
	return !slices.ContainsFunc(found, func(kv *mvccpb.KeyValue) bool {
		if c.Result == pb.Compare_LESS {
			return kv.ModRevision >= c.GetModRevision()
		}
		return kv.ModRevision != c.GetModRevision()
	})
}

func (s *store) execute(r *pb.TxnRequest) *pb.TxnResponse {
	for _, c := range r.Compare {
		if !s.holds(c) {
			return &pb.TxnResponse{}
		}
	}
	resp := &pb.TxnResponse{Succeeded: true}
	for _, op := range r.Success {
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			s.put(string(op.RequestPut.Key), string(op.RequestPut.Value), 0)
		case *pb.RequestOp_RequestDeleteRange:
			for _, kv := range s.find(op.RequestDeleteRange.Key, op.RequestDeleteRange.RangeEnd) {
				delete(s.keys, string(kv.Key))
			}
		case *pb.RequestOp_RequestRange:
			found := &pb.RangeResponse{Kvs: s.find(op.RequestRange.Key, nil)}
			resp.Responses = append(resp.Responses, &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: found}})
		}
	}
	return resp
}

func (s *store) RangeStream(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (pb.KV_RangeStreamClient, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams++
	return &stream{store: s, rest: s.find(r.Key, r.RangeEnd)}, nil
}

type stream struct {
	grpc.ClientStream
	store *store
	rest  []*mvccpb.KeyValue
}

func (st *stream) Recv() (*pb.RangeStreamResponse, error) {
	const chunkKeys = 20
	s := st.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streamFail != nil {
		if err := s.streamFail(); err != nil {
			return nil, err
		}
	}
	if len(st.rest) == 0 {
		return nil, io.EOF
	}
	chunk := st.rest[:min(chunkKeys, len(st.rest))]
	st.rest = st.rest[len(chunk):]
	s.streamedKeys += len(chunk)
	return &pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: chunk}}, nil
}

func sourceOf(values map[string]string) Source {
	return func(fn func(Entry) error) error {
		for _, key := range slices.Sorted(maps.Keys(values)) {
			if err := fn(Entry{Key: []byte(key), Value: []byte(values[key])}); err != nil {
				return err
			}
		}
		return nil
	}
}

// plan compares all keys of a store with values, as of the current revision.
func plan(t *testing.T, s *store, values map[string]string, extra ExtraKeys) *Changes {
	t.Helper()
	opt := Options{Span: Prefix(nil), Base: s.revision, Overwrite: true, Extra: extra, Progress: func(int64) {}}
	c, err := Compare(t.Context(), s, sourceOf(values), opt)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func ignoreProgress(Applied) {}
