package storage

import (
	"fmt"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// damageScans are the reads of a view that call back for each version, over all keys of a damageWorld.
func damageScans() map[string]func(*View, func([]byte, *Version) bool) error {
	var keys [][]byte
	for _, r := range damageRanges {
		for k := range damageKeys {
			keys = append(keys, ids.UserKey([]byte(damageKey(r, k))))
		}
	}
	type visitor = func([]byte, *Version) bool
	always := func() bool { return true }
	return map[string]func(*View, visitor) error{
		"Scan":                func(v *View, fn visitor) error { return v.Scan(ids.UserSpace, 3, ScanOptions{}, fn) },
		"Scan of the past":    func(v *View, fn visitor) error { return v.Scan(ids.UserSpace, 2, ScanOptions{}, fn) },
		"Scan in reverse":     func(v *View, fn visitor) error { return v.Scan(ids.UserSpace, 3, ScanOptions{Reverse: true}, fn) },
		"History":             func(v *View, fn visitor) error { return v.History(ids.UserSpace, 2, 3, fn) },
		"History, compacted":  func(v *View, fn visitor) error { return v.History(ids.UserSpace, 3, 3, fn) },
		"Versions":            func(v *View, fn visitor) error { return v.Versions(ids.UserSpace, 0, 3, fn) },
		"Versions, newest":    func(v *View, fn visitor) error { return v.Versions(ids.UserSpace, 2, 3, fn) },
		"Revisions":           func(v *View, fn visitor) error { return v.Revisions(ids.UserSpace, 0, 3, fn) },
		"VersionsOf":          func(v *View, fn visitor) error { return v.VersionsOf(keys, 0, 3, fn) },
		"VersionsAndPrevious": func(v *View, fn visitor) error { return v.VersionsAndPrevious(keys, 2, 3, always, fn) },
		"Preceding":           func(v *View, fn visitor) error { return v.Preceding(keys, 3, fn) },
	}
}

func (w *damageWorld) scan(read func(*View, func([]byte, *Version) bool) error) (versions []string, err error) {
	v := w.e.View()
	defer v.Close()
	err = read(v, func(key []byte, ver *Version) bool {
		versions = append(versions, fmt.Sprintf("%s@%d=%x", key, ver.Mod, crc32.ChecksumIEEE(ver.Value)))
		return true
	})
	return versions, err
}

// TestScansStopAtDamage: a scan that meets a corrupt block has delivered a prefix of its result, and fails with a retryable
// error. It neither steps over the block, nor takes it for the end. Readers rely on that to resume on another replica.
func TestScansStopAtDamage(t *testing.T) {
	rnd := newRand(t)
	for _, valueBytes := range []int{600, blobValueBytes} {
		for _, rev := range []ids.Revision{2, 3} { // old versions are stored apart from their keys
			withDamageWorld(t, valueBytes, func(t *testing.T, w *damageWorld) {
				intact := map[string][]string{}
				for name, read := range damageScans() {
					intact[name] = must(w.scan(read))
				}
				must(w.corrupt(w.value(5, rnd.IntN(damageKeys), rev), inValue))
				halfway := 0
				for name, read := range damageScans() {
					got, err := w.scan(read)
					want := intact[name]
					if ids.Retryable(err) {
						want = want[:min(len(got), len(want))]
						halfway += min(len(got), 1)
					} else if err != nil {
						t.Errorf("%s: %v", name, err)
					}
					if !slices.Equal(got, want) {
						t.Errorf("%s, values of %d bytes, damage at revision %d: error %v\n got %v\nwant %v", name, valueBytes, rev, err, got, want)
					}
				}
				if halfway == 0 {
					t.Error("no scan has failed halfway")
				}
			})
		}
	}
}
