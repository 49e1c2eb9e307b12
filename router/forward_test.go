package router_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A node that has led ranges loses all its replicas of them, as it does before it leaves the cluster. Other
// nodes serve the reads that arrive there, although the node does not know the new leaders.
func TestReadOfRangesThatWereLedHere(t *testing.T) {
	for _, tc := range []struct {
		name string
		keys int64
		read func(n *clienttest.Node) (count int64, err error)
	}{
		{"one range", 1, func(n *clienttest.Node) (int64, error) {
			resp, err := n.Client.Range(context.Background(), get("z"))
			return resp.GetCount(), err
		}},
		{"several ranges", 2, func(n *clienttest.Node) (int64, error) {
			resp, err := n.Client.Range(context.Background(),
				&pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
			return resp.GetCount(), err
		}},
		{"a txn", 1, func(n *clienttest.Node) (int64, error) {
			resp, err := n.Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{
				{Request: &pb.RequestOp_RequestRange{RequestRange: get("z")}},
			}})
			return int64(len(resp.GetResponses())), err
		}},
		{"a stream", 2, func(n *clienttest.Node) (int64, error) {
			chunks, err := n.Stream(&pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
			return int64(len(allKeys(chunks))), err
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			clienttest.Run(t, 4, []string{"m"}, func(c *clienttest.Cluster) {
				n := c.Nodes[2]
				n.OnCall = func(to ids.NodeID, _ router.CallKind, _ []byte) (error, bool) {
					if to == n.ID {
						return clienttest.ErrNotSent, false // a node has no connection to itself
					}
					return nil, true
				}
				c.Lead(ids.FirstUserRange, n.ID)
				n.Put(t, "a", "1")
				n.Put(t, "z", "1")
				for id := range ids.RangeID(2) {
					n.Client.Learn(c.Move(ids.FirstUserRange+id, 3, 4, 1))
				}
				began := time.Now()
				if got, err := tc.read(n); err != nil || got != tc.keys || time.Since(began) > time.Second {
					t.Errorf("%d keys after %v: %v", got, time.Since(began), err)
				}
			})
		})
	}
}

// A node that has not heard of the change yet names this node as the leader.
func TestReadAfterHintToItself(t *testing.T) {
	clienttest.Run(t, 4, []string{"m"}, func(c *clienttest.Cluster) {
		n := c.Nodes[4] // it has no replica of the first range
		n.Put(t, "k", "1")
		late := true
		c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) {
			if late {
				late = false
				return nil, &ids.NotLeaderError{Range: ids.FirstUserRange, Leader: n.ID}
			}
			return nil, nil
		}
		began := time.Now()
		if got := n.Get(t, get("k")); got.Count != 1 || time.Since(began) > time.Second {
			t.Errorf("%v after %v", got, time.Since(began))
		}
	})
}

// A serializable read may be served by another node. It is then not older than what clients of this node have
// seen, even if it has to wait for a leader.
func TestSerializableByAnotherNode(t *testing.T) {
	clienttest.Run(t, 4, []string{"m"}, func(c *clienttest.Cluster) {
		n := c.Nodes[4] // it has no replica of the first range
		n.Put(t, "k", "1")
		serial := func(at int64) (*pb.RangeResponse, error) {
			return n.Client.Range(context.Background(),
				&pb.RangeRequest{Key: []byte("k"), Serializable: true, Revision: at})
		}
		for _, at := range []int64{0, 3} {
			c.Nodes[1].Get(t, get("k")) // now there is a new claim, which is as old as this
			rev := n.Put(t, "z", "1")
			if got, err := serial(at); err != nil || got.Header.Revision < rev || got.Count != 1 {
				t.Errorf("at %d: %v, %v after this node answered %d", at, got, err, rev)
			}
		}
		c.Nodes[1].Get(t, get("k"))
		if err := c.Compact(4); err != nil {
			t.Fatal(err)
		}
		n.Client.NoteCompacted(4)
		if _, err := serial(3); !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			t.Errorf("at a revision that this node has compacted: %v", err)
		}
		rev := n.Put(t, "z", "2")
		c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) { return nil, &ids.NotLeaderError{} }
		time.AfterFunc(time.Second, func() { c.Nodes[1].OnConfirm = nil })
		if got, err := serial(0); err != nil || got.Header.Revision != rev {
			t.Errorf("after an election: %v, %v, want revision %d", got, err, rev)
		}
	})
}
