package storage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestHistory: the history at a floor is what a compaction at that floor leaves, also if nothing was
// collected yet.
func TestHistory(t *testing.T) {
	rnd := newRand(t)
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	m := mvccModel{}
	rev := ids.Revision(1)
	for range 60 {
		for range 50 {
			rev += ids.Revision(1 + rnd.IntN(3))
			m.write(t, rnd, e, ids.UserSpace, rev)
		}
		if rnd.IntN(5) == 0 {
			if err := e.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		floor := ids.Revision(rnd.Int64N(int64(rev)))
		to := floor + ids.Revision(rnd.Int64N(int64(rev-floor)+1))
		left := mvccModel{}
		for k, versions := range m {
			left[k] = slices.Clone(versions)
		}
		left.gc(ids.UserSpace, floor)
		var got, want []string
		for _, k := range left.keys() {
			for _, ver := range left[k] {
				if ver.Mod <= to {
					want = append(want, fmt.Sprint(k, ver.Mod, ver.Op, ver.Tombstone))
				}
			}
		}
		v := e.View()
		err := v.History(ids.UserSpace, floor, to, func(key []byte, ver *Version) bool {
			got = append(got, fmt.Sprint(string(key), ver.Mod, ver.Op, ver.Tombstone))
			return true
		})
		v.Close()
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("history at floor %d up to %d: %v, got %q, want %q", floor, to, err, got, want)
		}
	}
}

// TestPreceding compares one pass with point reads, in memtables and tables.
func TestPreceding(t *testing.T) {
	rnd := newRand(t)
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	m := mvccModel{}
	for rev := ids.Revision(2); rev < 1000; rev++ {
		m.write(t, rnd, e, ids.UserSpace, rev)
		if rnd.IntN(100) == 0 {
			if err := e.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		v, at, stopped := e.View(), 2+ids.Revision(rnd.Int64N(int64(rev-1))), false
		var keys [][]byte
		var got, want []string
		for _, k := range m.keys() {
			written := slices.ContainsFunc(m[k], func(ver Version) bool { return ver.Mod == at })
			if !written && rnd.IntN(2*len(m)) > 0 {
				continue
			}
			if keys, stopped = append(keys, []byte(k)), stopped || !written; !stopped {
				ver, live, err := v.Get([]byte(k), at-1, ScanOptions{})
				want = append(want, fmt.Sprint(k, live, ver.Mod, ver.Value, err))
			}
		}
		err := v.Preceding(keys, at, func(key []byte, ver *Version) bool {
			if ver.Tombstone {
				ver = &Version{Tombstone: true}
			}
			got = append(got, fmt.Sprint(string(key), !ver.Tombstone, ver.Mod, ver.Value, nil))
			return true
		})
		v.Close()
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("before %d: %v, got %q, want %q", at, err, got, want)
		}
	}
}

