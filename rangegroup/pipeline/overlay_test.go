package pipeline

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

func numberedKey(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "k%06d", i)) }

// halfDeleted returns a state whose first keys are tombstones at revision 5, followed by live keys.
func halfDeleted(t *testing.T, deleted, live int) *pipelineState {
	engine, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = engine.Close() })
	ws := storage.NewWriteSet()
	defer ws.Release()
	for i := range deleted + live {
		v := storage.Version{Mod: 5, Tombstone: true}
		if i >= deleted {
			v = storage.Version{Mod: 2, Create: 2, Version: 1}
		}
		ws.PutVersion(numberedKey(i), &v)
	}
	b := engine.NewBatch()
	defer b.Close()
	if err := errors.Join(b.ApplyWrites(ws.Bytes()), b.Commit(false)); err != nil {
		t.Fatal(err)
	}
	view := engine.View()
	t.Cleanup(func() { view.Close() })
	return &pipelineState{view: view, overlay: &overlay{}}
}

// TestScansPayForTombstones: the worker gives up on a span with many deleted keys, as on one with many live keys.
func TestScansPayForTombstones(t *testing.T) {
	all := func([]byte, *storage.Version) bool { return true }
	prepare := func(want pontoonpb.Observe_Want) func(*pipelineState) error {
		return func(s *pipelineState) error {
			o := observer{state: s, optional: true, room: observedBytesMax, spanRoom: observedBytesMax}
			_, err := o.observe(&pontoonpb.Observe{Span: wire.SpanToProto(ids.UserSpace), Want: want})
			return err
		}
	}
	for name, scan := range map[string]func(*pipelineState) error{
		"scan":           func(s *pipelineState) error { return s.Scan(ids.UserSpace, true, all) },
		"scan in past":   func(s *pipelineState) error { return s.ScanAt(ids.UserSpace, 3, true, all) },
		"observe count":  prepare(pontoonpb.Observe_COUNT),
		"observe values": prepare(pontoonpb.Observe_VALUES),
	} {
		s := halfDeleted(t, 2*scanKeysMax, 1)
		if err := scan(s); !errors.Is(err, eval.ErrManyWrites) || s.request.keys != scanKeysMax+1 {
			t.Errorf("%s: %v after %d keys", name, err, s.request.keys)
		}
	}
}

// TestInheritedDeletionCountsInTurns: a new leader finds out in bounded steps where a deletion continues.
func TestInheritedDeletionCountsInTurns(t *testing.T) {
	const deleted, live, piece = 250, 750, 100
	s := halfDeleted(t, deleted, live)
	pl := &Pipeline{deps: &Deps{DeletionPiece: piece}}
	d := &spanDeletion{uncounted: []storage.SpanDelete{{Span: ids.UserSpace, At: 5, Op: 7, Limit: deleted + live}}}
	turns := 0
	for ; len(d.uncounted) > 0 && turns < 100; turns++ {
		if err := pl.countSpanDeletion(s, &preparedTxn{inherited: true, spanDeletion: d}); err != nil {
			t.Fatal(err)
		}
	}
	if turns != (deleted+live)/piece || len(d.left) != 1 {
		t.Fatalf("after %d turns: %+v", turns, d.left)
	}
	if got := d.left[0]; got.Op != 7+deleted || got.Limit != live || string(got.Span.Start) != string(numberedKey(200)) {
		t.Errorf("left: %+v", got)
	}
}
