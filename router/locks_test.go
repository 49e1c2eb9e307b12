package router_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A read that meets a lock has the lock settled, and keeps its revision. The fake fails the test if a replica
// is read before it has applied the entry that settled the lock.
func TestReadMeetsLock(t *testing.T) {
	for _, tc := range []struct {
		name  string
		node  ids.NodeID // the node that reads; 1 leads, 2 and 3 follow, 4 and 5 have no replica
		req   *pb.RangeRequest
		floor ids.Revision
		want  int // settles
	}{
		{"at the leader", 1, get("k"), 1, 1},
		{"at a follower", 2, get("k"), 1, 1},
		{"without a replica", 4, get("k"), 1, 1},
		{"a floor at the revision", 2, get("k"), 3, 0},
		{"another key", 2, get("other"), 1, 0},
		{"a span around it", 2, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}, 1, 1},
		{"a named revision below the floor", 2, &pb.RangeRequest{Key: []byte("k"), Revision: 2}, 2, 0},
		{"a named revision above the floor", 2, &pb.RangeRequest{Key: []byte("k"), Revision: 3}, 2, 1},
		{"the same without a replica", 5, &pb.RangeRequest{Key: []byte("k"), Revision: 2}, 2, 0},
		{"a stream", 2, nil, 1, 1},
		{"a stream without a replica", 4, nil, 1, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			clienttest.Run(t, 5, nil, func(c *clienttest.Cluster) {
				c.Lag = 20 * time.Millisecond
				defer time.Sleep(time.Second) // until all have applied
				c.Nodes[1].Put(t, "k", "1")
				rev := c.Nodes[1].Put(t, "k", "2")
				time.Sleep(time.Second)
				c.LockKey("k", tc.floor, clienttest.Soon(5*time.Millisecond))
				n := c.Nodes[tc.node]
				if tc.req == nil {
					chunks, err := n.Stream(get("k"))
					if err != nil {
						t.Fatal(err)
					}
					if last := chunks[len(chunks)-1]; last.Header.Revision != rev ||
						string(last.Kvs[0].Value) != "2" {
						t.Errorf("streamed %v, want revision %d", last, rev)
					}
				} else if got := n.Get(t, tc.req); got.Header.Revision != rev {
					t.Errorf("header %v, want the revision %d that the claim had", got.Header, rev)
				}
				if got := c.Settles(); len(got) != tc.want {
					t.Errorf("settled %v, want %d times", got, tc.want)
				}
			})
		})
	}
}

// countClaims counts the claims that a node makes from now on.
func countClaims(n *clienttest.Node) *atomic.Int32 {
	synctest.Wait() // for the earlier claims, which have read the hook
	claims := new(atomic.Int32)
	n.OnConfirm = func() (<-chan struct{}, error) {
		claims.Add(1)
		return nil, nil
	}
	return claims
}

// A get of a local replica that meets a lock settles it at the claim that it has.
func TestLockedGetKeepsItsClaim(t *testing.T) {
	for _, id := range []ids.NodeID{leaderNode, followerNode} {
		runGets(t, func(c *clienttest.Cluster) {
			c.LockKey("a", 1, nil)
			claims := countClaims(c.Nodes[leaderNode])
			expectValue(t, c.Nodes[id], "a", "a")
			if claims.Load() != 1 || len(c.Settles()) != 1 {
				t.Errorf("node %v: %d claims and %d settles, want one of each", id, claims.Load(), len(c.Settles()))
			}
		})
	}
}

