package raftlog

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

func TestColdEntriesAreReadInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := storage.Open(storage.Config{Dir: "log", FS: vfs.NewMem(), CacheBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()
		leads := false
		l := &Log{engine: e, r: ids.FirstUserRange, last: 10, Applied: storage.EntryID{Index: 8}, Leads: func() bool { return leads }}
		b := e.NewBatch()
		defer b.Close()
		for i := range l.last {
			b.Append(l.r, []*raftpb.Entry{{Term: new(uint64(1)), Index: new(i + 1)}}, i)
		}
		if err := b.Commit(false); err != nil {
			t.Fatal(err)
		}
		e.IO.ObserveRead(time.Second)
		expect := func(what string, lo, hi uint64, want int) {
			t.Helper()
			if ents, err := l.Entries(lo, hi, 1<<20); err != nil || len(ents) != want || want > 0 && ents[0].GetIndex() != lo {
				t.Fatalf("%s: got %v, %v, expected %d entries from %d", what, ents, err, want, lo)
			}
			synctest.Wait()
		}
		expect("a follower, which cannot do without", 1, 11, 10)
		leads = true
		expect("entries to apply", 9, 11, 2)
		expect("the first attempt", 3, 11, 0)
		expect("another follower's", 1, 11, 0)
		expect("the second attempt", 3, 5, 2)
		expect("the rest of the applied entries", 5, 11, 4)
		time.Sleep(chunkLife + time.Millisecond)
		expect("an expired chunk", 1, 11, 10)
	})
}
