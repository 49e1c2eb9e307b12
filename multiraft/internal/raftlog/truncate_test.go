package raftlog

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
)

func newTruncator() *Truncator {
	l := New(nil, &storage.RangeState{Descriptor: &ids.Descriptor{}}, nil)
	return new(NewTruncator(l, new(Budget), prometheus.NewCounter(prometheus.CounterOpts{Name: "truncations"})))
}

// apply appends and applies n entries.
func apply(tr *Truncator, n int, data []byte) {
	for range n {
		tr.log.Applied = storage.EntryID{Term: 1, Index: tr.log.last + 1}
		ents := []*raftpb.Entry{{Term: new(uint64(1)), Index: new(tr.log.Applied.Index), Data: data}}
		tr.log.Append(ents)
		tr.Applied(ents)
	}
}

// TestKeptLog lets a replica hold the log forever, at various write rates. The log is kept up to its limit, and no further.
func TestKeptLog(t *testing.T) {
	const none, gib = math.MaxUint64, 1 << 30
	for _, c := range []struct {
		name                    string
		live, copied            uint64
		rangeBytes, free, limit int64
	}{
		{"a live follower of a small range", 0, none, 1 << 20, 100 * gib, 256 << 20},
		{"a live follower of a large range", 0, none, 4 * gib, 100 * gib, 4 * gib},
		{"a live follower, on a small disk", 0, none, 4 * gib, 3 * gib, gib},
		{"a copy", none, 0, 1 << 20, 21 * gib, 10 * gib},
		{"a copy off a full disk", none, 0, 1 << 20, 300 << 20, 100 << 20},
		{"a replica that is down", none, none, 4 * gib, 100 * gib, gib},
		{"a replica that is down, on a small disk", none, none, 8 * gib, 4 * gib, gib},
	} {
		for seed := range uint64(4) {
			rng, tr := rand.New(rand.NewPCG(seed, 0)), newTruncator()
			tr.SnapshotBytes = func(ids.RangeID) int64 { return c.rangeBytes }
			tr.budget.DiskFree = func() (uint64, uint64, error) { return uint64(c.free - tr.bytes + tr.deleted), 200 * gib, nil }
			for data, perTick := make([]byte, 1<<(18+rng.IntN(3))), 1+rng.IntN(8); tr.bytes < 3*c.limit; {
				apply(tr, perTick, data)
				tr.log.DropTail(tr.log.last)
				tr.Tick()
				tr.TruncateOld(c.live, c.copied, 10)
				early := tr.bytes < c.limit*9/10 && tr.deleted > 0
				if kept := tr.bytes - tr.deleted; early || kept > c.limit*5/4 || len(tr.marks) > marksMax {
					t.Fatalf("%s, seed %d: %d of %d MiB are kept, with %d marks", c.name, seed, kept>>20, tr.bytes>>20, len(tr.marks))
				}
			}
		}
	}
}

// TestLogsShareBudget: however many logs are held, together they take half of the spare space. Those for a replica that is
// down leave a part of that to a copy, even once their groups sleep.
func TestLogsShareBudget(t *testing.T) {
	const none, reserve, spare = math.MaxUint64, 100 << 20, 600 << 20
	data := make([]byte, 256<<10)
	for _, groups := range []int{1, 3, 8, 200} {
		for _, sleep := range []bool{false, true} {
			var all []*Truncator
			kept := func() (bytes int64) {
				for _, tr := range all {
					bytes += tr.bytes - tr.deleted
				}
				return bytes
			}
			budget := &Budget{DiskFree: func() (uint64, uint64, error) { return uint64(reserve + spare - kept()), 20 * reserve, nil }}
			add := func() *Truncator {
				tr := newTruncator()
				tr.budget = budget
				tr.SnapshotBytes = func(ids.RangeID) int64 { return 4 << 30 }
				all = append(all, tr)
				return tr
			}
			write := func(tr *Truncator, copied uint64) {
				apply(tr, 1, data)
				tr.log.DropTail(tr.log.last)
				tr.Tick()
				tr.TruncateOld(none, copied, 1)
				if kept() > spare/2*5/4 {
					t.Fatalf("%d groups, sleep=%v: the logs take %d MiB", groups, sleep, kept()>>20)
				}
			}
			for range groups {
				tr := add()
				for range spare / len(data) / groups {
					if sleep {
						write(tr, none)
					} else {
						write(tr, 0)
					}
				}
				if sleep {
					tr.TruncateIdle()
				}
			}
			if sleep {
				copying := add()
				for copying.bytes < spare/8 {
					write(copying, 0)
				}
				if copying.deleted > 0 {
					t.Errorf("%d sleeping groups have left a copy no space for its log", groups)
				}
			}
			for _, tr := range all {
				tr.Reset()
			}
			if used := budget.used.Load(); used != 0 {
				t.Errorf("%d groups, sleep=%v: removed logs use %d bytes of the budget", groups, sleep, used)
			}
		}
	}
}

