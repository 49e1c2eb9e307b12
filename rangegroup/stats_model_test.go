package rangegroup

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.etcd.io/raft/v3/raftpb"
)

var statsSeeds = flag.Int64("stats.seeds", 8, "seeds of the statistics' model test")

const statsKeys = 200

// statsWorld is one node with replicas that tile the keyspace. The test is their leader and their worker.
type statsWorld struct {
	t        *testing.T
	rng      *rand.Rand
	h        *Host
	replicas []*Replica // in key order
	lastID   ids.RangeID

	revision, floor ids.Revision
	versions        [statsKeys][]storage.Version // oldest first
	locked          map[int]ids.Revision         // keys of transactions that have a revision, but are not applied
	endScan         func()                       // of the scan in progress; may be nil
}

func newStatsWorld(t *testing.T, seed int64) *statsWorld {
	t.Cleanup(threshold.Reset)
	threshold.Set("rangestats.bucketBytes", 300<<(seed%3))
	threshold.Set("rangestats.recentMax", 4<<(seed%5))
	threshold.Set("keycount.stepKeys", 4)
	p := newFeedWorld(t, seed)
	return &statsWorld{t: t, rng: p.rng, h: p.h, replicas: []*Replica{p.r}, lastID: 3, revision: 1, floor: 1, locked: map[int]ids.Revision{}}
}

func statsKey(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "k%03d", i)) }

func (w *statsWorld) must(err error) {
	if w.t.Helper(); err != nil {
		w.t.Fatal(err)
	}
}

func (w *statsWorld) commit(fill func(*storage.Batch)) {
	b := w.h.engine.NewBatch()
	defer b.Close()
	fill(b)
	w.must(b.Commit(false))
}

func (w *statsWorld) apply(r *Replica, data []byte) {
	at := storage.EntryID{Term: InitialTerm, Index: r.applied.Index + 1}
	w.must(r.commitAndApply(&fakeGroup{}, []*raftpb.Entry{{Term: &at.Term, Index: &at.Index, Data: data}}))
	w.commit(func(b *storage.Batch) { b.Truncate(r.id, at.Index-1, at) })
}

func (w *statsWorld) open(id ids.RangeID) *Replica {
	s, _, err := w.h.engine.Range(id)
	w.must(err)
	r := expectedReplica(w.h, s) // without a claim, because the model's locks are not stored
	r.loadStats()
	r.setGroup(&fakeGroup{})
	return r
}

// crash drops what a replica has only in memory.
func (w *statsWorld) crash(i int) {
	w.replicas[i] = w.open(w.replicas[i].id)
	w.h.register(w.replicas...).Seal()
}

func (w *statsWorld) owner(k int) *Replica {
	return w.replicas[slices.IndexFunc(w.replicas, func(r *Replica) bool { return r.desc.Span.Contains(statsKey(k)) })]
}

func (w *statsWorld) liveAt(k int, at ids.Revision) (v storage.Version, live bool) {
	for _, v := range slices.Backward(w.versions[k]) {
		if v.Mod <= at {
			return v, !v.Tombstone
		}
	}
	return v, false
}

func (w *statsWorld) count(span ids.Span, at ids.Revision) (n int64) {
	for k := range statsKeys {
		if _, live := w.liveAt(k, at); live && span.Contains(statsKey(k)) {
			n++
		}
	}
	return n
}

// change creates, updates or deletes a key, sometimes twice in one revision.
func (w *statsWorld) change(ws *storage.WriteSet, k int, at ids.Revision) {
	for again := true; again; {
		v := storage.Version{Mod: at, Create: at, Version: 1, Value: make([]byte, w.rng.Intn(40))}
		if old, live := w.liveAt(k, at); live && w.rng.Intn(2) == 0 {
			v = storage.Version{Mod: at, Tombstone: true}
		} else if live {
			v.Create, v.Version = old.Create, old.Version+1
		}
		again = w.rng.Intn(10) == 0
		v.Replaced, v.Op = again, uint32(k%2)
		ws.PutVersion(statsKey(k), &v)
		w.versions[k] = append(w.versions[k], v)
	}
}

func (w *statsWorld) write(r *Replica, keys ...int) {
	w.revision++
	ws := storage.NewWriteSet()
	for _, k := range keys {
		if w.locked[k] == 0 && w.owner(k) == r {
			w.change(ws, k, w.revision)
		}
	}
	w.apply(r, append(logentry.Header{Kind: logentry.Writes, First: w.revision, Last: w.revision}.Append(nil), ws.Bytes()...))
}

func (w *statsWorld) lock(k int) {
	w.revision++
	w.locked[k] = w.revision
}

