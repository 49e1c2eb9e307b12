package router_test

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestLateReplicaTakesOver: the leader dies right after a claim. The local replica was marked as lagging, and
// becomes the leader before the route knows of one.
func TestLateReplicaTakesOver(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		c.Lag = time.Hour
		rev := c.Nodes[1].Put(t, "a", "1")
		n, claimed := c.Nodes[2], false
		n.OnCall = func(to ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
			if !claimed && kind == router.CallConfirm {
				claimed = true
				return nil, true
			}
			return clienttest.ErrNotSent, false
		}
		time.AfterFunc(600*time.Millisecond, func() {
			c.Lead(ids.FirstUserRange, n.ID)
			n.Apply(ids.Revision(rev))
		})
		begun := time.Now()
		resp, err := n.Client.Range(context.Background(), get("a"))
		if err != nil || len(resp.Kvs) != 1 || time.Since(begun) > 2*time.Second {
			t.Errorf("%v after %v: %v", resp, time.Since(begun), err)
		}
	})
}

// TestReadAtSlowLeader: a leader that always applies a little late still serves reads.
func TestReadAtSlowLeader(t *testing.T) {
	for name, read := range map[string]func(n *clienttest.Node) (int, error){
		"range": func(n *clienttest.Node) (int, error) {
			resp, err := n.Client.Range(context.Background(), get("a"))
			return len(resp.GetKvs()), err
		},
		"stream": func(n *clienttest.Node) (int, error) {
			chunks, err := n.Stream(&pb.RangeRequest{Key: []byte("a")})
			return len(allKeys(chunks)), err
		},
	} {
		t.Run(name, func(t *testing.T) {
			clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
				n := c.Nodes[2]
				c.Lead(ids.FirstUserRange, n.ID)
				write := func() {
					c.Do(put("a", "1"))
					rev := c.Current()
					time.AfterFunc(700*time.Millisecond, func() { n.Apply(rev) })
				}
				write()
				over := make(chan struct{})
				go func() {
					defer close(over)
					for range 500 {
						time.Sleep(20 * time.Millisecond)
						write()
					}
				}()
				begun := time.Now()
				if kvs, err := read(n); err != nil || kvs != 1 || time.Since(begun) > 2*time.Second {
					t.Errorf("%d keys after %v: %v", kvs, time.Since(begun), err)
				}
				<-over
				time.Sleep(time.Second)
			})
		})
	}
}
