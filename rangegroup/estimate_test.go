package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// TestEstimate: whole buckets and the edges of a span add up to its keys, whether the statistics know them or not.
func TestEstimate(t *testing.T) {
	w := newLargeWorld(t, 1)
	span := ids.UserSpan([]byte("k010"), []byte("k190"))
	view := w.h.engine.View()
	defer view.Close()
	want, err := view.Count(span, 1<<62)
	if err != nil || want == 0 {
		t.Fatal(want, err)
	}
	for _, known := range []bool{false, true} {
		if w.r.stats.table.Store(rangestats.Unknown(ids.UserSpace)); known {
			w.scan()
		}
		if keys, bytes, err := w.h.Estimate(span, 1_000_000); keys != want || bytes == 0 || err != nil {
			t.Errorf("known=%v: %d keys of %d bytes, %v; want %d keys", known, keys, bytes, err, want)
		}
	}
	if _, _, err := w.h.Estimate(ids.SystemSpan, 1); err == nil {
		t.Error("keys without a local replica are estimated")
	}
}
