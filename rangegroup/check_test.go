package rangegroup

import "testing"

// A hash counts as proof of an intact copy, on the strength of which another replica may be erased.
func TestQuarantinedReplicaReturnsNoHash(t *testing.T) {
	w := newUnprovenWorld(t, true)
	index := w.r.applied.Index
	w.r.checks.expect(index, 1, false)
	close(w.r.checks.at(index).taken)
	if _, _, err := w.h.Hash(t.Context(), w.r.id, index); err != nil {
		t.Fatal(err)
	}
	w.h.Quarantine(w.r.id, w.r.replica)
	if _, _, err := w.h.Hash(t.Context(), w.r.id, index); err == nil {
		t.Error("a quarantined replica has returned its hash")
	}
}
