package storage

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
)

// TestStatsOfInterruptedDeletion: a deletion that commits in several batches never leaves a wrong count behind, even if
// a release without statistics began it.
func TestStatsOfInterruptedDeletion(t *testing.T) {
	for _, tracked := range []bool{true, false} {
		t.Run(fmt.Sprint("tracked=", tracked), func(t *testing.T) {
			e, s := openTest(t, vfs.NewMem()), testState(3, ids.UserSpace)
			defer e.Close()
			stored := func(check bool) *rangestats.Table {
				v := e.View()
				defer v.Close()
				table, want := must(v.Stats(3, ids.UserSpace)), must(v.Count(ids.UserSpace, 9))
				if total, known := table.Total(); check && known && total.Keys != want {
					t.Fatalf("%d keys are recorded, want %d", total.Keys, want)
				}
				return table
			}
			ws := NewWriteSet()
			for i := range 50 {
				ws.PutVersion(ids.UserKey([]byte{byte(i)}), &Version{Mod: 2, Create: 2, Version: 1})
			}
			commit(t, e, false, func(b *Batch) {
				b.Track(3, rangestats.NewBuilder(ids.UserSpace).Table())
				b.fail(b.ApplyWrites(ws.Bytes()))
				b.CreateRange(s)
			})
			if _, known := stored(true).Total(); !known {
				t.Fatal("no statistics were stored")
			}
			d, lost := SpanDelete{Span: ids.UserSpace, At: 3}, e.NewBatch()
			if tracked {
				lost.Track(3, stored(true))
			}
			must(e.deleteSpan(d, lost, 200))
			lost.Close()
			commit(t, e, false, func(b *Batch) {
				b.Track(3, stored(tracked))
				must(e.DeleteSpan(d, b))
				b.SetApplied(3, s.Applied)
			})
			stored(true)
		})
	}
}