// resolve commits the transactions, below the revisions that were applied meanwhile.
func (w *statsWorld) resolve() {
	for _, k := range slices.Sorted(maps.Keys(w.locked)) {
		ws, at := storage.NewWriteSet(), w.locked[k]
		w.change(ws, k, at)
		w.apply(w.owner(k), append(logentry.Header{Kind: logentry.Steps, TxnFirst: at, TxnLast: at}.Append(nil), ws.Bytes()...))
	}
	clear(w.locked)
}

func (w *statsWorld) anySpan(r *Replica, keysMax int) ids.Span {
	k := w.rng.Intn(statsKeys)
	if span := r.desc.Span.Intersect(ids.Span{Start: statsKey(k), End: statsKey(k + 1 + w.rng.Intn(keysMax))}); !span.Empty() {
		return span
	}
	return r.desc.Span
}

func (w *statsWorld) deleteSpan(r *Replica, span ids.Span) {
	w.resolve()
	w.revision++
	at := w.revision
	for k := range statsKeys {
		if _, live := w.liveAt(k, at); live && span.Contains(statsKey(k)) {
			w.versions[k] = append(w.versions[k], storage.Version{Mod: at, Tombstone: true})
		}
	}
	w.apply(r, logentry.Header{Kind: logentry.Steps, TxnFirst: at, TxnLast: at, Deletes: []storage.SpanDelete{{Span: span, At: at}}}.Append(nil))
}

func (w *statsWorld) split(i int, key []byte) {
	r := w.replicas[i]
	if bytes.Equal(key, r.desc.Span.Start) {
		return
	}
	w.lastID++
	op := &pontoonpb.SplitRequest{Generation: uint64(r.desc.Generation), Key: key, NewRange: uint64(w.lastID)}
	w.apply(r, append([]byte{byte(logentry.Change)}, marshal(&pontoonpb.RangeChange{Kind: &pontoonpb.RangeChange_Split{Split: op}})...))
	w.replicas = slices.Insert(w.replicas, i+1, w.open(w.lastID))
	w.h.register(w.replicas...).Seal()
}

func (w *statsWorld) merge(i int) {
	left, right := w.replicas[i], w.replicas[i+1]
	right.halted.Store(true)
	op := &pontoonpb.AbsorbRequest{
		Generation: uint64(left.desc.Generation), Right: wire.DescriptorToProto(right.desc),
		GcFloor: int64(right.applied.GCFloor), MaxRevision: int64(right.applied.MaxRevision),
	}
	w.apply(left, append([]byte{byte(logentry.Change)}, marshal(&pontoonpb.RangeChange{Kind: &pontoonpb.RangeChange_Absorb{Absorb: op}})...))
	w.replicas = slices.Delete(w.replicas, i+1, i+2)
}

// snapshot replaces a replica with a later state of itself.
func (w *statsWorld) snapshot(r *Replica) {
	w.resolve()
	w.write(r, w.rng.Intn(statsKeys))
	w.writeUntracked(r)
	x, err := w.h.engine.NewExport(r.id)
	w.must(err)
	defer x.Close()
	in, err := w.h.engine.NewImport(r.id, r.desc.Span)
	w.must(err)
	w.must(errors.Join(x.Send(w.t.Context(), in.Add), in.Finish(x.State, nil)))
	r.restored(x.State)
	if _, known := r.stats.table.Load().Total(); !known {
		w.t.Fatal("a snapshot has left no statistics")
	}
}

// writeUntracked applies an entry as a release without statistics does.
func (w *statsWorld) writeUntracked(r *Replica) {
	defer r.stats.table.Store(r.stats.table.Swap(nil))
	w.write(r, w.rng.Perm(statsKeys)[:20]...)
}

func (w *statsWorld) compact(r *Replica) {
	w.resolve()
	w.floor += ids.Revision(w.rng.Int63n(int64(w.revision-w.floor) + 1))
	w.apply(r, logentry.Header{Kind: logentry.Floor, Last: w.floor}.Append(nil))
}

// collect removes garbage. The replica records that in its next turn.
func (w *statsWorld) collect(r *Replica) {
	if r.applied.Collected < r.applied.GCFloor {
		newCollector(w.h).remove(r, collection{r.desc.Span, r.applied.Collected, r.applied.GCFloor})
	}
}

// scan ends the scan in progress, and begins one of r if that is not nil.
func (w *statsWorld) scan(r *Replica) {
	if w.endScan != nil {
		w.endScan()
	}
	if w.endScan = nil; r == nil {
		return
	}
	table := r.stats.table.Load()
	if scan := table.BeginScan(); scan != nil {
		view := w.h.engine.View()
		w.endScan = func() {
			defer view.Close()
			w.must(view.ScanStats(scan.Builder, func(int) error { return nil }))
			table.EndScan(scan, true)
		}
	}
}

