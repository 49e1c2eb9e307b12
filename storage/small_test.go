package storage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// anyImportPath returns an Import.smallMax that makes a test's snapshot a table from the start, a table after a
// few records, or a batch.
func anyImportPath(rnd *rand.Rand) int { return []int{0, 100, 1 << 30}[rnd.IntN(3)] }

// rawRecords returns everything that an engine holds.
func rawRecords(t *testing.T, e *Engine) (all []string) {
	it := must(dbOf(e).NewIter(nil))
	for ok := it.First(); ok; ok = it.Next() {
		all = append(all, fmt.Sprintf("%x=%x", it.Key(), must(it.ValueAndErr())))
	}
	check(t, it.Close())
	return all
}

// fillReplica creates a replica with a log, keys that start with a prefix, and state by user key.
func fillReplica(t *testing.T, e *Engine, s RangeState, prefix string, keys int) {
	w := NewWriteSet()
	w.PutKeyed(KeyedKindMax, ids.UserKey([]byte(prefix)), nil, []byte("lock"))
	commit(t, e, false, func(b *Batch) {
		b.CreateRange(s)
		b.Append(s.Descriptor.ID, []*raftpb.Entry{entry(5, 11, prefix)}, 10)
		check(t, b.ApplyWrites(w.Bytes()))
	})
	for k := range keys {
		put(t, e, fmt.Sprint(prefix, k), 2, []byte("v"))
	}
}

// TestSmallReplicas: batches leave exactly the records that an ingest and range tombstones leave. They are used
// only if few records are replaced.
func TestSmallReplicas(t *testing.T) {
	for _, oldKeys := range []int{3, pointDeletesMax.Get()} {
		src, want, got := openTest(t, vfs.NewMem()), openTest(t, vfs.NewMem()), openTest(t, vfs.NewMem())
		fillReplica(t, src, testState(3, userSpan("a", "d")), "a1", 5)
		s, chunks := exportAll(t, src, 3)
		s.Replica = 9
		for e, smallMax := range map[*Engine]int{want: 0, got: smallSnapshotBytes.Get()} {
			fillReplica(t, e, testState(3, userSpan("a", "b")), "a", oldKeys)
			fillReplica(t, e, testState(4, userSpan("b", "f")), "e", 3)
			fillReplica(t, e, testState(5, userSpan("f", "g")), "f", oldKeys)
			fillReplica(t, e, testState(6, userSpan("g", "h")), "g", 3)
			imp := must(e.NewImport(3, s.Descriptor.Span))
			imp.smallMax = smallMax
			for _, c := range chunks {
				check(t, imp.Add(c))
			}
			check(t, imp.Finish(s, []ids.RangeID{4}))
		}
		commit(t, want, true, func(b *Batch) { b.RemoveRange(5, 1, userSpan("f", "g")) })
		check(t, got.EraseRange(5, 1, userSpan("f", "g")))
		if got, want := rawRecords(t, got), rawRecords(t, want); !slices.Equal(got, want) {
			t.Errorf("%d old keys: the engine has\n%v\nwant\n%v", oldKeys, got, want)
		}
		if ingested := got.db.Metrics().Ingest.Count > 0; ingested != (oldKeys == pointDeletesMax.Get()) {
			t.Errorf("%d old keys: ingested: %v", oldKeys, ingested)
		}
		for _, e := range []*Engine{src, want, got} {
			check(t, e.Close())
		}
	}
}
