package pipeline

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"github.com/pontoon-kv/pontoon/storage"
)

func TestPiecesStayOutOfOverlay(t *testing.T) {
	for want, step := range []*participant.Step{{Deletes: []storage.SpanDelete{{}}}, {}} {
		pl, writes := &Pipeline{}, []eval.Write{{Key: ids.UserKey([]byte("a"))}}
		pl.admit(&batch{}, &item{p: &Proposal{Kind: &request.Kind{}}, txn: step, fixed: 2, result: eval.Result{Writes: writes}})
		if got := pl.overlay.Len(); got != want {
			t.Errorf("piece: %v; the overlay has %d keys, want %d", step.Piece(), got, want)
		}
	}
}
