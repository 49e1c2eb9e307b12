package main

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// coldHistory checks the events and counts of the mode cold. Each of its writes changes one key.
type coldHistory struct {
	keys        int
	loadedAt    int64
	loadedValue func(i int) string

	mu          sync.Mutex
	latest      map[string]versionSum // of the keys that have changed
	seen, acked []int64               // revisions; seen is ascending
	changes     []keyCount            // creations count 1, and deletions -1
	pages       []keyCount
	garbage     int   // versions and tombstones that a compaction would remove
	err         error // the first
}

// versionSum identifies a version. It is zero for an absent key.
type versionSum struct {
	revision int64
	value    uint32
}

// keyCount is the number of keys from key on, or a change of it.
type keyCount struct {
	key             string
	revision, count int64
}

func newColdHistory(keys int, loadedAt int64, loadedValue func(int) string) *coldHistory {
	return &coldHistory{keys: keys, loadedAt: loadedAt, loadedValue: loadedValue, latest: map[string]versionSum{}, seen: []int64{loadedAt}}
}

// observe checks one response of the watcher.
func (h *coldHistory) observe(events []*clientv3.Event, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.err = cmp.Or(h.err, err)
	for _, ev := range events {
		key, revision := string(ev.Kv.Key), ev.Kv.ModRevision
		want, changed := h.latest[key]
		if i, err := strconv.Atoi(strings.TrimPrefix(key, coldPrefix)); !changed && err == nil {
			want = versionSum{h.loadedAt, crc32.ChecksumIEEE([]byte(h.loadedValue(i)))}
		}
		var got versionSum
		if ev.PrevKv != nil {
			got = versionSum{max(ev.PrevKv.ModRevision, h.loadedAt), crc32.ChecksumIEEE(ev.PrevKv.Value)}
		}
		if last := h.seen[len(h.seen)-1]; h.err == nil && (got != want || revision <= last) {
			h.err = fmt.Errorf("the event of %s at %d follows %d, and has prev_kv %+v; expected %+v", key, revision, last, got, want)
		}
		h.seen, h.latest[key] = append(h.seen, revision), versionSum{revision, crc32.ChecksumIEEE(ev.Kv.Value)}
		switch {
		case ev.Type == clientv3.EventTypeDelete:
			h.changes, h.latest[key], h.garbage = append(h.changes, keyCount{key, revision, -1}), versionSum{}, h.garbage+2
		case ev.PrevKv == nil:
			h.changes = append(h.changes, keyCount{key, revision, 1})
		default:
			h.garbage++
		}
	}
}

// progress returns the watcher's revision, and the garbage up to it.
func (h *coldHistory) progress() (revision int64, garbage int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seen[len(h.seen)-1], h.garbage
}

func (h *coldHistory) acknowledged(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acked = append(h.acked, revision)
}

func (h *coldHistory) listed(page keyCount) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pages = append(h.pages, page)
}

// verify returns the first wrong event, missed event or wrong count. The workload must have stopped.
func (h *coldHistory) verify() error {
	if h.err != nil {
		return fmt.Errorf("the watcher failed: %w", h.err)
	}
	for _, revision := range h.acked {
		if _, ok := slices.BinarySearch(h.seen, revision); !ok {
			return fmt.Errorf("the watcher missed revision %d", revision)
		}
	}
	for _, page := range h.pages {
		want := int64(h.keys - sort.Search(h.keys, func(i int) bool { return coldKey(i) >= page.key }))
		for _, c := range h.changes {
			if c.revision <= page.revision && c.key >= page.key {
				want += c.count
			}
		}
		if page.count != want {
			return fmt.Errorf("the page from %q at revision %d counts %d keys; expected %d", page.key, page.revision, page.count, want)
		}
	}
	return nil
}
