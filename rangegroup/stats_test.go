package rangegroup

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/lineage"
	dto "github.com/prometheus/client_model/go"
)

// filledStatsWorld returns a world with one replica, whose statistics are known.
func filledStatsWorld(t *testing.T) (*statsWorld, *Replica) {
	w := newStatsWorld(t, 1)
	r := w.replicas[0]
	w.write(r, w.rng.Perm(statsKeys)...)
	w.scanAll(r)
	return w, r
}

// TestStatsNeedNoScan: sizes and counts stay exact without any scan, and a split needs only one bucket.
func TestStatsNeedNoScan(t *testing.T) {
	w, r := filledStatsWorld(t)
	check := func() {
		t.Helper()
		w.crash(0)
		r = w.replicas[0]
		total, known := r.stats.table.Load().Total()
		w.wantSum(r.desc.Span, total, known)
		if size := w.h.DataSize(r.id); !size.Measured || size.Bytes != uint64(total.Bytes) {
			t.Fatalf("the size is %+v, want %d bytes", size, total.Bytes)
		}
		if plan := r.stats.table.Load().Plan(r.desc.Span, w.revision, 0); !plan.Done() {
			t.Fatalf("a count has to read: %+v", plan)
		}
	}
	check()
	for k := range 50 {
		w.write(r, k*37%statsKeys)
	}
	check()
	w.deleteSpan(r, span("k010", "k030"))
	check()
	w.floor = w.revision
	w.compact(r)
	w.collect(r)
	r.process(&fakeGroup{})
	check()
	w.snapshot(r)
	check()
	w.split(0, append(statsKey(100), 'x'))
	for _, half := range w.replicas {
		plan := half.stats.table.Load().Plan(half.desc.Span, w.revision, 0)
		if len(plan.Walk) != 1 || w.count(plan.Walk[0].Span, w.revision) > statsKeys/8 {
			t.Fatalf("after a split, a count reads %v", plan.Walk)
		}
		w.scanAll(half)
	}
	w.merge(0)
	check()
}

// TestCountBesideLateCommit: a transaction commits outside the counted span, in the same bucket, after the view was pinned.
func TestCountBesideLateCommit(t *testing.T) {
	w, r := filledStatsWorld(t)
	w.deleteSpan(r, span("k000", "k001"))
	w.lock(0)
	w.read(r, span("k001", "l"), w.revision, w.resolve)
}

// TestCountBeforeMisleadingVersions: restored and very old histories have versions that do not change the count,
// although they seem to.
func TestCountBeforeMisleadingVersions(t *testing.T) {
	for key, v := range map[string]storage.Version{
		"\x00":   {Mod: 3, Tombstone: true},
		"absent": {Mod: 3, Op: 1, Tombstone: true},
		"live":   {Mod: 3, Op: 1, Create: 3, Version: 1},
	} {
		w, ws := newStatsWorld(t, 1), storage.NewWriteSet()
		ws.PutVersion(ids.UserKey([]byte("live")), &storage.Version{Mod: 2, Create: 2, Version: 1})
		ws.PutVersion(ids.UserKey([]byte(key)), &v)
		w.commit(func(b *storage.Batch) { w.must(b.ApplyWrites(ws.Bytes())) })
		w.scanAll(w.replicas[0])
		if part, err := w.h.Read(t.Context(), 3, ids.UserSpace, 2, eval.Query{CountOnly: true}); err != nil || part.Count != 1 {
			t.Errorf("%q: %d keys, want 1: %v", key, part.Count, err)
		}
	}
}

// TestCountBeforeLinkedVersions: links replace lookups, whatever has happened to a key since the revision.
func TestCountBeforeLinkedVersions(t *testing.T) {
	const last = 8
	w, ws := newStatsWorld(t, 1), storage.NewWriteSet()
	var want [last + 1]int64
	for k := range 500 {
		var old storage.Version
		for at := ids.Revision(2); at <= last; at++ {
			v, live := storage.Version{Mod: at, Create: at, Version: 1}, old.Version > 0
			v.Lineage.Link = lineage.First()
			if live {
				if v.Create, v.Version = old.Create, old.Version+1; w.rng.Intn(2) == 0 {
					v = storage.Version{Mod: at, Tombstone: true}
				}
				v.Lineage.Link = lineage.Link{Prev: old.Mod, PrevSize: 1, Unbroken: old.Lineage.Unbroken}
			}
			if w.rng.Intn(8) == 0 {
				v.Lineage.Link = lineage.Link{}
			}
			if w.rng.Intn(2) == 0 {
				ws.PutVersion(statsKey(k), &v)
				old = v
			}
			want[at] += min(old.Version, 1)
		}
	}
	w.commit(func(b *storage.Batch) { w.must(b.ApplyWrites(ws.Bytes())) })
	w.scanAll(w.replicas[0])
	for at := ids.Revision(2); at <= last; at++ {
		if part, err := w.h.Read(t.Context(), 3, ids.UserSpace, at, eval.Query{CountOnly: true}); err != nil || part.Count != want[at] {
			t.Errorf("revision %d: %d keys, want %d: %v", at, part.Count, want[at], err)
		}
	}
}

// TestCheckRepairsStats: the replica check reports a wrong count once, and has it corrected.
func TestCheckRepairsStats(t *testing.T) {
	w, r := filledStatsWorld(t)
	w.deleteSpan(r, span("k050", "k051"))
	w.revision++
	ws := storage.NewWriteSet()
	w.change(ws, 50, w.revision)
	w.commit(func(b *storage.Batch) { w.must(b.ApplyWrites(ws.Bytes())) })
	for range 2 {
		x, err := w.h.engine.NewExport(r.id)
		w.must(err)
		_, err = hash(t.Context(), r, x, &hashed{waiters: 1, superseded: t.Context()})
		x.Close()
		w.must(err)
		w.read(r, r.desc.Span, w.revision, nil)
		w.scanAll(r)
		var reported dto.Metric
		if w.must(w.h.metrics.statsMismatches.Write(&reported)); reported.GetCounter().GetValue() != 1 {
			t.Fatalf("mismatches: %v, want 1", &reported)
		}
	}
}

// TestSplitKeyFromStats: a large range finds a directory boundary near its middle without its data.
func TestSplitKeyFromStats(t *testing.T) {
	w := newStatsWorld(t, 1)
	threshold.Set("rangestats.bucketBytes", 2*stretchLeast)
	r, ws := w.replicas[0], storage.NewWriteSet()
	for i := range 1000 {
		key := fmt.Appendf(nil, "/r/%s/%d/%d", []string{"pods", "secrets"}[i/600], i%7, i)
		ws.PutVersion(ids.UserKey(key), &storage.Version{Mod: 2, Create: 2, Version: 1, Value: make([]byte, 1000)})
	}
	w.apply(r, append(logentry.Header{Kind: logentry.Writes, First: 2, Last: 2}.Append(nil), ws.Bytes()...))
	w.scanAll(r)
	w.commit(func(b *storage.Batch) { b.RemoveRange(r.id, r.replica, r.desc.Span) })
	if p, err := w.h.FindSplitKey(r.id); err != nil || p.Keys != 1000 || string(p.Middle) != string(ids.UserKey([]byte("/r/secrets/"))) {
		t.Errorf("%d keys, split at %q: %v", p.Keys, p.Middle, err)
	}
}
