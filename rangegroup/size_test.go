package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestDataSize: the size that a replica follows is always the one that a restarted replica would read.
func TestDataSize(t *testing.T) {
	w := newFeedWorld(t, 1)
	check := func(after string, measured bool) DataSize {
		t.Helper()
		view := w.h.engine.View()
		defer view.Close()
		want, err := findSplit(view, w.r.desc.Span)
		got := w.h.DataSize(3)
		if err != nil || got.Measured != measured || measured && (got.Bytes != want.Bytes || got.History > want.History) {
			t.Fatalf("after %s: %+v, want %+v: %v", after, got, want, err)
		}
		return got
	}
	w.many(50, 10)
	check("a restart", false)
	if _, err := w.h.FindSplitKey(3); err != nil {
		t.Fatal(err)
	}
	check("a scan", true)
	for rev := ids.Revision(11); rev <= 12; rev++ {
		w.entry(logentry.Header{Kind: logentry.Writes, First: rev, Last: rev},
			map[string]storage.Version{"a": {Mod: rev, Create: 11, Version: int64(rev - 10), Value: make([]byte, 1000)}})
		check("a put", true)
	}
	w.entry(logentry.Header{Kind: logentry.Steps, First: 13, Last: 13, Deletes: []storage.SpanDelete{{Span: span("k", "l"), At: 13}}}, nil)
	before := check("a deletion", true)
	newCollector(w.h).remove(w.r, collection{w.r.desc.Span, 0, 14})
	if after := check("a garbage collection", true); after.Bytes > before.Bytes/2 {
		t.Errorf("%d of %d bytes remain", after.Bytes, before.Bytes)
	}
	w.r.restored(machine{w.r}.SnapshotState(nil))
	check("a snapshot", false)
}
