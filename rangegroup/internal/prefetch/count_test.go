package prefetch

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestCountsInTxnsLoadNoValues evaluates Txns as a leader does, with and without reading their keys in advance.
func TestCountsInTxnsLoadNoValues(t *testing.T) {
	const keys, size = 100, 16 << 10
	e, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 32 << 20, MemTableBytes: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	ws, b := storage.NewWriteSet(), e.NewBatch()
	defer b.Close()
	for i := range byte(keys) {
		ws.PutVersion(ids.UserKey([]byte{'k', i}), &storage.Version{Mod: 2, Create: 2, Version: 1, Value: make([]byte, size)})
	}
	if err := errors.Join(e.SeparateValues(), b.ApplyWrites(ws.Bytes()), b.Commit(false), e.Compact(t.Context())); err != nil {
		t.Fatal(err)
	}
	view, before := e.View(), e.Metrics().CacheBytes
	defer view.Close()
	for _, tc := range []struct {
		limit, at int64
		cold      bool
	}{{}, {at: 2}, {cold: true}, {cold: true, at: 2}, {limit: 1}, {limit: 1, at: 2}} {
		r := &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), Revision: tc.at, Limit: tc.limit, CountOnly: tc.limit == 0}
		txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: r}}}}
		reader := &Reader{View: view}
		if tc.cold {
			table, done := Table{Engine: e, Disk: DiskOf(e)}, make(chan struct{})
			reader.Set = Plan(txn, true)
			table.Fetch(reader.Set, func() bool { return false }, func() { close(done) })
			<-done
		}
		result, err := eval.Txn(&eval.Env{State: new(overlay.Overlay).Over(reader), Self: 3, Current: 2, Fresh: true}, txn)
		if err != nil {
			t.Fatal(err)
		}
		count := result.Response.(*pb.TxnResponse).Responses[0].GetResponseRange().Count
		if loaded := e.Metrics().CacheBytes - before; count != keys || loaded > keys*size/10 {
			t.Fatalf("%+v: counted %d keys, and loaded %d bytes", tc, count, loaded)
		}
	}
}
