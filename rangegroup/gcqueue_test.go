package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/lineage"
)

func TestGCQueue(t *testing.T) {
	q, a, b := newGCQueue(), &Replica{id: 1}, &Replica{id: 2}
	take := func(limit int, want *Replica, to ids.Revision, lagging bool) {
		t.Helper()
		if r, w := q.take(limit); r != want || w.to != to || q.lagging.Load() != lagging {
			t.Fatalf("took %+v, lagging=%v", w, q.lagging.Load())
		}
	}
	q.push(a, collection{to: 5}, 1)
	q.push(b, collection{to: 6}, 2)
	take(1, a, 5, false)
	take(1, nil, 0, false)
	q.push(a, collection{to: 7}, 3)
	q.push(b, collection{to: 8}, 4)
	take(3, b, 8, true)
	take(3, nil, 0, true) // a is still running
	q.done(a)
	if n, age := q.backlog(10); n != 2 || age != 8 {
		t.Errorf("the backlog is %d, with an age of %d", n, age)
	}
	q.done(b)
	take(1, a, 7, true)
	q.done(a)
	take(1, nil, 0, false)
}

// TestResolveBelowFloorHasNoLink: after a range recovery, garbage collection may have passed a transaction's revision.
// See TestStrayVersionStaysDeleted in package storage.
func TestResolveBelowFloorHasNoLink(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		w := newStepWorld(t)
		engine := w.ranges[1].leader().host.engine
		if err := engine.Format.EnableLinks(); err != nil {
			t.Fatal(err)
		}
		w.do(4, putOf("m", "old"))
		op := w.committedAt()
		for _, n := range w.nodes {
			if compacted {
				n.floor = ids.Revision(op.Revision)
			}
		}
		w.do(4, op)
		view := engine.View()
		v, _, err := view.Latest(ids.UserKey([]byte("m")))
		if view.Close(); err != nil || int64(v.Mod) != op.Revision || v.Lineage.Known() == compacted {
			t.Errorf("compacted=%v: got %+v, %v", compacted, v, err)
		}
	}
}

// TestCollectionKeepsToItsSpan: a collection was queued before a merge added a key that is not collected as far. If it
// removed that key's tombstone and predecessor, the version before them would reappear.
func TestCollectionKeepsToItsSpan(t *testing.T) {
	w := newFeedWorld(t, 1)
	tombstone := storage.Version{Mod: 8, Tombstone: true}
	tombstone.Lineage.Link = lineage.Link{Prev: 6, PrevSize: 4, Unbroken: true}
	for _, v := range []storage.Version{live(5, 0, "1"), live(6, 0, "2"), tombstone} {
		w.entry(logentry.Header{Kind: logentry.Writes, First: v.Mod, Last: v.Mod}, map[string]storage.Version{"x": v})
	}
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 9}, nil)
	w.h.gc.remove(w.r, collection{ids.UserSpan([]byte("a"), []byte("m")), 7, 9})
	w.h.gc.remove(w.h.gc.next())
	if n := w.versions(); n != 0 {
		t.Errorf("the deleted key has %d versions", n)
	}
}
