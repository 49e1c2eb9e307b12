package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestImportOfMuchKeyedState: state by user key goes to tables as it arrives. It replaces exactly the old state of the
// range, which was wider.
func TestImportOfMuchKeyedState(t *testing.T) {
	threshold.Set("storage.importTableBytes", 4<<10)
	t.Cleanup(threshold.Reset)
	const kinds = 5
	span, old := userSpan("k3", "k6"), userSpan("k1", "k8")
	list := func(e *Engine, span ids.Span) (all []string) {
		v := e.View()
		defer v.Close()
		for kind := byte(1); kind <= kinds; kind++ {
			if err := v.ScanKeyed(kind, span, func(key, _, value []byte) bool {
				all = append(all, fmt.Sprintf("%d %q %x", kind, key, value))
				return true
			}); err != nil {
				t.Fatal(err)
			}
		}
		return all
	}
	for seed := range uint64(8) {
		rng, src, dst := rand.New(rand.NewPCG(seed, 0)), openTest(t, vfs.NewMem()), openTest(t, vfs.NewMem())
		fill := func(e *Engine, span ids.Span, counts ...int) {
			w := NewWriteSet()
			for kind := byte(1); kind <= kinds; kind++ {
				for range counts[rng.IntN(len(counts))] {
					w.PutKeyed(kind, ids.UserKey(fmt.Appendf(nil, "k%04d", rng.IntN(10000))), nil, fmt.Append(nil, rng.Uint64()))
				}
			}
			commit(t, e, true, func(b *Batch) { b.CreateRange(testState(3, span)); _ = b.ApplyWrites(w.Bytes()) })
		}
		fill(src, span, 0, 5, 3000)
		fill(dst, old, 300)
		put(t, src, "k4", 2, []byte("v"))
		outside := func() []string { return slices.Concat(list(dst, userSpan("k", "k1")), list(dst, userSpan("k8", "l"))) }
		neighbors := outside()

		s, chunks := exportAll(t, src, 3)
		imp := must(dst.NewImport(3, span))
		imp.smallMax = 1 << 10
		for _, c := range chunks {
			if err := imp.Add(c); err != nil || len(imp.small) > 2*imp.smallMax {
				t.Fatalf("seed %d: %d bytes in memory: %v", seed, len(imp.small), err)
			}
		}
		if err := imp.Finish(s, nil); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if got, want := list(dst, old), list(src, span); !slices.Equal(got, want) || !slices.Equal(outside(), neighbors) {
			t.Errorf("seed %d: %d records, want %d; %d of neighbors, want %d", seed, len(got), len(want), len(outside()), len(neighbors))
		}
		if err := errors.Join(src.Close(), dst.Close()); err != nil {
			t.Fatal(err)
		}
	}
}
