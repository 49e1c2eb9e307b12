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

// TestSuccessorCharge: a tenant pays for a quarter of the history that it has compacted, and for none of its predecessor's.
func TestSuccessorCharge(t *testing.T) {
	var a TenantAccount
	for i, step := range []struct {
		sum                  Sum
		newest, start, floor ids.Revision
		want                 int64
	}{
		{Sum{Live: 4000, Bytes: 4000}, 10, 5, 5, 4000},
		{Sum{Bytes: 4000}, 11, 5, 5, 4000},
		{Sum{Bytes: 4000}, 11, 20, 20, 0},
		{Sum{Live: 10, Bytes: 4400}, 30, 20, 20, 400},
		{Sum{Live: 10, Bytes: 4400}, 30, 20, 30, 100},
	} {
		unknown := Tenant{step.start, step.floor, func() (int64, bool) { return 0, false }}
		if got := a.Charge(step.sum, Revisions{Newest: step.newest}, unknown); got != step.want {
			t.Errorf("step %d: charged %d bytes, want %d", i, got, step.want)
		}
	}
	scanned := Tenant{20, 30, func() (int64, bool) { return 4000, true }}
	if got := new(TenantAccount).Charge(Sum{Live: 10, Bytes: 4400}, Revisions{Newest: 30}, scanned); got != 100 {
		t.Errorf("a new leader charges %d bytes, want 100", got)
	}
}