func (w *statsWorld) scanAll(r *Replica) {
	for w.scan(r); w.endScan != nil; {
		w.scan(r)
	}
	r.saveProgress()
}

// read counts a span. With between, it does so in a view that is older than the table.
func (w *statsWorld) read(r *Replica, span ids.Span, at ids.Revision, between func()) {
	w.t.Helper()
	for k, revision := range w.locked {
		if span.Contains(statsKey(k)) {
			at = min(at, revision-1)
		}
	}
	var part eval.Part
	var err error
	if between == nil {
		part, err = w.h.Read(w.t.Context(), r.id, span, at, eval.Query{CountOnly: w.rng.Intn(2) == 0, Limit: 2, Reverse: w.rng.Intn(4) == 0})
	} else {
		view := w.h.engine.View()
		defer view.Close()
		counted := countedView{view, r, r.stats.table.Load(), r.applied.Index, w.h.counts.Counter(headerView{view}, at, w.floor)}
		between()
		part.Count, err = counted.Count(span, at)
	}
	if want := w.count(span, at); err != nil || part.Count != want {
		w.t.Fatalf("%v has %d keys at revision %d of %d, want %d: %v", span, part.Count, at, w.revision, want, err)
	}
}

// audit compares the stored statistics with the data, as a replica check does.
func (w *statsWorld) audit(r *Replica) error {
	x, err := w.h.engine.NewExport(r.id)
	w.must(err)
	defer x.Close()
	audit, err := x.Audit()
	w.must(err)
	_, err = x.Hash(context.Background(), func() error { return nil })
	w.must(err)
	return audit.Repair(r.stats.table.Load())
}

func (w *statsWorld) step() {
	i := w.rng.Intn(len(w.replicas))
	r := w.replicas[i]
	switch n := w.rng.Intn(100); {
	case n < 35:
		w.write(r, w.rng.Perm(statsKeys)[:1<<w.rng.Intn(7)]...)
	case n < 45:
		w.lock(w.rng.Intn(statsKeys))
	case n < 65:
		w.scan(r)
	case n < 68:
		w.scanAll(r)
	case n < 70:
		w.deleteSpan(r, w.anySpan(r, 40))
	case n < 72:
		w.split(i, w.anySpan(r, 1).Start)
	case n < 76 && i > 0:
		w.merge(i - 1)
	case n < 78:
		r.stats.table.Load().Measure([]ids.Span{w.anySpan(r, 50)})
	case n < 81:
		w.compact(r)
	case n < 86:
		w.collect(r)
	case n < 91:
		r.process(&fakeGroup{})
	case n < 94:
		w.crash(i)
	case n < 95:
		w.snapshot(r)
	case n < 96: // a rollback, and a second upgrade
		w.writeUntracked(r)
		w.crash(i)
	default:
		w.must(w.audit(r))
	}
}

// wantSum checks the statistics of a span against a scan.
func (w *statsWorld) wantSum(span ids.Span, got rangestats.Sum, known bool) {
	w.t.Helper()
	view := w.h.engine.View()
	defer view.Close()
	want, err := findSplit(view, span)
	if keys := w.count(span, w.revision); err != nil || !known || got.Keys != keys || got.Bytes != int64(want.Bytes) {
		w.t.Fatalf("%v has %+v (known: %v), want %d keys and %d bytes: %v", span, got, known, keys, want.Bytes, err)
	}
}

// TestStatsModel: counts are exact whatever happens to a replica, and so are sizes after a replica check.
//
//longtest:search
func TestStatsModel(t *testing.T) {
	longtest.Skip(t)
	for seed := range *statsSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newStatsWorld(t, seed)
			defer w.scan(nil)
			for range 400 {
				w.step()
				r := w.owner(w.rng.Intn(statsKeys))
				past := func() ids.Revision { return max(w.floor, w.revision-ids.Revision(w.rng.Intn(1<<w.rng.Intn(7)))) }
				w.read(r, r.desc.Span, past(), nil)
				w.read(r, w.anySpan(r, statsKeys), past(), nil)
				if w.rng.Intn(8) == 0 {
					w.read(r, w.anySpan(r, statsKeys), past(), func() { w.resolve(); w.write(r, w.rng.Perm(statsKeys)[:30]...); w.scan(r) })
				}
			}
			for _, r := range w.replicas {
				w.scanAll(r)
				w.must(w.audit(r))
				table, spans := r.stats.table.Load(), []ids.Span{r.desc.Span, w.anySpan(r, 50)}
				table.Measure(spans)
				w.scanAll(r)
				sums, known := table.Measure(spans)
				for i, span := range spans {
					w.wantSum(span, sums[i], known)
				}
			}
		})
	}
}