// TestKeyedHistory: the reads that replays use agree with a scan and with Get, wherever the versions are stored.
func TestKeyedHistory(t *testing.T) {
	rnd := newRand(t)
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	m := mvccModel{}
	text := func(key []byte, ver *Version) string {
		if ver.Tombstone {
			return fmt.Sprintf("%q deleted", key)
		}
		return fmt.Sprintf("%q@%d=%x", key, ver.Mod, ver.Value)
	}
	for rev := ids.Revision(2); rev < 400; rev++ {
		m.write(t, rnd, e, ids.UserSpace, rev)
		if rnd.IntN(50) == 0 {
			if err := e.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		v, from := e.View(), ids.Revision(rnd.Int64N(int64(rev)))
		to := from + ids.Revision(rnd.IntN(40))
		var keys [][]byte
		var got, want, gotRevisions, wantRevisions []string
		for _, k := range m.keys() {
			key, oldest := []byte(k), ids.Revision(0)
			keys = append(keys, key)
			must(0, v.VersionsOf([][]byte{key}, from, to, func(_ []byte, ver *Version) bool {
				want, oldest = append(want, text(key, ver)), ver.Mod
				wantRevisions = append(wantRevisions, fmt.Sprint(key, ver.Mod))
				return true
			}))
			prev, applied, err := v.Previous(key, max(oldest, from+1))
			if err != nil || applied != (oldest > 0) && to > from {
				t.Fatalf("%q at %d: applied %v, %v", key, oldest, applied, err)
			}
			if oldest > 0 {
				ver, live, err := v.Get(key, oldest-1, ScanOptions{})
				ver.Tombstone = !live
				if want = append(want, text(key, &ver)); err != nil || text(key, &prev) != text(key, &ver) {
					t.Fatalf("before %d: got %s, want %s, %v", oldest, text(key, &prev), text(key, &ver), err)
				}
			}
		}
		must(0, v.VersionsAndPrevious(keys, from, to, func() bool { return true }, func(key []byte, ver *Version) bool {
			got = append(got, text(key, ver))
			return true
		}))
		must(0, v.Revisions(ids.UserSpace, from, to, func(key []byte, ver *Version) bool {
			gotRevisions = append(gotRevisions, fmt.Sprint(key, ver.Mod))
			return true
		}))
		v.Close()
		if !slices.Equal(got, want) || !slices.Equal(gotRevisions, slices.Compact(wantRevisions)) {
			t.Fatalf("in (%d, %d]: got %q and %q, want %q and %q", from, to, got, gotRevisions, want, wantRevisions)
		}
	}
}

// TestReplayReads: listing the revisions of a span loads no values. Reading a key's event with its previous version takes
// one seek, loads these two values, and reads as many blocks however many keys the span has.
func TestReplayReads(t *testing.T) {
	const events = 20
	value := make([]byte, blobValueBytes)
	var blocks []int64
	for _, n := range []int{100, 1000} {
		cfg := testConfig(vfs.NewMem())
		cfg.MemTableBytes = 32 << 20
		e := must(Open(cfg))
		defer e.Close()
		must(0, e.SeparateValues())
		name := func(i int) string { return fmt.Sprintf("k%04d", i%n) }
		for i := range 2 * n {
			put(t, e, name(i), ids.Revision(2+i), value)
		}
		must(0, e.Flush())
		v, from, to := e.View(), ids.Revision(1+n), ids.Revision(1+2*n)
		defer v.Close()
		cost := func(read func()) int64 {
			before := e.db.Metrics().BlockCache
			pinOf(v).ResetStats()
			read()
			after := e.db.Metrics().BlockCache
			return after.Hits + after.Misses - before.Hits - before.Misses
		}
		check := func(what string) {
			stats := pinOf(v).Stats()
			seeks, bytes := stats.ForwardSeekCount[pebble.InterfaceCall], stats.InternalStats.SeparatedPointValue.ValueBytesFetched
			if values := int(bytes) / len(value); seeks != events || values != map[string]int{"replay": 2, "Previous": 1}[what]*events {
				t.Errorf("%s of %d events: %d seeks and %d values", what, events, seeks, values)
			}
		}
		var keys [][]byte
		for i := range events {
			keys = append(keys, ids.UserKey([]byte(name(i*n/events))))
		}
		all := func([]byte, *Version) bool { return true }
		if got := cost(func() { must(0, v.Revisions(ids.UserSpace, from, to, all)) }); got > int64(10+n/20) {
			t.Errorf("%d blocks for the revisions of %d keys", got, n)
		}
		blocks = append(blocks, cost(func() { must(0, v.VersionsAndPrevious(keys, from, to, func() bool { return true }, all)) }))
		check("replay")
		cost(func() {
			for i, key := range keys {
				_, _, err := v.Previous(key, from+1+ids.Revision(i*n/events))
				must(0, err)
			}
		})
		check("Previous")
	}
	if blocks[1] > blocks[0]*3/2 || blocks[1] > 5*events {
		t.Errorf("blocks for %d events among few and many keys: %v", events, blocks)
	}
}
