package rangegroup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

var feedSeed = flag.Int64("feed.seed", 0, "run only this seed of the feeds' model test")

// unresolved returns what is wrong with the resolved revisions in a log: an event at or below one comes after
// it.
func unresolved(log []*raftpb.Entry) string {
	resolved, at := ids.Revision(0), uint64(0)
	for _, e := range log {
		if len(e.GetData()) == 0 {
			continue
		}
		h, ws, err := logentry.Decode(e.GetData())
		if err != nil {
			return err.Error()
		}
		for _, d := range h.Deletes {
			if d.At <= resolved {
				return fmt.Sprintf("entry %d deletes at %d, entry %d had resolved %d", e.GetIndex(), d.At, at, resolved)
			}
		}
		err = storage.DecodeWrites(ws, func(key []byte, v *storage.Version) error {
			if v.Mod <= resolved {
				return fmt.Errorf("entry %d writes %s at %d, entry %d had resolved %d",
					e.GetIndex(), ids.KeyString(key), v.Mod, at, resolved)
			}
			return nil
		})
		if err != nil {
			return err.Error()
		}
		if h.Resolved > resolved {
			resolved, at = h.Resolved, e.GetIndex()
		}
	}
	return ""
}

// recorder is a sink that checks what every subscriber may rely on.
type recorder struct {
	begun    map[string]bool // what Versions read as of the index
	index    uint64
	resolved ids.Revision
	got      map[string]bool
	events   int
	leader   ids.NodeID
	over     error
	bad      string
}

func eventID(ev *Event) string {
	return fmt.Sprintf("%s@%d.%d/%d/%d %v %s", ids.KeyString(ev.Key), ev.Rev, ev.Op, ev.Create, ev.Version, ev.Tombstone, ev.Value)
}

func (s *recorder) Batch(b FeedBatch) {
	if s.over != nil || b.Index <= s.index {
		s.bad = fmt.Sprintf("batch %d after %d, ended: %v", b.Index, s.index, s.over)
	}
	s.index = b.Index
	if !slices.IsSortedFunc(b.Events, compareEvents) {
		s.bad = fmt.Sprintf("batch %d is not sorted", b.Index)
	}
	for _, ev := range b.Events {
		if ev.Rev <= s.resolved {
			s.bad = fmt.Sprintf("%s after %d was resolved", eventID(ev), s.resolved)
		}
		s.got[eventID(ev)] = true
		s.events++
	}
	s.resolved = max(s.resolved, b.Resolved)
}

func (s *recorder) Appended(ids.Revision) {}
func (s *recorder) Led(by ids.NodeID)     { s.leader = by }
func (s *recorder) Ended(err error)       { s.over = err }

