package storage

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// separatedBytesLoaded returns how many bytes of separated values a view has loaded.
func separatedBytesLoaded(v *View) (n int) {
	for _, c := range v.cursors {
		n += int(c.it.Stats().InternalStats.SeparatedPointValue.ValueBytesFetched)
	}
	return n
}

// TestOnlyLeasedKeysLoadValues: a read without values returns every lease, and loads the values of no other keys.
func TestOnlyLeasedKeysLoadValues(t *testing.T) {
	const (
		keys        = 40
		leasedEvery = 10
		valueBytes  = 8 << 10
	)
	leaseOf := func(i int) int64 {
		if i%leasedEvery != 0 {
			return 0
		}
		return int64(100 + i)
	}
	scan := func(v *View, opt ScanOptions) map[string]int64 {
		leases := map[string]int64{}
		check(t, v.Scan(ids.UserSpace, 2, opt, func(key []byte, ver *Version) bool {
			leases[string(key)] = ver.Lease
			return true
		}))
		return leases
	}
	reads := map[string]func(*View) map[string]int64{
		"forward": func(v *View) map[string]int64 { return scan(v, ScanOptions{RevisionsOnly: true}) },
		"reverse": func(v *View) map[string]int64 { return scan(v, ScanOptions{RevisionsOnly: true, Reverse: true}) },
		"gets": func(v *View) map[string]int64 {
			leases := map[string]int64{}
			for i := range keys {
				ver, _, err := v.Get(benchKey(nil, i), 2, ScanOptions{RevisionsOnly: true})
				check(t, err)
				leases[string(benchKey(nil, i))] = ver.Lease
			}
			return leases
		},
	}
	// Before the upgrade, tables have the format of the first releases, with values next to their keys.
	for separated, wantLoaded := range map[bool]int{false: 0, true: keys / leasedEvery} {
		for name, read := range reads {
			inBubble(t, func(t *testing.T, e *Engine) {
				if separated {
					check(t, e.SeparateValues())
				}
				w := NewWriteSet()
				for i := range keys {
					w.PutVersion(benchKey(nil, i), &Version{Mod: 2, Create: 2, Version: 1, Lease: leaseOf(i), Value: incompressible(valueBytes)})
				}
				commit(t, e, false, func(b *Batch) { check(t, b.ApplyWrites(w.Bytes())) })
				check(t, e.Flush())

				v := e.View()
				defer v.Close()
				leases := read(v)
				for i := range keys {
					if got, found := leases[string(benchKey(nil, i))]; !found || got != leaseOf(i) {
						t.Errorf("%s, separated %v: key %d has lease %d (found: %v), want %d", name, separated, i, got, found, leaseOf(i))
					}
				}
				if got := separatedBytesLoaded(v) / valueBytes; got != wantLoaded {
					t.Errorf("%s, separated %v: %d values were loaded, want %d", name, separated, got, wantLoaded)
				}
			})
		}
	}
}
