package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// overwrite puts all keys of the workload and returns the last revision.
func overwrite(t *testing.T, c *Cluster, value string) (rev int64) {
	for i := range Keys {
		rev = mustPut(t, c, 1, Key(i), value)
	}
	return rev
}

func compactAt(c *Cluster, rev int64) {
	_, err := c.Node(1).KV().Compact(context.Background(), &pb.CompactionRequest{Revision: rev})
	c.must(err)
}

// collectedOn returns an error unless all replicas of user keys on a node have dropped the history below rev.
func collectedOn(c *Cluster, node int, rev int64) error {
	for _, s := range c.Node(node).Process().Statuses() {
		if ids.UserSpace.Covers(s.Descriptor.Span) && s.GCFloor < ids.Revision(rev) {
			return fmt.Errorf("range %d on node %d has the history from %d", s.Descriptor.ID, node, s.GCFloor)
		}
	}
	return nil
}

// pausedStream is a client of RangeStream that stops reading after the first chunk, until resume is closed.
type pausedStream struct {
	grpc.ServerStream
	resume chan struct{}
	values []string
}

func (s *pausedStream) Context() context.Context { return context.Background() }

func (s *pausedStream) Send(r *pb.RangeStreamResponse) error {
	for _, kv := range r.RangeResponse.Kvs {
		s.values = append(s.values, string(kv.Value))
	}
	<-s.resume
	return nil
}

// TestHistoryGoesWithItsLastReader: compacted history is removed within seconds, but not while a reader on
// any node needs it.
func TestHistoryGoesWithItsLastReader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		client := c.Client(3, nil)
		defer client.Close()
		overwrite(t, c, "first")
		rev := overwrite(t, c, "old")
		events := client.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithRev(rev+1))
		compactAt(c, rev)
		c.Eventually(6*time.Second, "an idle watcher holds nothing", func() error { return collectedOn(c, 1, rev) })

		stream, done := &pausedStream{resume: make(chan struct{})}, make(chan error, 1)
		go func() {
			done <- c.Node(2).Process().KV().RangeStream(&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}, stream)
		}()
		time.Sleep(time.Second)
		rev = overwrite(t, c, "new")
		compactAt(c, rev)
		time.Sleep(30 * time.Second)
		close(stream.resume)
		if err := <-done; err != nil || len(stream.values) != Keys || stream.values[Keys-1] != "old" {
			t.Fatalf("a stream that began before the compaction: %v, %v", stream.values, err)
		}
		c.Eventually(15*time.Second, "the stream has ended", func() error { return collectedOn(c, 1, rev) })

		c.Isolate(3)
		time.Sleep(5 * time.Second)
		overwrite(t, c, "missed")
		rev = overwrite(t, c, "last")
		compactAt(c, rev)
		time.Sleep(30 * time.Second)
		c.Reconnect(3)
		for n := 0; n < 3*Keys; {
			r := <-events
			if n += len(r.Events); r.Canceled {
				t.Fatalf("the watcher of an unreachable node was canceled after %d events: %v", n, r.Err())
			}
		}
		c.Eventually(15*time.Second, "the watcher has caught up", func() error { return collectedOn(c, 3, rev) })
	})
}

// watchWithPrevious opens a watcher of the workload's keys with previous values, and waits until it exists.
func watchWithPrevious(t *testing.T, n *Node) *WatchStream {
	s, err := n.Watch(t.Context())
	n.c.must(err)
	create := &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true}
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	if r := <-s.Responses; !r.Created || r.Canceled {
		t.Fatalf("the first response is %v", r)
	}
	return s
}

// takeEvents reads the events of some revisions, each of which has overwritten one key. It fails if one is missing or lacks
// its previous value, and reports whether the watcher was canceled as compacted before the end.
func takeEvents(t *testing.T, s *WatchStream, revisions []int64) (compacted bool) {
	t.Helper()
	for len(revisions) > 0 {
		select {
		case r := <-s.Responses:
			if r.Canceled {
				if r.CompactRevision < revisions[0] {
					t.Fatalf("the watcher was canceled before revision %d: %v", revisions[0], r)
				}
				return true
			}
			for _, e := range r.Events {
				if e.Kv.ModRevision > revisions[0] || e.PrevKv.GetVersion() != e.Kv.Version-1 {
					t.Fatalf("got revision %d with version %d after %d, want revision %d",
						e.Kv.ModRevision, e.Kv.Version, e.PrevKv.GetVersion(), revisions[0])
				}
				if e.Kv.ModRevision == revisions[0] { // otherwise it is of a put that was repeated after a timeout
					revisions = revisions[1:]
				}
			}
		case <-time.After(time.Minute):
			t.Fatalf("revision %d does not arrive", revisions[0])
		}
	}
	return false
}