// The index of a claim means nothing in the log of another range.
func TestLockedGetDropsClaimOfOldRange(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		c.Nodes[leaderNode].Put(t, "k", "k")
		c.LockKey("k", 1, nil)
		n, req := c.Nodes[followerNode], get("k")
		first := make(chan *pb.RangeResponse, 1)
		g := &router.Get{Done: func(resp *pb.RangeResponse) { first <- resp }}
		if !g.Begin(context.Background(), n.Client, req) || <-first != nil {
			t.Fatal("the get has not met the lock")
		}

		c.Split("b")
		n.Client.Learn(c.Ranges()...)
		right := c.Ranges()[slices.IndexFunc(c.Ranges(), func(d *ids.Descriptor) bool {
			return d.Span.Contains(ids.UserKey(req.Key))
		})]
		c.Lead(right.ID, leaderNode)
		c.LockKey("k", 1, nil) // the fake does not pass locks on
		claims := countClaims(c.Nodes[leaderNode])
		resp, err := n.Client.Read(g.Resume(context.Background()), req)
		if err != nil || resp.Count != 1 {
			t.Fatalf("%v, error %v", resp, err)
		}
		if settles := n.Calls(router.CallRange); claims.Load() != 1 || settles != 1 {
			t.Errorf("the new range has got %d requests for claims and %d Settles, want one of each", claims.Load(), settles)
		}
	})
}

// One of two parts is locked. Only that part's range gets a Settle, for the locked keys, at the revision of
// the whole read. It does not matter whether the part is read here or on another node.
func TestReadOfSeveralMeetsLock(t *testing.T) {
	for node := ids.NodeID(1); node <= 5; node++ {
		t.Run(fmt.Sprint("node ", node), func(t *testing.T) {
			clienttest.Run(t, 5, []string{"g", "p"}, func(c *clienttest.Cluster) {
				for _, k := range []string{"a", "h", "q"} {
					c.Nodes[1].Put(t, k, k)
				}
				rev := int64(c.Current())
				c.LockKey("h", 2, clienttest.Soon(5*time.Millisecond))
				got := c.Nodes[node].Get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})
				if got.Count != 3 || got.Header.Revision != rev {
					t.Errorf("%v, want three keys at %d", got, rev)
				}
				if len(c.Settles()) != 1 || c.Settles()[0].At != rev || len(c.Settles()[0].Spans) != 1 ||
					string(c.Settles()[0].Spans[0].Start) != string(ids.UserKey([]byte("h"))) {
					t.Errorf("settled %v", c.Settles())
				}
			})
		})
	}
}

// Settles of several ranges are sent at once.
func TestSettlesOverlap(t *testing.T) {
	clienttest.Run(t, 3, []string{"g", "p"}, func(c *clienttest.Cluster) {
		for _, k := range []string{"a", "h", "q"} {
			c.Nodes[1].Put(t, k, k)
			c.LockKey(k, 1, clienttest.Soon(50*time.Millisecond))
		}
		began := time.Now()
		c.Nodes[2].Get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})
		if took := time.Since(began); took != 50*time.Millisecond {
			t.Errorf("three settles of 50 ms took %v", took)
		}
	})
}

// If a settle fails, the read fails with the same error. It tries again with a new claim, at the leader of
// that time.
func TestSettleFails(t *testing.T) {
	const r = ids.FirstUserRange
	for _, tc := range []struct {
		name string
		err  error
		node ids.NodeID
	}{
		{"no longer the leader", &ids.NotLeaderError{Range: r, Leader: 3}, 2},
		{"the same here", &ids.NotLeaderError{Range: r, Leader: 3}, 1},
		{"not appended", &ids.NotAppendedError{Range: r}, 2},
		{"the term ended", &ids.AmbiguousError{Range: r}, 1},
		{"unavailable", &ids.UnavailableError{Range: r}, 4},
	} {
		t.Run(tc.name, func(t *testing.T) {
			clienttest.Run(t, 5, nil, func(c *clienttest.Cluster) {
				rev := c.Nodes[1].Put(t, "k", "1")
				c.LockKey("k", 1, nil)
				failed := false
				c.Nodes[1].OnWrite = func(rangegroup.Request) error {
					if failed {
						return nil
					}
					failed = true
					if errors.As(tc.err, new(*ids.NotLeaderError)) {
						c.Lead(r, 3)
					}
					return tc.err
				}
				if got := c.Nodes[tc.node].Get(t, get("k")); got.Header.Revision != rev || got.Count != 1 {
					t.Errorf("%v, want revision %d", got, rev)
				}
				if n := len(c.Settles()); n != 1 || !failed {
					t.Errorf("settled %d times after failure %v", n, failed)
				}
			})
		})
	}
	t.Run("lost", func(t *testing.T) {
		clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
			c.Nodes[1].Put(t, "k", "1")
			c.LockKey("k", 1, nil)
			ranges := 0
			c.Nodes[2].OnCall = func(_ ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
				if kind == router.CallRange {
					if ranges++; ranges == 1 {
						return clienttest.ErrLost, false
					}
				}
				return nil, true
			}
			if got := c.Nodes[2].Get(t, get("k")); got.Count != 1 || ranges != 2 {
				t.Errorf("%v after %d settles", got, ranges)
			}
		})
	})
	t.Run("never", func(t *testing.T) {
		clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
			c.Nodes[1].Put(t, "k", "1")
			hold := make(chan struct{})
			c.LockKey("k", 1, hold)
			began := time.Now()
			_, err := c.Nodes[2].Client.Range(context.Background(), get("k"))
			if took := time.Since(began); !errors.Is(err, rpctypes.ErrGRPCTimeout) || took < 7*time.Second ||
				took > 7200*time.Millisecond {
				t.Errorf("%v after %v", err, took)
			}
			close(hold)
			synctest.Wait()
		})
	})
}

