package rangestats

import (
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestCharge overwrites a key of one byte at each revision, while a backup delays garbage collection. Compacted history
// is never charged, and nearly all of the rest is.
func TestCharge(t *testing.T) {
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var a Account
		var r Revisions
		var peak int64
		for step := range 2000 {
			r.Newest += ids.Revision(rng.IntN(10))
			switch n := rng.IntN(500); {
			case n < 4:
				r.Compacted += ids.Revision(rng.Int64N(int64(r.Newest-r.Compacted) + 1))
			case n == 4:
				r.Collected = r.Compacted
			}
			got, want := a.Charge(Sum{Live: 1, Bytes: 1 + int64(r.Newest-r.Collected)}, r), 1+int64(r.Newest-r.Compacted)
			if peak = max(peak, want); got > want || got < want-peak/10-30 || len(a.accruals) > accrualsMax {
				t.Fatalf("seed %d, step %d, %+v: charged %d bytes, want %d; %d accruals", seed, step, r, got, want, len(a.accruals))
			}
			if got := new(Account).Charge(Sum{Live: 1, Bytes: 1 + int64(r.Newest-r.Collected)}, r); got > want {
				t.Fatalf("seed %d, step %d: a new leader charges %d bytes, want at most %d", seed, step, got, want)
			}
		}
	}
}
