package rangegroup

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
)

// versions counts the versions of user keys in the engine, tombstones included.
func (w *pipelineWorld) versions() (n int) {
	v := w.h.engine.View()
	defer v.Close()
	err := v.Versions(ids.UserSpace, 0, 1<<60, func([]byte, *storage.Version) bool { n++; return true })
	if err != nil {
		w.t.Fatal(err)
	}
	return n
}

// storeLog writes the group's log into the engine, which looks for it.
func (w *pipelineWorld) storeLog() {
	b := w.h.engine.NewBatch()
	defer b.Close()
	b.Append(3, w.g.log, 10)
	if err := b.Commit(true); err != nil {
		w.t.Fatal(err)
	}
}

// TestCollectionIsMadeUpFor ends a node after it has applied a physical floor, and before it has removed the
// versions below it. No client writes to the range again, so no other floor comes.
func TestCollectionIsMadeUpFor(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5}, map[string]storage.Version{"a": live(5, 0, "1"), "b": live(5, 1, "1")})
	w.entry(logentry.Header{Kind: logentry.Writes, First: 6, Last: 6}, map[string]storage.Version{"a": {Mod: 6, Tombstone: true}, "b": live(6, 1, "2")})
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 8}, nil)
	if n := w.versions(); n != 4 {
		t.Fatalf("%d versions before", n)
	}

	w.storeLog()
	s, _, err := w.h.engine.Range(3)
	if err != nil {
		t.Fatal(err)
	}
	w.h.gc = newCollector(w.h)
	w.h.register()
	r := newReplica(w.h, s)
	if err := w.h.enter(r); err != nil {
		t.Fatal(err)
	}
	w.h.gc.start()
	defer w.h.gc.stop()
	for until := time.Now().Add(5 * time.Second); w.versions() != 1; time.Sleep(time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("%d versions are left for good, of which 1 is needed", w.versions())
		}
	}
}

// TestCollectionBesideMerge: a removal was planned before the range got the keys of its neighbour, and is
// done after that. The neighbour had more to remove, which still has to be done.
func TestCollectionBesideMerge(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5}, map[string]storage.Version{"x": live(5, 0, "1")})
	w.entry(logentry.Header{Kind: logentry.Writes, First: 6, Last: 6}, map[string]storage.Version{"x": live(6, 0, "2")})
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 8}, nil)
	w.h.gc.remove(w.r, collection{w.r.desc.Span, 7, 8}) // the range itself had done everything up to 7
	w.r.process(w.g)
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 9}, nil)
	for r, owed := w.h.gc.next(); r != nil; r, owed = w.h.gc.next() {
		w.h.gc.remove(r, owed)
	}
	if n := w.versions(); n != 1 {
		t.Errorf("%d versions are left for good, of which 1 is needed", n)
	}
}

// TestCollectionIsRemembered: no client writes to a range after its versions were removed. The next start
// must not look for them again, in this range and in thousands of others.
func TestCollectionIsRemembered(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5}, map[string]storage.Version{"a": live(5, 0, "1")})
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 8}, nil)
	w.h.gc.remove(w.h.gc.next())
	w.r.process(w.g)
	w.storeLog()
	s, _, err := w.h.engine.Range(3)
	if err != nil || s.Applied != w.r.applied || s.Applied.Collected != 8 {
		t.Errorf("the disk says %+v, the replica %+v: %v", s.Applied, w.r.applied, err)
	}
}

// installingGroup is installing a snapshot.
type installingGroup struct{ *fakeGroup }

func (installingGroup) Installing() bool { return true }

// TestCollectionBesideSnapshot: the replica does not overwrite the state that a snapshot has brought.
func TestCollectionBesideSnapshot(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 8}, nil)
	w.r.setGroup(installingGroup{w.g})
	w.h.gc.remove(w.h.gc.next())
	w.r.process(w.g)
	w.storeLog()
	if s, _, err := w.h.engine.Range(3); err != nil || s.Applied.Collected != 0 {
		t.Errorf("the disk says %+v: %v", s.Applied, err)
	}
}
