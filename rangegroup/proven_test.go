package rangegroup

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// A replica that was just opened serves what its own state proves. That is everything that it has applied, up
// to the revisions that prepared transactions may still bring.
func TestProvenAtBirth(t *testing.T) {
	engine, err := storage.Open(storage.Config{Dir: "d", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 256 << 10})
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	key := ids.UserKey([]byte("k"))
	attempt := ids.Attempt{Node: 1, Seq: 1}
	ws := storage.NewWriteSet()
	ws.PutKeyed(storage.KeyedLock, key, attempt.Append(nil), marshal(&pontoonpb.PreparedRecord{Attempt: wire.AttemptToProto(attempt), Floor: 7}))
	b := engine.NewBatch()
	defer b.Close()
	if err := b.ApplyWrites(ws.Bytes()); err != nil {
		t.Fatal(err)
	}
	if err := b.Commit(false); err != nil {
		t.Fatal(err)
	}
	h := &Host{engine: engine, log: zap.NewNop(), clock: clock.Machine{}, seq: noSequencer{}}
	for _, tc := range []struct {
		span    ids.Span
		applied storage.Applied
		want    ids.Revision
	}{
		{ids.UserSpan([]byte("a"), []byte("z")), storage.Applied{Index: 5, MaxRevision: 9}, 7},
		{ids.UserSpan([]byte("a"), []byte("z")), storage.Applied{Index: 5, MaxRevision: 6}, 6},
		{ids.UserSpan([]byte("l"), []byte("z")), storage.Applied{Index: 5, MaxRevision: 9}, 9},
		{ids.UserSpan([]byte("l"), []byte("z")), storage.Applied{Index: 5}, 1},
		{ids.SystemSpan, storage.Applied{Index: 5, MaxRevision: 9}, 9},
	} {
		r := newReplica(h, storage.RangeState{
			Descriptor: &ids.Descriptor{ID: 3, Generation: 2, Span: tc.span}, Applied: tc.applied,
		})
		c, ok := r.claims.newest()
		if !ok || c.Revision != tc.want || c.Index != 5 || c.Generation != 2 || !c.At.IsZero() {
			t.Errorf("%v with %v: %v, want an old claim of revision %d", tc.span, tc.applied, c, tc.want)
		}
	}
	r := expectedReplica(h, storage.RangeState{
		Descriptor: &ids.Descriptor{ID: 3, Generation: 2, Span: ids.UserSpace}, Applied: storage.Applied{Index: 5, MaxRevision: 9},
	})
	if c, ok := r.claims.newest(); ok {
		t.Errorf("a replica whose snapshot is still to come claims %v", c)
	}
}

type noSequencer struct{ Sequencer }

func (noSequencer) Floor() ids.Revision { return 3 }
func (noSequencer) AuthBar() uint64     { return 0 }

func (noSequencer) Pace() *pace.Meter { return nil }
