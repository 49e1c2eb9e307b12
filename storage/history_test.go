package storage

import (
	"fmt"
	"slices"
	"testing"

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
