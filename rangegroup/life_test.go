package rangegroup

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestRemovalTakesWhatASnapshotBrought removes a replica right after a snapshot of its range was put in
// place, and before the replica was told. The range has absorbed its neighbour elsewhere, so that the
// snapshot has more keys.
func TestRemovalTakesWhatASnapshotBrought(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5}, map[string]storage.Version{"a": live(5, 0, "1"), "x": live(5, 1, "1")})
	w.storeLog()
	before := *w.r.desc
	before.Span.End = ids.UserKey([]byte("m"))
	w.r.desc = &before
	w.r.publish()
	w.h.stopGroup = func(ids.RangeID) error { return nil }
	if err := w.h.discard(w.r); err != nil {
		t.Fatal(err)
	}
	if n := w.versions(); n != 0 {
		t.Errorf("%d versions are left that belong to no replica", n)
	}
}

// TestHeirGoesFirst: a replica has stopped so that its neighbour absorbs it, and the neighbour is removed
// before it does. Then no replica takes the data over. A snapshot that brings the keys again must not wait
// for that.
func TestHeirGoesFirst(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.storeLog()
	w.h.stopGroup = func(ids.RangeID) error { return nil }
	d := *w.r.desc
	d.Span.End = ids.UserKey([]byte("m"))
	w.r.desc = &d
	w.r.publish()
	right := &ids.Descriptor{ID: 4, Span: ids.Span{Start: d.Span.End, End: ids.UserSpace.End}, Generation: 2, Replicas: d.Replicas,
		Frozen: &ids.Merge{Left: 3, Generation: 1}}
	s, _, err := w.h.engine.Range(3)
	if err != nil {
		t.Fatal(err)
	}
	s.Descriptor = right
	other := expectedReplica(w.h, s)
	w.h.register(append(w.h.replicas.All(), other)...)
	w.h.stopForAbsorb(other, w.r)
	w.h.replicas.Wait()
	if err := w.h.discard(w.r); err != nil {
		t.Fatal(err)
	}
	newer := *right
	newer.ID, newer.Generation, newer.Frozen = 5, 9, nil
	done := make(chan error, 1)
	go func() {
		_, err := w.h.Displace(&newer)
		done <- err
	}()
	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(5 * time.Second):
		t.Error("the snapshot waits for ever, and so does the end of the node")
	}
}

// TestDisplaceSplittingReplica: an obsolete replica applies a split while a snapshot stops it. The snapshot has to
// replace both halves.
func TestDisplaceSplittingReplica(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.storeLog()
	w.h.register(w.r)
	s, _, err := w.h.engine.Range(w.r.id)
	if err != nil {
		t.Fatal(err)
	}
	_, s.Descriptor = splitAt(w.r.desc, &pontoonpb.SplitRequest{Key: ids.UserKey([]byte("m")), NewRange: 4})
	w.h.stopGroup = func(id ids.RangeID) error {
		if id != w.r.id {
			return nil
		}
		return w.h.enter(expectedReplica(w.h, s))
	}
	gone, err := w.h.Displace(&ids.Descriptor{ID: 5, Generation: 9, Span: ids.UserSpace})
	if want := []ids.RangeID{w.r.id, 4}; err != nil || !slices.Equal(gone, want) {
		t.Errorf("displaced %v, %v; want %v", gone, err, want)
	}
}

// TestSnapshotSparesFrozenReplica: elsewhere, the left range has absorbed the right one, and split at the same key. This
// node's left replica will apply both entries, and needs the frozen replica for the first.
func TestSnapshotSparesFrozenReplica(t *testing.T) {
	w := newMergeWorld(t)
	absorb := w.freeze()
	r := w.right.replicas[1]
	d := *r.desc
	d.ID, d.Generation, d.Frozen = 9, d.Generation+2, nil
	accept := func() error {
		_, err := r.host.Accept(InitialState(&d, r.replica, r.conf))
		return err
	}
	r.host.cfg.Node, _ = d.NodeOf(r.replica)
	if err := accept(); err == nil || !strings.Contains(err.Error(), "has yet to absorb") {
		t.Errorf("before the merge is applied: %v", err)
	}
	w.refuse(absorb.Generation)
	w.run(w.left)
	w.follow(w.left)
	if err := accept(); err != nil {
		t.Errorf("once the left replica cannot absorb it: %v", err)
	}
}

// TestVainRequestWakes: the leader's replica is gone, its node is not, and the group sleeps. A client that
// asks another replica is told of that leader again and again. So the group has to wake to find out.
func TestVainRequestWakes(t *testing.T) {
	w := newFeedWorld(t, 1)
	ask := func() {
		w.r.acceptWrite(w.r.propose(&pb.PutRequest{Key: []byte("a")}, 1, func(proto.Message, error) {}))
	}
	if ask(); w.g.wakes != 0 {
		t.Error("an awake group was woken")
	}
	w.g.status.Asleep = true
	if ask(); w.g.wakes != 1 {
		t.Error("it sleeps on")
	}
}
