package leasestate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestIndexModel compares every query with a map from keys to leases.
func TestIndexModel(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 1))
		key := func() string { return fmt.Sprintf("%0*d", 2, rng.IntN(30)) }
		lease := func() Name { return Name{1 + rng.Int64N(2), 1 + rng.Uint64N(2)} }
		var x Index
		applied, pending := map[string]Name{}, map[string]Name{}
		for range rng.IntN(80) {
			k := key()
			x.Detach(applied[k].ID, []byte(k))
			if delete(applied, k); rng.IntN(4) > 0 {
				applied[k] = lease()
				x.Attach(applied[k], []byte(k))
			}
		}
		after := maps.Clone(applied)
		for range rng.IntN(10) {
			k := key()
			pending[k] = []Name{{}, lease(), {ID: applied[k].ID}}[rng.IntN(3)]
			if after[k] = pending[k]; pending[k] == (Name{ID: applied[k].ID}) {
				after[k] = applied[k]
			}
		}
		name, span := lease(), ids.Span{Start: []byte(key()), End: []byte(key())}
		if rng.IntN(2) == 0 {
			span = ids.Span{Start: []byte("0"), End: []byte("9")}
		}
		of := func(m map[string]Name) []string {
			return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(k string) bool { return m[k] != name || !span.Contains([]byte(k)) })
		}
		want, keys := of(after), x.Keys(name, span, maps.All(pending))
		maxKeys, maxBytes := 1+rng.IntN(10), rng.IntN(20)
		fit := min(len(want), maxKeys, max(1, maxBytes/2))
		page, more := keys.Page(maxKeys, maxBytes)
		if fmt.Sprintf("%s", page) != fmt.Sprint(want[:fit]) || more != (fit < len(want)) || keys.Count() != int64(len(want)) {
			t.Fatalf("seed %d: page %s, more %v, count %d; want %d of %s", seed, page, more, keys.Count(), fit, want)
		}
		if got := x.Overlaps(name, span, maps.All(pending)); got != (len(want)+len(of(applied)) > 0) {
			t.Fatalf("seed %d: overlaps: %v; the keys are %s, and will be %s", seed, got, of(applied), want)
		}
		for k, n := range applied {
			x.Detach(n.ID, []byte(k))
		}
		if len(x.leases) > 0 {
			t.Fatalf("seed %d: leases without keys are left: %v", seed, x.leases)
		}
	}
}