// TestLogForReplicaThatIsDown: the log is kept up to a quarter of the range's size, whether or not the group sleeps
// meanwhile. After that it is of no use.
func TestLogForReplicaThatIsDown(t *testing.T) {
	const rangeBytes, down = 64 << 20, 5
	for seed := range uint64(8) {
		rng, tr := rand.New(rand.NewPCG(seed, 0)), newTruncator()
		tr.SnapshotBytes = func(ids.RangeID) int64 { return rangeBytes }
		for data := make([]byte, 1<<(12+rng.IntN(4))); tr.bytes < rangeBytes; {
			apply(tr, 1+rng.IntN(4), data)
			tr.log.DropTail(tr.log.last)
			tr.Replicated = min(tr.log.last, down) * (seed % 2) // a new leader does not know what it has
			tr.Tick()
			if tr.TruncateOld(math.MaxUint64, math.MaxUint64, 10); rng.IntN(50) < int(seed) {
				tr.TruncateIdle()
			}
			early := tr.bytes < rangeBytes/4 && tr.log.truncated.Index > down
			if kept := tr.bytes - tr.deleted; early || tr.bytes > rangeBytes/3 && kept > 2*KeepBytes {
				t.Fatalf("seed %d: %d of %d bytes are kept, after index %d", seed, kept, tr.bytes, tr.log.truncated.Index)
			}
		}
	}
}

func TestPendingTruncationsMerge(t *testing.T) {
	tr := newTruncator()
	apply(tr, 9, make([]byte, MarkBytes))
	for _, step := range []struct{ from, to uint64 }{{0, 4}, {4, 8}} {
		for _, tr.Replicated = range []uint64{step.to - 1, step.to, step.to - 2} {
			tr.TruncateReplicated()
		}
		if p := tr.TakePending(); p.From != step.from || p.To.Index != step.to || tr.HasPending() {
			t.Errorf("got %+v, want %+v once", p, step)
		}
	}
}

func TestTruncateIdle(t *testing.T) {
	for _, test := range []struct {
		name          string
		entries, size int
		replicated    uint64
		want          bool
	}{
		{"too small", IdleEntries - 1, 1, IdleEntries - 1, false},
		{"many entries", IdleEntries, 1, IdleEntries, true},
		{"many bytes", 1, idleBytes, 1, true},
		{"needed by a replica", IdleEntries, idleBytes, IdleEntries - 1, false},
		{"too large to keep", 1, KeepBytes, 0, true},
	} {
		tr := newTruncator()
		apply(tr, test.entries, make([]byte, test.size))
		tr.Replicated = test.replicated
		if tr.TruncateIdle(); tr.HasPending() != test.want {
			t.Errorf("%s: truncated is %v", test.name, !test.want)
		}
	}
}

func TestTrimTail(t *testing.T) {
	for _, test := range []struct {
		size   int
		needed uint64
		want   int
	}{{1, 3, 7}, {1, math.MaxUint64, 2}, {TailBytesMax, 3, 2}} {
		tr := newTruncator()
		apply(tr, 10, make([]byte, test.size))
		tr.log.Applied.Index = 8
		if tr.log.TrimTail(func() uint64 { return test.needed }); len(tr.log.tail) != test.want {
			t.Errorf("%+v: %d entries remain", test, len(tr.log.tail))
		}
	}
}

// TestTruncateBeyond makes a follower need a snapshot, and keeps what later followers and copies need.
func TestTruncateBeyond(t *testing.T) {
	const none = math.MaxUint64
	for _, c := range []struct {
		name                string
		asleep              bool
		index, copied, want uint64
	}{
		{name: "the next entry", index: 3, copied: none, want: 4},
		{name: "a copy is further", index: 3, copied: 4, want: 4},
		{name: "a copy needs it", index: 3, copied: 3, want: 0},
		{name: "it is not applied", index: 10, copied: none, want: 0},
		{name: "without marks", asleep: true, index: 3, copied: none, want: 10},
	} {
		tr := newTruncator()
		apply(tr, 10, make([]byte, MarkBytes))
		if c.asleep {
			tr.TruncateIdle()
		}
		tr.TruncateBeyond(c.index, c.copied)
		if got := tr.TakePending().To.Index; got != c.want {
			t.Errorf("%s: the log is truncated to %d, want %d", c.name, got, c.want)
		}
	}
}
