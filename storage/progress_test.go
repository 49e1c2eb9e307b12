package storage

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// TestProgressSurvivesCrashes: a position that was reported as synced is never lost, with flushes and with batches that
// exceed a memtable. The peers' marks survive a kill at once, and a power failure after the next sync.
func TestProgressSurvivesCrashes(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	fs := storagetest.NewCrashFS(nil)
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var promised uint64
	var marks []byte
	for round := range 30 {
		e, err := Open(Config{Dir: "data", FS: fs, CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
		ok(err)
		if e.Progress.Opened() < promised {
			t.Fatalf("round %d: opened at %d, after %d was synced", round, e.Progress.Opened(), promised)
		}
		copies, err := e.Progress.LoadPeers()
		if ok(err); marks != nil && !slices.ContainsFunc(copies, func(c []byte) bool { return bytes.Equal(c, marks) }) {
			t.Fatalf("round %d: got the marks %q, expected %q", round, copies, marks)
		}
		for range rng.IntN(6) {
			b := e.NewBatch()
			b.set(appendNodeKey(nil, "a"), make([]byte, 1<<(4*rng.IntN(6))))
			ok(b.Commit(rng.IntN(2) == 0))
			b.Close()
		}
		marks = bytes.Repeat([]byte{byte(round)}, 1+rng.IntN(20))
		ok(e.Progress.SavePeers(marks))
		kept := 50 * rng.IntN(3)
		if before := max(e.Progress.Opened(), e.Progress.Synced()); kept < 100 {
			if ok(e.SetNodeValue("b", nil)); e.Progress.Synced() <= before {
				t.Fatalf("round %d: a synced write left the position at %d", round, before)
			}
		}
		promised, fs = max(promised, e.Progress.Synced()), fs.Crash(kept, rng)
		ok(e.Close())
	}
}
