package participant

import (
	"bytes"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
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

// TestRevocationPieces: checking the lock of a running revocation visits no pending write, and its keys stay locked
// until they are deleted.
func TestRevocationPieces(t *testing.T) {
	w, visits := newWorld(t), 0
	w.limits.DeletionPiece = 10
	p := w.load()
	p.Leases = leasestate.NewAttachments(nil, func(ids.Span) leasestate.Pending {
		return func(func(string, leasestate.Name) bool) { visits++ }
	})
	for i := range 5 {
		p.Leases.Applied(&eval.Write{Key: numberedKey(i), Version: storage.Version{Lease: 7}, Incarnation: 1})
	}
	attempt, lease, all := &pontoonpb.Attempt{Seq: 1}, &pontoonpb.LeaseName{Id: 7, Incarnation: 1}, wire.SpanToProto(ids.UserSpace)
	w.run(p, &pontoonpb.PrepareRequest{Attempt: attempt, Revoke: lease, RevokeSpan: all}, false)
	last := p.Evaluate(nil, nil, &Request{Op: &pontoonpb.ResolveRequest{
		Attempt: attempt, Commit: true, Revision: 2,
		Effects: &pontoonpb.Effects{Deletes: []*pontoonpb.SpanDelete{{Span: all, Count: 5, Lease: lease}}},
	}})
	blocked := func(from, to int) bool {
		span := ids.Span{Start: numberedKey(from), End: numberedKey(to)}
		return p.locks.Blocked(&locktable.Party{Locks: []locktable.Lock{{Span: span}}})
	}
	visits = 0
	if own, others := blocked(4, 5), blocked(5, 9); !own || others || visits > 0 {
		t.Errorf("its keys are locked: %v, others: %v; the pending writes were visited %d times", own, others, visits)
	}
	if p.Applied(last, nil); !p.LocksIdle() {
		t.Error("locks remain after the last piece")
	}
}