// TestStallAcrossCompaction: a node stalls for five seconds, while its keys are overwritten and compacted at the head. Its
// watchers miss no event and no previous value, also of ranges that it lacks.
func TestStallAcrossCompaction(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 4, Configure: func(_ int, cfg *node.Config) { cfg.QuotaBytes = 128 << 20 }})
		overwrite(t, c, "first")
		for stalled := 2; stalled <= 4; stalled++ {
			watcher := watchWithPrevious(t, c.Node(stalled))
			c.Suspend(stalled)
			var revisions []int64
			for range 2 {
				for i := range Keys {
					revisions = append(revisions, mustPut(t, c, 1, Key(i), "missed"))
				}
			}
			last := revisions[len(revisions)-1]
			compactAt(c, last)
			time.Sleep(5 * time.Second)
			c.Resume(stalled)
			if takeEvents(t, watcher, revisions) {
				t.Errorf("the watcher of node %d was canceled as compacted", stalled)
			}
			watcher.Close()
			c.Eventually(6*time.Second, "the watcher has caught up", func() error { return collectedOn(c, 1, last) })
		}
	})
}

// TestHistoryGoesWithoutRoom: one node that runs out of room ends the hold on all ranges, although it does not lead them, a
// member is silent, and readers still need the history. They get etcd's error.
func TestHistoryGoesWithoutRoom(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var cramped atomic.Int64
		c := New(t, Options{Seed: 1, Nodes: 5, Configure: func(i int, cfg *node.Config) {
			cfg.Room = func() int64 {
				if cramped.Load() == int64(i) {
					return 0
				}
				return 1 << 30
			}
		}})
		const streaming, silent = 2, 3
		overwrite(t, c, "old")
		stream, done := &pausedStream{resume: make(chan struct{})}, make(chan error, 1)
		go func() {
			done <- c.Node(streaming).Process().KV().RangeStream(&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}, stream)
		}()
		resume := sync.OnceFunc(func() { close(stream.resume) })
		defer resume()
		watcher := watchWithPrevious(t, c.Node(silent))
		defer watcher.Close()
		time.Sleep(time.Second)
		c.Isolate(silent)
		var revisions []int64
		for i := range Keys {
			revisions = append(revisions, mustPut(t, c, 1, Key(i), "new"))
		}
		last := revisions[len(revisions)-1]
		compactAt(c, last)
		time.Sleep(15 * time.Second)
		if collectedOn(c, 1, last) == nil {
			t.Fatal("the history was removed although there is room")
		}

		cramped.Store(5)
		c.Eventually(6*time.Second, "a node has no room", func() error {
			return errors.Join(collectedOn(c, 1, last), collectedOn(c, 2, last), collectedOn(c, 4, last), collectedOn(c, 5, last))
		})
		resume()
		if err := <-done; !errors.Is(err, rpctypes.ErrGRPCCompacted) || slices.Contains(stream.values, "new") {
			t.Errorf("the overtaken stream got %v, and %v", stream.values, err)
		}
		c.Reconnect(silent)
		if !takeEvents(t, watcher, revisions) {
			t.Error("the overtaken watcher got previous values that were removed")
		}
	})
}

// TestReadersFillNoQuota: a client overwrites its keys and compacts, until it has written twice the quota. No write fails,
// despite a paused watcher and a backup schedule, and every revision can be restored.
func TestReadersFillNoQuota(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		const quota, roundBytes = 32 << 20, 512 << 10
		store := newFailingStore()
		store.healthy.Store(true)
		archive := backups.New(store)
		c := New(t, Options{Seed: 1, Nodes: 1, Splits: 1, Configure: func(_ int, cfg *node.Config) {
			cfg.QuotaBytes, cfg.MemTableBytes, cfg.Archive = quota, 1<<20, archive
			cfg.WatchBufferBytes = 4 << 20
		}})
		first := overwrite(t, c, "first")
		c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour})))
		time.Sleep(10 * time.Second)
		watcher := watchWithPrevious(t, c.Node(1))
		defer watcher.Close()

		var revisions []int64
		random, value := rand.NewChaCha8([32]byte{}), make([]byte, roundBytes/Keys)
		for round := range 2 * quota / roundBytes {
			for i := range Keys {
				_, _ = random.Read(value)
				rev, err := put(c, 1, Key(i), string(value))
				if err != nil {
					t.Fatalf("round %d: %v", round, err)
				}
				revisions = append(revisions, rev)
			}
			compactAt(c, revisions[len(revisions)-1])
			time.Sleep(500 * time.Millisecond)
		}
		if !takeEvents(t, watcher, revisions) {
			t.Error("the paused watcher was not overtaken")
		}
		refs, err := archive.Backups(t.Context())
		if err != nil || len(refs) < 3 {
			t.Fatalf("there are %d backups: %v", len(refs), err)
		}
		for at := ids.Revision(first); at <= refs[len(refs)-1].Revision; at += Keys {
			if _, err := archive.Point(t.Context(), ids.UserSpace, at); err != nil {
				t.Fatalf("revision %d cannot be restored: %v", at, err)
			}
		}
	})
}
