package raftlog

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Raft counts the bytes of entries when it passes them to Apply, and again after that. If the log changed
// them in between, the difference would stay forever. In the end, raft would pass no entries at all.
func TestEntriesOutliveTheTail(t *testing.T) {
	entries := func(term uint64) (ents []*raftpb.Entry) {
		for i := range uint64(10) {
			ents = append(ents, &raftpb.Entry{Term: new(term), Index: new(11 + i), Data: make([]byte, 100)})
		}
		return ents
	}
	for _, test := range []struct {
		name string
		then func(l *Log)
	}{
		{"truncated", func(l *Log) { l.truncate(storage.EntryID{Term: 5, Index: 20}) }},
		{"trimmed", func(l *Log) { l.DropTail(15) }},
		{"overwritten", func(l *Log) { l.Append(entries(6)) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			l := &Log{r: ids.FirstUserRange}
			l.Reset(storage.EntryID{Term: 5, Index: 10})
			l.Append(entries(5))
			all, err := l.Entries(11, 21, math.MaxUint64)
			if err != nil {
				t.Fatal(err)
			}
			some, err := l.Entries(11, 21, 300)
			if err != nil || len(some) == 0 || len(some) == len(all) {
				t.Fatalf("%d of %d entries within 300 bytes, %v", len(some), len(all), err)
			}
			test.then(l)
			for i, e := range append(all, some...) {
				if e == nil || e.GetTerm() != 5 {
					t.Fatalf("entry %d that was handed out became %v", i, e)
				}
			}
		})
	}
}

// TestLogAgreesWithMemoryStorage compares Log with the library's own raft.Storage, through appends,
// overwrites, truncations and restarts.
func TestLogAgreesWithMemoryStorage(t *testing.T) {
	engine, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		state := &storage.RangeState{Descriptor: &ids.Descriptor{ID: ids.RangeID(seed + 1)}}
		l, want, term := New(engine, state, nil), raft.NewMemoryStorage(), uint64(1)
		for step := range 60 {
			b, first := engine.NewBatch(), l.truncated.Index+1
			at := first + rng.Uint64N(l.last+2-first) // up to one past the end
			switch k := rng.IntN(8); {
			case k < 5:
				if k > 0 {
					at = l.last + 1
				} else {
					term++
				}
				var entries []*raftpb.Entry
				for i := range 1 + rng.Uint64N(4) {
					entries = append(entries, &raftpb.Entry{Index: new(at + i), Term: new(term), Data: []byte{byte(step)}})
				}
				b.Append(l.r, entries, l.last)
				l.Append(entries)
				err = want.Append(entries)
			case k == 5 && at <= l.last:
				to := storage.EntryID{Index: at}
				to.Term, _ = want.Term(at)
				b.Truncate(l.r, l.truncated.Index, to)
				l.truncate(to)
				err = want.Compact(at)
			case k == 6:
				l.DropTail(at)
			default:
				state.Truncated, state.Last = l.truncated, l.last
				l = New(engine, state, nil)
			}
			if err := errors.Join(err, b.Commit(false), compareLogs(l, want, rng)); err != nil {
				t.Fatalf("seed %d, step %d: %v", seed, step, err)
			}
			b.Close()
		}
	}
}

func compareLogs(got, want raft.Storage, rng *rand.Rand) error {
	first, _ := want.FirstIndex()
	last, _ := want.LastIndex()
	gotFirst, _ := got.FirstIndex()
	if gotLast, _ := got.LastIndex(); gotFirst != first || gotLast != last {
		return fmt.Errorf("the log is [%d, %d], want [%d, %d]", gotFirst, gotLast, first, last)
	}
	for range 5 {
		i := rng.Uint64N(last + 2)
		term, err := got.Term(i)
		if wantTerm, wantErr := want.Term(i); term != wantTerm || err != wantErr {
			return fmt.Errorf("Term(%d) = %d, %v, want %d, %v", i, term, err, wantTerm, wantErr)
		}
		if i > last {
			continue
		}
		hi, limit := i+1+rng.Uint64N(last+1-i), []uint64{0, math.MaxUint64}[rng.IntN(2)]
		entries, err := got.Entries(i, hi, limit)
		wantEntries, wantErr := want.Entries(i, hi, limit)
		if err != wantErr || !slices.EqualFunc(entries, wantEntries, func(a, b *raftpb.Entry) bool {
			return a.GetIndex() == b.GetIndex() && a.GetTerm() == b.GetTerm() && slices.Equal(a.GetData(), b.GetData())
		}) {
			return fmt.Errorf("Entries(%d, %d, %d) = %v, %v, want %v, %v", i, hi, limit, entries, err, wantEntries, wantErr)
		}
	}
	return nil
}

// TestRecoverCommit: in random logs, the commit index rises to the second-to-last configuration change, and
// never to the last one, which may still be overwritten. Some logs take several reads.
func TestRecoverCommit(t *testing.T) {
	engine, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		l := &Log{engine: engine, r: ids.RangeID(seed + 1), last: 1 + rng.Uint64N(12)}
		stored := rng.Uint64N(l.last + 1)
		var entries []*raftpb.Entry
		var changes []uint64
		for i := uint64(1); i <= l.last; i++ {
			e := &raftpb.Entry{Index: new(i), Term: new(uint64(1)), Type: raftpb.EntryNormal.Enum()}
			if rng.IntN(3) == 0 {
				e.Type, changes = raftpb.EntryConfChangeV2.Enum(), append(changes, i)
			} else if rng.IntN(10) == 0 {
				e.Data = make([]byte, scanBytesMax)
			}
			entries = append(entries, e)
		}
		b := engine.NewBatch()
		b.Append(l.r, entries, 0)
		if err := b.Commit(false); err != nil {
			t.Fatal(err)
		}
		b.Close()
		want := stored
		if len(changes) > 1 {
			want = max(stored, changes[len(changes)-2])
		}
		if got, err := l.RecoverCommit(stored); got != want || err != nil {
			t.Errorf("seed %d: stored %d, changes %v: got %d, %v, want %d", seed, stored, changes, got, err, want)
		}
	}
}