// history returns every version that a host has of the user space.
func history(t *testing.T, h *Host, id ids.RangeID, index uint64) map[string]bool {
	t.Helper()
	all := map[string]bool{}
	err := h.Versions(context.Background(), Past{Range: id, Index: index, Span: ids.UserSpace, To: 1 << 60}, func(ev *Event) bool {
		all[eventID(ev)] = true
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func (w *pipelineWorld) subscribe() (*recorder, func()) {
	w.t.Helper()
	s := &recorder{got: map[string]bool{}}
	index, cancel, err := w.h.Subscribe(3, 1, s)
	if err != nil {
		w.t.Fatal(err)
	}
	s.index = index
	s.begun = history(w.t, w.h, 3, index)
	return s, cancel
}

func newFeedWorld(t *testing.T, seed int64) *pipelineWorld {
	w := newPipelineWorld(t, seed)
	w.h.register(w.r).Seal()
	return w
}

// TestFeedModel: a subscriber that begins at any moment, and reads the versions before that, gets everything
// exactly once. The order agrees with the resolved revisions.
func TestFeedModel(t *testing.T) {
	seeds, first := int64(100), int64(1)
	if testing.Short() {
		seeds = 20
	}
	if *feedSeed != 0 {
		first, seeds = *feedSeed, 1
	}
	for seed := first; seed < first+seeds; seed++ {
		w := newFeedWorld(t, seed)
		rng := rand.New(rand.NewSource(seed))
		var subs []*recorder
		w.elect()
		for range 300 {
			w.step()
			if rng.Intn(40) == 0 {
				s, _ := w.subscribe()
				subs = append(subs, s)
			}
		}
		gone, cancel := w.subscribe()
		cancel()
		w.settle()
		final := history(t, w.h, 3, 0)
		for i, s := range subs {
			all := maps.Clone(s.begun)
			for id := range s.got {
				if all[id] {
					t.Errorf("seed %d: subscriber %d read %s and got it as well", seed, i, id)
				}
				all[id] = true
			}
			if s.bad != "" || !maps.Equal(all, final) {
				t.Errorf("seed %d: subscriber %d: %s; %d read and %d got of %d", seed, i, s.bad, len(s.begun), len(s.got), len(final))
			}
		}
		if bad := unresolved(w.g.log); bad != "" || w.fail != "" {
			t.Errorf("seed %d: %s %s", seed, bad, w.fail)
		}
		if gone.events > 0 {
			t.Errorf("seed %d: %d events after the cancel", seed, gone.events)
		}
		if t.Failed() {
			t.Fatalf("replay with -feed.seed=%d", seed)
		}
	}
}

// entry appends an entry of versions behind everything and applies it.
func (w *pipelineWorld) entry(h logentry.Header, versions map[string]storage.Version) {
	w.t.Helper()
	ws := storage.NewWriteSet()
	for k, v := range versions {
		ws.PutVersion(ids.UserKey([]byte(k)), &v)
	}
	w.g.append(append(h.Append(nil), ws.Bytes()...))
	w.commitSome(1 << 20)
	if w.fail != "" {
		w.t.Fatal(w.fail)
	}
}

func live(rev ids.Revision, op uint32, value string) storage.Version {
	return storage.Version{Mod: rev, Create: rev, Version: 1, Op: op, Value: []byte(value)}
}

func (w *pipelineWorld) many(n int, at ids.Revision) {
	versions := map[string]storage.Version{}
	for i := range n {
		versions[fmt.Sprintf("k%06d", i)] = live(at, uint32(i), "v")
	}
	w.entry(logentry.Header{Kind: logentry.Writes, First: at, Last: at}, versions)
}

// TestFeedBatches: revisions of transactions that come late, spans that entries delete, entries without
// events.
func TestFeedBatches(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5, Resolved: 4}, map[string]storage.Version{"a": live(5, 0, "1")})
	s, cancel := w.subscribe()
	defer cancel()
	if len(s.begun) != 1 {
		t.Fatalf("read %v", s.begun)
	}
	w.entry(logentry.Header{Kind: logentry.Steps, First: 9, Last: 9, TxnFirst: 6, TxnLast: 6, Resolved: 7},
		map[string]storage.Version{"b": live(9, 1, "x"), "c": live(9, 0, "y"), "d": live(6, 0, "z")})
	if s.bad != "" || s.events != 3 || s.resolved != 7 {
		t.Fatalf("%s: %v, resolved %d", s.bad, s.got, s.resolved)
	}
	w.entry(logentry.Header{Kind: logentry.Steps, Resolved: 9}, nil)
	if s.events != 3 || s.resolved != 9 || s.index != w.g.commit {
		t.Fatalf("after an entry without events: %d events, resolved %d, index %d", s.events, s.resolved, s.index)
	}
	w.g.append(nil)
	w.commitSome(1)
	if s.index != w.g.commit {
		t.Error("the index of an empty entry was not told")
	}
	w.many(20, 10)
	span := ids.UserSpan([]byte("k"), []byte("l"))
	s.got = map[string]bool{}
	w.entry(logentry.Header{Kind: logentry.Steps, First: 11, Last: 11, Resolved: 11,
		Deletes: []storage.SpanDelete{{Span: span, At: 11, Op: 3}}}, map[string]storage.Version{"a": live(11, 0, "2")})
	if s.bad != "" || len(s.got) != 21 {
		t.Fatalf("%s: a deleted span: %d events, want 21", s.bad, len(s.got))
	}
}

// TestFeedTellsReplaced: a transaction puts a key and deletes it. Subscribers and readers of the history get
// both versions. Until an upgrade is finished they get the last one, and no entry has what the earlier
// release cannot read.
func TestFeedTellsReplaced(t *testing.T) {
	del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
		RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("a")},
	}}
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: putOf("a", "1")}}
	txn := &pb.TxnRequest{}
	for _, op := range []*pb.RequestOp{put, del} {
		nested := &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: []*pb.RequestOp{op}}}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: nested})
	}
	w := newFeedWorld(t, 1)
	w.elect()
	w.commitSome(1)
	s, cancel := w.subscribe()
	defer cancel()
	w.r.inbox.pushWrite(w.r.propose(txn, 1, func(_ proto.Message, err error) {
		if err != nil {
			t.Error(err)
		}
	}))
	w.settle()
	there := history(t, w.h, 3, w.g.commit)
	if w.fail != "" || s.bad != "" || s.events != 2 || !maps.Equal(s.got, there) {
		t.Errorf("%s%s: %d events, %v; there is %v", w.fail, s.bad, s.events, s.got, there)
	}
}

