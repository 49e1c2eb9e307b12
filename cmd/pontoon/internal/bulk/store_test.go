package bulk

import (
	"bytes"
	"cmp"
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

// store is an etcd in memory, whose history has only deletions. Its hooks run under its lock, and may be nil.
type store struct {
	pb.KVClient

	before     func(*pb.TxnRequest) error // an error rejects a write
	after      func() error               // an error replaces the response of a write
	streamFail func() error               // an error ends a stream before its next chunk
	watchFail  func() error               // an error ends a watch before its next response

	mu              sync.Mutex
	revision        int64
	keys            map[string]*mvccpb.KeyValue
	deletions       []*mvccpb.Event
	compacted       int64
	writes, streams int
	streamedKeys    int
}

func newStore() *store { return &store{revision: 1, keys: map[string]*mvccpb.KeyValue{}} }

// put is for setup and hooks.
func (s *store) put(key, value string, lease int64) {
	s.revision++
	s.set(key, value, lease)
}

func (s *store) set(key, value string, lease int64) {
	created := cmp.Or(s.keys[key].GetCreateRevision(), s.revision)
	s.keys[key] = &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), CreateRevision: created, ModRevision: s.revision, Lease: lease}
}

// remove is for setup and hooks.
func (s *store) remove(key string) {
	s.revision++
	s.unset(key)
}

func (s *store) unset(key string) {
	delete(s.keys, key)
	s.deletions = append(s.deletions, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: s.revision}})
}

// meanwhile changes the store beside a watch.
func (s *store) meanwhile(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *store) client() Client { return Client{KV: s, Watch: s} }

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
	if r.Success[0].GetRequestRange() == nil {
		s.revision++
	}
	resp := &pb.TxnResponse{Header: &pb.ResponseHeader{Revision: s.revision}, Succeeded: true}
	for _, op := range r.Success {
		switch op := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			s.set(string(op.RequestPut.Key), string(op.RequestPut.Value), 0)
		case *pb.RequestOp_RequestDeleteRange:
			for _, kv := range s.find(op.RequestDeleteRange.Key, op.RequestDeleteRange.RangeEnd) {
				s.unset(string(kv.Key))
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

func (s *store) Watch(ctx context.Context, _ ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	return &watcher{ctx: ctx, store: s, requests: make(chan *pb.WatchRequest)}, nil
}

// watcher responds only to requests, so it lags as much as the client lets it.
type watcher struct {
	grpc.ClientStream
	ctx      context.Context
	store    *store
	requests chan *pb.WatchRequest
	next     int64
}

func (w *watcher) Send(r *pb.WatchRequest) error {
	select {
	case w.requests <- r:
		return nil
	case <-w.ctx.Done():
		return io.EOF
	}
}

func (w *watcher) Recv() (*pb.WatchResponse, error) {
	var r *pb.WatchRequest
	select {
	case r = <-w.requests:
	case <-w.ctx.Done():
		return nil, w.ctx.Err()
	}
	s := w.store
	s.mu.Lock()
	defer s.mu.Unlock()
	resp := &pb.WatchResponse{Header: &pb.ResponseHeader{Revision: s.revision}}
	if create := r.GetCreateRequest(); create != nil {
		w.next, resp.Created = create.StartRevision, true
		return resp, nil
	}
	if s.watchFail != nil {
		if err := s.watchFail(); err != nil {
			return nil, err
		}
	}
	if w.next < s.compacted {
		return &pb.WatchResponse{Canceled: true, CompactRevision: s.compacted}, nil
	}
	for _, ev := range s.deletions {
		if ev.Kv.ModRevision >= w.next {
			resp.Events = append(resp.Events, ev)
		}
	}
	w.next = s.revision + 1
	return resp, nil
}

func sourceOf(values map[string]string) Source { return sourceAt(values, nil) }

func sourceAt(values map[string]string, revisions map[string]int64) Source {
	return func(fn func(*mvccpb.KeyValue) error) error {
		for _, key := range slices.Sorted(maps.Keys(values)) {
			if err := fn(&mvccpb.KeyValue{Key: []byte(key), Value: []byte(values[key]), ModRevision: revisions[key]}); err != nil {
				return err
			}
		}
		return nil
	}
}

// options compare all keys of a store, as of the current revision.
func options(s *store, extra ExtraKeys) Options {
	return Options{Span: Prefix(nil), Base: s.revision, Overwrite: true, Extra: extra, Progress: func(int64) {}}
}

func plan(t *testing.T, s *store, values map[string]string, extra ExtraKeys) *Changes {
	t.Helper()
	return planWith(t, s, sourceOf(values), options(s, extra))
}

func planWith(t *testing.T, s *store, source Source, opt Options) *Changes {
	t.Helper()
	c, err := Compare(t.Context(), s.client(), source, opt)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func apply(t *testing.T, s *store, c *Changes) (Applied, error) {
	return c.Apply(t.Context(), s, nil, 0, ignoreProgress)
}

func ignoreProgress(Applied) {}