// A serializable read waits for a transaction no longer than for a claim. Then it reads below the lock.
func TestSerializableMeetsLock(t *testing.T) {
	for _, tc := range []struct {
		name string
		node ids.NodeID
		dead bool
	}{{"here", 2, false}, {"elsewhere", 4, false}, {"a dead one", 2, true},
		{"a dead one elsewhere", 4, true}} {
		t.Run(tc.name, func(t *testing.T) {
			clienttest.Run(t, 5, nil, func(c *clienttest.Cluster) {
				n, serial := c.Nodes[tc.node], &pb.RangeRequest{Key: []byte("k"), Serializable: true}
				old := c.Nodes[1].Put(t, "k", "1")
				rev := c.Nodes[1].Put(t, "k", "2")
				hold := make(chan struct{})
				if !tc.dead {
					close(hold)
				}
				c.LockKey("k", ids.Revision(old), hold)
				time.Sleep(router.FreshFor)
				began := time.Now()
				got := n.Get(t, serial)
				want, value := rev, "2"
				if tc.dead {
					want, value = old, "1"
				}
				if got.Header.Revision != want || string(got.Kvs[0].Value) != value ||
					time.Since(began) > router.FreshBudget {
					t.Errorf("after %v: %v, want %q at %d", time.Since(began), got, value, want)
				}
				if tc.dead {
					// A requested revision is compared with the revisions that can be read.
					_, err := n.Client.Range(context.Background(),
						&pb.RangeRequest{Key: []byte("k"), Serializable: true, Revision: rev})
					if !errors.Is(err, rpctypes.ErrGRPCFutureRev) {
						t.Errorf("at a named revision under the lock: %v", err)
					}
					chunks, err := n.Stream(serial)
					if err != nil || chunks[0].Header.Revision != old {
						t.Errorf("streamed %v, %v", chunks, err)
					}
				}
				// Keys beside the lock are read without delay.
				began = time.Now()
				got = n.Get(t, &pb.RangeRequest{Key: []byte("j"), Serializable: true})
				if got.Header.Revision < old || time.Since(began) > 0 {
					t.Errorf("beside it, after %v: %v", time.Since(began), got)
				}
				if tc.dead {
					close(hold)
				}
				synctest.Wait()
			})
		})
	}
}

// If a replica does not know which of its revisions are final, it does not answer a serializable read alone.
func TestSerializableOfTheIgnorant(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		c.Nodes[1].Put(t, "k", "1")
		n.Ignorant = true
		n.OnCall = clienttest.Unreachable
		time.AfterFunc(time.Second, func() { n.OnCall = nil })
		if got := n.Get(t, &pb.RangeRequest{Key: []byte("k"), Serializable: true}); got.Count != 1 ||
			got.Header.Revision != 2 {
			t.Errorf("%v", got)
		}
	})
}
