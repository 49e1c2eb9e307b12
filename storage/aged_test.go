package storage

import (
	"bytes"
	"flag"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// These flags turn TestAgedStore into a quick comparison of variants. Run it with -v:
//
//	go test ./storage -v -run TestAgedStore -storage.aged.scale 16 -storage.aged.value 1000 -storage.aged.dir /var/tmp/aged
var (
	agedScale     = flag.Int("storage.aged.scale", 128, "TestAgedStore divides the data, and all sizes of the engine, by this")
	agedDataBytes = flag.Int("storage.aged.data", 3e9, "bytes of values in TestAgedStore, before scaling")
	agedValue     = flag.Int("storage.aged.value", 3000, "bytes per value in TestAgedStore")
	agedRandom    = flag.Bool("storage.aged.random", false, "TestAgedStore writes values that do not compress")
	agedCycles    = flag.Int("storage.aged.cycles", 1, "cycles that TestAgedStore measures")
	agedSeparate  = flag.Int("storage.aged.separate", 0, "TestAgedStore separates values from this size (default: the engine's)")
	agedDir       = flag.String("storage.aged.dir", "", "a new directory for TestAgedStore (default: in memory)")
)

const (
	agedRange ids.RangeID = 3
	// agedPutsPerEntry and agedBytesPerSecond resemble a node with 64 callers. The rate is scaled like the data.
	agedPutsPerEntry   = 8
	agedBytesPerSecond = 15e6
)

// agedStore writes to an engine as a replica does: each put reads its key's header, and is logged and then applied.
type agedStore struct {
	t          *testing.T
	e          *Engine
	rnd        *rand.Rand
	keys       int
	valueBytes int
	noise      []byte
	offsets    []int // of each key's value in noise
	revision   ids.Revision
	collected  ids.Revision
	index      uint64
}

// openAgedStore scales down the default engine of a node. It must run in a bubble.
func openAgedStore(t *testing.T, dataBytes int) *agedStore {
	threshold.Set("storage.baseLevelBytes", baseLevelBytes.Get() / *agedScale)
	threshold.Set("storage.tableBytes", tableBytes.Get() / *agedScale)
	if *agedSeparate > 0 {
		threshold.Set("storage.smallBlobValueBytes", *agedSeparate)
	}
	cfg := Config{
		Dir: "data", FS: vfs.NewMem(),
		CacheBytes: int64(768 << 20 / *agedScale), MemTableBytes: uint64(defaultMemTableBytes / *agedScale),
	}
	if *agedDir != "" {
		cfg.Dir = *agedDir
		cfg.FS = vfs.Default
	}
	s := &agedStore{t: t, e: must(Open(cfg)), rnd: newRand(t), valueBytes: *agedValue, noise: incompressible(32 << 20)}
	t.Cleanup(func() {
		check(t, s.e.Close())
		check(t, cfg.FS.RemoveAll(cfg.Dir))
		threshold.Reset()
	})
	check(t, s.e.Format.SeparateSmallValues())
	s.keys = dataBytes / *agedScale / s.valueBytes
	s.offsets = make([]int, s.keys)
	for i := range s.noise {
		if !*agedRandom && i/32%2 == 1 { // so that values compress to a little over half
			s.noise[i] = byte(i % 32)
		}
	}
	return s
}

// write makes as many puts as there are keys.
func (s *agedStore) write(keyOf func(n int) int) {
	entryTime := time.Duration(float64(agedPutsPerEntry*s.valueBytes**agedScale) / agedBytesPerSecond * float64(time.Second))
	for n := 0; n < s.keys; {
		w := NewWriteSet()
		view := s.e.View()
		inEntry := map[int]bool{}
		for end := min(s.keys, n+agedPutsPerEntry); n < end; n++ {
			if i := keyOf(n); !inEntry[i] {
				inEntry[i] = true
				s.put(view, w, i)
			}
		}
		view.Close()
		s.logAndApply(w.Bytes())
		w.Release()
		time.Sleep(entryTime)
	}
}

func (s *agedStore) put(view *View, w *WriteSet, i int) {
	key := benchKey(nil, i)
	previous, found, err := view.Latest(key)
	check(s.t, err)
	s.revision++
	s.offsets[i] = s.rnd.IntN(len(s.noise) - s.valueBytes)
	next := Version{Mod: s.revision, Create: s.revision, Version: 1, Value: s.value(i)}
	next.Lineage.Unbroken = true
	if found {
		next.Create = previous.Create
		next.Version = previous.Version + 1
		next.Lineage.Link = previous.Lineage.Next(previous.Mod)
	}
	w.PutVersion(key, &next)
}

func (s *agedStore) value(i int) []byte { return s.noise[s.offsets[i]:][:s.valueBytes] }

func (s *agedStore) logAndApply(writes []byte) {
	s.index++
	commit(s.t, s.e, false, func(b *Batch) {
		b.Append(agedRange, []*raftpb.Entry{entry(1, s.index, string(writes))}, s.index-1)
	})
	commit(s.t, s.e, false, func(b *Batch) {
		check(s.t, b.ApplyWrites(writes))
		b.Truncate(agedRange, s.index-1, EntryID{Term: 1, Index: s.index})
	})
}

// cycle overwrites random keys, and then removes all history.
func (s *agedStore) cycle() {
	s.write(func(int) int { return s.rnd.IntN(s.keys) })
	must(s.e.GC(s.t.Context(), ids.UserSpace, s.collected, s.revision))
	s.collected = s.revision
}

// agedCosts are the costs of cycles, per byte of the values that they have written.
type agedCosts struct {
	wal, flushed, compacted float64
	cpuPerPut               time.Duration
}

func (c agedCosts) written() float64 { return c.wal + c.flushed + c.compacted }

// age loads the keys, runs one cycle, and measures the following ones. Each of them pays for the cleanup of the one before.
func (s *agedStore) age(cycles int) agedCosts {
	s.write(func(n int) int { return n })
	s.cycle()
	before := s.e.Metrics()
	cpuBefore := cpu.Time()
	for range cycles {
		s.cycle()
	}
	after := s.e.Metrics()
	puts := cycles * s.keys
	valueBytes := float64(puts * s.valueBytes)
	return agedCosts{
		wal:       float64(after.WALWritten-before.WALWritten) / valueBytes,
		flushed:   float64(after.FlushedBytes-before.FlushedBytes) / valueBytes,
		compacted: float64(after.CompactedBytes-before.CompactedBytes) / valueBytes,
		cpuPerPut: (cpu.Time() - cpuBefore) / time.Duration(puts),
	}
}

// cpuPerKey returns the CPU time that a read of all keys takes for each.
func (s *agedStore) cpuPerKey(read func(*View)) time.Duration {
	view := s.e.View()
	defer view.Close()
	before := cpu.Time()
	read(view)
	return (cpu.Time() - before) / time.Duration(s.keys)
}

func (s *agedStore) list(view *View) {
	i := 0
	check(s.t, view.Scan(ids.UserSpace, s.revision, ScanOptions{}, func(key []byte, v *Version) bool {
		if !bytes.Equal(v.Value, s.value(i)) {
			s.t.Fatalf("%s does not have its last value", ids.KeyString(key))
		}
		i++
		return true
	}))
	if i != s.keys {
		s.t.Fatalf("listed %d keys, want %d", i, s.keys)
	}
}

func (s *agedStore) listKeys(view *View) {
	check(s.t, view.Scan(ids.UserSpace, s.revision, ScanOptions{RevisionsOnly: true}, func([]byte, *Version) bool { return true }))
}

func (s *agedStore) getRandomKeys(view *View) {
	for range s.keys {
		_, _, err := view.Get(benchKey(nil, s.rnd.IntN(s.keys)), s.revision, ScanOptions{})
		check(s.t, err)
	}
}

// TestAgedStore is `speed gigabytes` on one small engine. It counts the bytes that overwrites cost in the steady state.
func TestAgedStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openAgedStore(t, *agedDataBytes)
		costs := s.age(*agedCycles)
		liveBytes := float64(s.keys * s.valueBytes)
		peak := float64(s.e.DataBytes()) / liveBytes
		listTime := s.cpuPerKey(s.list)
		keysTime := s.cpuPerKey(s.listKeys)
		getTime := s.cpuPerKey(s.getRandomKeys)
		time.Sleep(time.Hour)
		atRest := float64(s.e.DataBytes()) / liveBytes
		t.Logf("written per byte: %.2f (WAL %.2f, flushes %.2f, compactions %.2f); stored per byte: %.2f with history, %.2f at rest",
			costs.written(), costs.wal, costs.flushed, costs.compacted, peak, atRest)
		t.Logf("CPU per key: put %v, get %v, list %v, keys-only list %v", costs.cpuPerPut, getTime, listTime, keysTime)

		if *agedValue != 3000 || *agedRandom || *agedSeparate > 0 {
			return // the limits are for the default shape
		}
		if costs.written() > 5 {
			t.Errorf("each byte of a value was written %.1f times, want at most 5\n%s", costs.written(), s.e.Levels())
		}
		if atRest > 1 {
			t.Errorf("values that compress to 0.58 take %.2f bytes per byte at rest, want at most 1", atRest)
		}
	})
}

// TestTenTimesTheData: a larger store has more levels, but a put must not cost much more.
func TestTenTimesTheData(t *testing.T) {
	longtest.Skip(t)
	measure := func(dataBytes int) (costs agedCosts) {
		synctest.Test(t, func(t *testing.T) { costs = openAgedStore(t, dataBytes).age(*agedCycles) })
		t.Logf("%d GB: %.2f bytes written per byte, and %v of CPU per put", dataBytes/1e9, costs.written(), costs.cpuPerPut)
		return costs
	}
	small, large := measure(1e9), measure(10e9)
	if large.written() > 1.5*small.written() {
		t.Errorf("the bytes written per byte grow from %.1f to %.1f, want at most by half", small.written(), large.written())
	}
}
