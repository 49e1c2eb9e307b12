package storage

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestHashReusesItsChunk: a consistency check allocates about one chunk, however many it reads.
func TestHashReusesItsChunk(t *testing.T) {
	const valueBytes, chunks = 4000, 16
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	commit(t, e, true, func(b *Batch) { b.CreateRange(testState(3, userSpan("a", ""))) })
	for i := range chunks * chunkBytesMax / valueBytes {
		put(t, e, fmt.Sprint("a", i), ids.Revision(2+i), make([]byte, valueBytes))
	}
	x := must(e.NewExport(3))
	defer x.Close()
	// Only the first chunk may allocate. The engine's background work counts too, so a few others do.
	var stats runtime.MemStats
	var before uint64
	allocating := 0
	must(x.Hash(t.Context(), func() error {
		runtime.ReadMemStats(&stats)
		if stats.TotalAlloc-before >= chunkBytesMax {
			allocating++
		}
		before = stats.TotalAlloc
		return nil
	}))
	if allocating > chunks/2 {
		t.Errorf("%d of %d chunks allocated their size", allocating, chunks)
	}
}