// TestFeedTellsTheLast: of the versions of a key that an earlier release has written in one revision, only
// the last is delivered, because the engine has only that one.
func TestFeedTellsTheLast(t *testing.T) {
	w := newFeedWorld(t, 1)
	s, cancel := w.subscribe()
	defer cancel()
	ws := storage.NewWriteSet()
	put := func(key string, rev ids.Revision, op uint32, tombstone bool) {
		v := live(rev, op, "x")
		if v.Tombstone = tombstone; tombstone {
			v.Create, v.Version, v.Value = 0, 0, nil
		}
		ws.PutVersion(ids.UserKey([]byte(key)), &v)
	}
	put("a", 5, 0, false)
	put("b", 5, 1, false)
	put("a", 5, 2, true)
	put("c", 5, 3, true)
	put("c", 5, 4, false)
	put("a", 6, 0, false)
	w.g.append(append(logentry.Header{Kind: logentry.Writes, First: 5, Last: 6}.Append(nil), ws.Bytes()...))
	w.commitSome(1)
	there := history(t, w.h, 3, w.g.commit)
	if w.fail != "" || s.bad != "" || s.events != 4 || !maps.Equal(s.got, there) {
		t.Errorf("%s%s: %d events, %v; there is %v", w.fail, s.bad, s.events, s.got, there)
	}
}

// TestFeedEnds: a subscription that cannot go on ends, and says so once. Other subscriptions do not notice.
func TestFeedEnds(t *testing.T) {
	w := newFeedWorld(t, 1)
	s, _ := w.subscribe()
	w.many(spanDeleteEventsMax+1, 10)
	span := ids.UserSpan([]byte("k"), []byte("l"))
	w.entry(logentry.Header{Kind: logentry.Steps, First: 11, Last: 11, Deletes: []storage.SpanDelete{{Span: span, At: 11}}}, nil)
	if !errors.Is(s.over, errFeedOverflow) {
		t.Fatalf("more tombstones than a feed delivers: %v", s.over)
	}
	s, cancel := w.subscribe()
	st := snapshotState(w.r)
	st.Applied.Index += 100
	w.r.restored(st)
	if s.over == nil {
		t.Fatal("a snapshot did not end the subscription")
	}
	cancel()
	var wrong *ids.WrongRangeError
	if _, _, err := w.h.Subscribe(3, 2, s); !errors.As(err, &wrong) || len(wrong.Descriptors) != 1 {
		t.Errorf("another generation: %v", err)
	}
	if _, _, err := w.h.Subscribe(4, 1, s); !errors.As(err, &wrong) {
		t.Errorf("another range: %v", err)
	}
	s = &recorder{got: map[string]bool{}}
	index, _, err := w.h.Subscribe(3, 1, s)
	if err != nil || index != st.Applied.Index {
		t.Fatalf("after a snapshot: index %d, %v", index, err)
	}
	w.r.stop(w.r.closing())
	if s.over == nil {
		t.Fatal("the end of the host did not end the subscription")
	}
	if _, _, err := w.h.Subscribe(3, 1, s); err == nil {
		t.Error("subscribed to a replica that has stopped")
	}
}

// TestLeavingReplicaEndsFeeds: it may never get the entry that removes it, so its subscribers must move before that.
func TestLeavingReplicaEndsFeeds(t *testing.T) {
	for _, leaving := range []bool{false, true} {
		w := newFeedWorld(t, 1)
		s, _ := w.subscribe()
		d := new(*w.r.desc)
		d.Replicas = slices.Clone(d.Replicas)
		for i := range d.Replicas {
			d.Replicas[i].Leaving = leaving && d.Replicas[i].Replica == w.r.replica
		}
		w.r.desc, w.r.outcome = d, outcomeOfChange{ranges: []*ids.Descriptor{d}}
		if err := w.r.changedBy(w.g, &raftpb.Entry{}); err != nil {
			t.Fatal(err)
		}
		if (s.over != nil) != leaving {
			t.Errorf("leaving is %v, but the subscription ended with %v", leaving, s.over)
		}
		if _, _, err := w.h.Subscribe(3, 1, &recorder{}); (err != nil) != leaving {
			t.Errorf("leaving is %v, but a new subscription returned %v", leaving, err)
		}
	}
}

