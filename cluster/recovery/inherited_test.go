package recovery

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// A purge spares the tenant's own writes among the older keys, and its neighbors' keys of any age.
func TestPurgeDeletesOnlyOlderKeys(t *testing.T) {
	e, err := storage.Open(storage.Config{Dir: "/data", FS: vfs.NewMem(), CacheBytes: 1 << 20})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(err)
	defer e.Close()
	writes := storage.NewWriteSet()
	for key, rev := range map[string]ids.Revision{"a": 2, "t/1": 3, "t/2": 4, "t/3": 11, "t/4": 9, "u": 5} {
		writes.PutVersion(ids.UserKey([]byte(key)), &storage.Version{Mod: rev, Create: rev, Version: 1})
	}
	b := e.NewBatch()
	defer b.Close()
	b.CreateRange(SoleVoter(ids.FirstUserRange, ids.UserSpace, 1))
	must(b.ApplyWrites(writes.Bytes()))
	must(b.Commit(true))
	replicas, err := Scan(1, e)
	must(err)

	const at = 20
	purges := []purge{{Span: ids.UserSpan([]byte("t/"), []byte("t0")), Before: 10}}
	for _, want := range []int64{3, 0} { // a step may be repeated
		if deleted, err := purgeKeys(e, replicas[0], purges, at); err != nil || deleted != want {
			t.Errorf("deleted %d keys, want %d: %v", deleted, want, err)
		}
	}
	view := e.View()
	defer view.Close()
	var left []string
	must(view.Keys(ids.UserSpace, at, func(key []byte) bool {
		left = append(left, string(ids.EtcdKey(key)))
		return true
	}))
	if !slices.Equal(left, []string{"a", "t/3", "u"}) {
		t.Errorf("the keys are %v", left)
	}
}
