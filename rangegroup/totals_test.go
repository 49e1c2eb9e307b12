package rangegroup

import (
	"errors"
	"runtime"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
)

// recount does what the host's recounter would, while the caller is the worker.
func (w *pipelineWorld) recount() {
	w.t.Helper()
	if w.h.recounts.next(recountSoon) != w.r {
		w.t.Fatal("the replica does not wait for a scan")
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.r.host.recounts.scan(w.t.Context(), w.r)
	}()
	for w.r.inbox.empty() {
		runtime.Gosched()
	}
	w.r.process(w.g)
	<-done
}

func TestTotals(t *testing.T) {
	w := newFeedWorld(t, 1)
	want := func(at ids.Revision, keys int64, fromTotal bool) {
		t.Helper()
		part, err := w.h.Read(t.Context(), 3, ids.UserSpace, at, eval.Query{CountOnly: true})
		if err != nil || part.Count != keys {
			t.Fatalf("at %d: %d keys, want %d: %v", at, part.Count, keys, err)
		}
		_, counter, _ := w.r.readPart(ids.UserSpace, at, 0, eval.Query{CountOnly: true})
		if scanned := counter != nil; scanned == fromTotal {
			t.Fatalf("at %d: scanned is %v", at, scanned)
		}
	}
	w.many(50, 10)
	want(10, 50, false)
	w.recount()
	w.entry(logentry.Header{Kind: logentry.Writes, First: 11, Last: 11},
		map[string]storage.Version{"a": {Mod: 11, Create: 11, Version: 1}})
	want(11, 51, true)
	want(10, 50, true)
	want(9, 0, false)

	deletes := []storage.SpanDelete{{Span: span("k", "l"), At: 12}}
	w.entry(logentry.Header{Kind: logentry.Steps, First: 12, Last: 12, Deletes: deletes}, nil)
	want(12, 1, false)
	w.recount()
	want(12, 1, true)

	// A snapshot brings another key.
	ws := storage.NewWriteSet()
	ws.PutVersion(ids.UserKey([]byte("b")), &storage.Version{Mod: 13, Create: 13, Version: 1})
	b := w.h.engine.NewBatch()
	defer b.Close()
	if err := errors.Join(b.ApplyWrites(ws.Bytes()), b.Commit(false)); err != nil {
		t.Fatal(err)
	}
	state := machine{w.r}.SnapshotState(nil)
	state.Applied.MaxRevision = 13
	w.r.restored(state)
	want(13, 2, false)
	w.recount()
	want(13, 2, true)
}
