package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
