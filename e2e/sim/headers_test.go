package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// keylessCall is a request that reads no key. revision makes it at a node, and returns its header's revision.
type keylessCall struct {
	name     string
	revision func(t *testing.T, n *Node) int64
}

var keylessCalls = []keylessCall{
	{"status", func(t *testing.T, n *Node) int64 { return statusOf(t, n.c, n.index).Header.Revision }},
	{"alarm list", func(t *testing.T, n *Node) int64 {
		resp, err := n.Process().Maintenance().Alarm(t.Context(), &pb.AlarmRequest{})
		n.c.must(err)
		return resp.Header.Revision
	}},
	{"watch of history", func(t *testing.T, n *Node) int64 {
		s, err := n.Watch(t.Context())
		n.c.must(err)
		defer s.Close()
		create := &pb.WatchCreateRequest{Key: []byte("unused"), StartRevision: 1}
		s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
		return nextResponse(t, s).Header.Revision
	}},
}

// Calico lists its keys at the revision of a member's status, and etcd-cpp-apiv3 compares the header of a new watch
// with its start revision. Half of these nodes have no replica of the written range.
func TestHeadersIncludeCompletedWrites(t *testing.T) {
	const nodes = 6
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: nodes, Splits: 3, Configure: func(_ int, cfg *node.Config) { cfg.Replicas = 3 }})
		for _, call := range keylessCalls {
			for i := 1; i <= nodes; i++ {
				written := mustPut(t, c, i%nodes+1, Key(0), "v")
				if got := call.revision(t, c.Node(i)); got != written {
					t.Errorf("%s at node %d: revision %d, want %d", call.name, i, got, written)
				}
			}
		}
	})
}

func TestHeadersWithoutQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 3, Splits: 3})
		isolated := c.Sequencer()%3 + 1
		written := mustPut(t, c, isolated, Key(0), "v")
		c.Isolate(isolated)
		respondWithin := func(limit time.Duration) {
			for _, call := range keylessCalls {
				begun := time.Now()
				got := call.revision(t, c.Node(isolated))
				if took := time.Since(begun); got != written || took > limit {
					t.Errorf("%s: revision %d after %v, want %d within %v", call.name, got, took, written, limit)
				}
			}
		}
		respondWithin(250 * time.Millisecond)
		time.Sleep(3 * time.Second) // now the node knows that it has no leader
		respondWithin(10 * time.Millisecond)
	})
}

// A new sequencer skips revisions, so headers name one without an event. The manual recommends a progress request.
func TestProgressReachesHeaderWithoutEvent(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 3, Splits: 3})
		survivor := c.Sequencer()%3 + 1
		s, err := c.Node(survivor).Watch(t.Context())
		c.must(err)
		defer s.Close()
		createWatch(t, s, Key(0), 0)
		mustPut(t, c, survivor, Key(0), "v")
		lastEvent := nextResponse(t, s).Events[0].Kv.ModRevision

		c.Kill(c.Sequencer())
		time.Sleep(10 * time.Second)
		read, err := c.Node(survivor).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(Key(0))})
		c.must(err)
		if read.Header.Revision <= lastEvent {
			t.Fatalf("the revision is %d after the failover, want a gap after %d", read.Header.Revision, lastEvent)
		}
		s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
		if got := nextResponse(t, s).Header.Revision; got < read.Header.Revision {
			t.Errorf("progress reaches %d, want %d", got, read.Header.Revision)
		}
	})
}
