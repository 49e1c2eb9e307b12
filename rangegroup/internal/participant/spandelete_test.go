package participant

import (
	"bytes"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestPiecesAreBounded: a piece ends after its share of keys, even if they are tombstones, or of key bytes.
func TestPiecesAreBounded(t *testing.T) {
	const piece = 100
	for _, tc := range []struct {
		version       storage.Version
		padding, want int
	}{
		{storage.Version{Mod: 2, Tombstone: true}, 0, piece},
		{storage.Version{Mod: 2, Create: 2, Version: 1}, pieceBytesMin / 32, 32},
	} {
		w, ws := newWorld(t), storage.NewWriteSet()
		w.limits.DeletionPiece = piece
		for i := range 2 * piece {
			ws.PutVersion(append(numberedKey(i), make([]byte, tc.padding)...), &tc.version)
		}
		w.apply(ws)
		view := w.engine.View()
		defer view.Close()
		h := &preparedTxn{spanDeletion: &spanDeletion{left: []storage.SpanDelete{{Span: ids.UserSpace, At: 5}}}}
		s, err := w.load().deleteSpans(new(overlay.Overlay).Over(view), h, nil)
		if err != nil {
			t.Fatal(err)
		}
		if end := s.Deletes[0].Span.End; !s.Partial() || !bytes.HasPrefix(end, numberedKey(tc.want)) {
			t.Errorf("the piece ends at %.20q, want key %d", end, tc.want)
		}
	}
}

// TestPiecesFollowReplicationTime: pieces grow on a slow network, and shrink again when it recovers.
func TestPiecesFollowReplicationTime(t *testing.T) {
	const perKey = 2 * time.Microsecond
	var z pieceSizer
	for _, tc := range []struct {
		replication time.Duration
		want        int64
	}{{time.Millisecond, 1000}, {10 * time.Millisecond, 4000}, {time.Second, 16000}, {time.Millisecond, 1000}} {
		var keys int64
		for range 10 {
			keys, _ = z.limits(Limits{DeletionPiece: 1000})
			z.committed = z.evaluated.Add(tc.replication)
			z.applied(z.committed.Add(time.Duration(keys) * perKey))
		}
		if keys != tc.want {
			t.Errorf("replication takes %v: %d keys, want %d", tc.replication, keys, tc.want)
		}
	}
}

// TestDeletionsShareTheNode: concurrent deletions queue behind each other's work and pauses.
func TestDeletionsShareTheNode(t *testing.T) {
	var pacer DeletionPacer
	for _, want := range []time.Duration{15, 40, 65} {
		if got := pacer.charge(time.Hour, 10, 1.5); got != want {
			t.Errorf("waits %v, want %v", got, want)
		}
	}
}