// TestFeedHistory: compacted history is not read as if it were complete, and a watch from exactly the floor
// is legal.
func TestFeedHistory(t *testing.T) {
	w := newFeedWorld(t, 1)
	ctx := context.Background()
	for rev := ids.Revision(5); rev <= 9; rev++ {
		w.entry(logentry.Header{Kind: logentry.Writes, First: rev, Last: rev}, map[string]storage.Version{"a": live(rev, 0, fmt.Sprint(rev))})
	}
	w.entry(logentry.Header{Kind: logentry.Writes, First: 10, Last: 10}, map[string]storage.Version{"a": {Mod: 10, Tombstone: true}})
	w.entry(logentry.Header{Kind: logentry.Floor, Last: 8}, nil)
	key := ids.UserKey([]byte("a"))
	count := func(from ids.Revision) (n int, err error) {
		err = w.h.Versions(ctx, Past{Range: 3, Span: ids.UserSpace, From: from, To: 100}, func(*Event) bool { n++; return true })
		return n, err
	}
	var gone *CompactedError
	if _, err := count(6); !errors.As(err, &gone) || gone.Floor != 8 {
		t.Errorf("from below the floor: %v", err)
	}
	if n, err := count(7); n != 3 || err != nil {
		t.Errorf("from the floor: %d versions, %v", n, err)
	}
	// With the version at the first revision, everything from there on must be left.
	base := func(from ids.Revision) (n int, err error) {
		p := Past{Range: 3, Span: ids.UserSpace, From: from, To: 100, Base: true}
		err = w.h.Versions(ctx, p, func(*Event) bool { n++; return true })
		return n, err
	}
	if _, err := base(7); !errors.As(err, &gone) || gone.Floor != 8 {
		t.Errorf("with the version at 7: %v", err)
	}
	if n, err := base(8); n != 3 || err != nil {
		t.Errorf("with the version at 8: %d versions, %v", n, err)
	}
	for _, tc := range []struct{ rev, want ids.Revision }{{10, 9}, {9, 8}} {
		if ev, err := w.h.Previous(ctx, 3, key, tc.rev); err != nil || ev == nil || ev.Rev != tc.want || string(ev.Value) != fmt.Sprint(tc.want) {
			t.Errorf("before %d: %v, %v", tc.rev, ev, err)
		}
	}
	if _, err := w.h.Previous(ctx, 3, key, 8); !errors.As(err, &gone) {
		t.Errorf("before the floor: %v", err)
	}
	var late *ids.UnavailableError
	if _, err := w.h.Previous(ctx, 3, key, 12); !errors.As(err, &late) {
		t.Errorf("before a revision that is not applied: %v", err)
	}
	w.entry(logentry.Header{Kind: logentry.Writes, First: 12, Last: 12}, map[string]storage.Version{"a": live(12, 0, "12")})
	if ev, err := w.h.Previous(ctx, 3, key, 12); ev != nil || err != nil {
		t.Errorf("before a creation: %v, %v", ev, err)
	}
	short, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	if err := w.h.Versions(short, Past{Range: 3, Index: w.g.commit + 1, Span: ids.UserSpace, From: 8, To: 100}, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("an index that is not applied: %v", err)
	}
}

// tellGroup records which commits its leader wants the followers to know.
type tellGroup struct {
	*fakeGroup
	told []uint64
}

func (g *tellGroup) TellCommit(i uint64) { g.told = append(g.told, i) }

// TestWatched: followers are told of commits promptly only while another node wants that.
func TestWatched(t *testing.T) {
	w := newFeedWorld(t, 1)
	g := &tellGroup{fakeGroup: w.g}
	w.r.setGroup(g)
	w.elect()
	w.commitSome(1)
	write := func() {
		w.r.inbox.pushWrite(w.r.propose(&pb.PutRequest{Key: []byte("a")}, 1, func(proto.Message, error) {}))
		w.r.process(g)
		w.seq.answer(nil, 4)
		w.r.process(g)
		w.commitSome(10)
	}
	write()
	if len(g.told) > 0 {
		t.Fatal("told of a commit that nobody waits for")
	}
	w.h.Watched([]ids.RangeID{3, 77}, time.Hour)
	w.r.process(g)
	write()
	if last := w.g.last(); len(g.told) != 2 || g.told[1] != last {
		t.Fatalf("told of %v, the last entry is %d", g.told, last)
	}
	w.h.Watched([]ids.RangeID{3}, -1)
	write()
	if len(g.told) != 2 {
		t.Error("told of a commit that nobody waits for any more")
	}
	s, cancel := w.subscribe()
	defer cancel()
	w.depose()
	if s.leader != 2 {
		t.Errorf("led by %v", s.leader)
	}
}

// TestFeedAfterRestart: a replica that was opened from its disk, and has nothing new to apply, reports its
// applied index. If it reported 0, a subscriber would wait for ever for the index of a claim. It could also
// read history from a replica that is behind.
func TestFeedAfterRestart(t *testing.T) {
	w := newFeedWorld(t, 1)
	w.entry(logentry.Header{Kind: logentry.Writes, First: 5, Last: 5}, map[string]storage.Version{"a": live(5, 0, "1")})
	st := snapshotState(w.r)
	w.r = newReplica(w.h, st)
	w.r.setGroup(w.g)
	w.h.register(w.r).Seal()
	index, cancel, err := w.h.Subscribe(3, 1, &recorder{got: map[string]bool{}})
	if err != nil {
		t.Fatal(err)
	}
	defer cancel()
	if index != st.Applied.Index {
		t.Errorf("the subscription begins at index %d of a replica that has applied %d", index, st.Applied.Index)
	}
}

var _ group = (*tellGroup)(nil)
