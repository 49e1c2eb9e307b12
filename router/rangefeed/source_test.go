package rangefeed

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/router/clienttest"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func (n *fakeNode) subscribe(t *testing.T, key string) (*ids.Descriptor, *fakeSink, watch.Subscription) {
	t.Helper()
	ds, err := n.feeds.source.Locate(context.Background(), ids.UserSpan([]byte(key), nil))
	if err != nil {
		t.Fatal(err)
	}
	s := &fakeSink{}
	sub, err := n.feeds.source.Subscribe(context.Background(), ds[0], s)
	if err != nil {
		t.Fatal(err)
	}
	return ds[0], s, sub
}

func eventText(ev *watch.Event) string {
	return fmt.Sprintf("%s@%d %v %d/%d %.10s(%d)", ids.KeyString(ev.Key), ev.Rev, ev.Tombstone, ev.Create,
		ev.Version, ev.Value, len(ev.Value))
}

// TestCurrentIsWhatWasAnswered: headers of watch responses do not fall below those of the node's other
// responses.
func TestCurrentIsWhatWasAnswered(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n := c.nodes[1]
		n.Client.NoteAnswered(77)
		if got := n.feeds.source.Current(); got != 77 {
			t.Errorf("current is %d after 77 was answered", got)
		}
	})
}

// TestFloorIsWhatWasRefused: a client was refused an old revision by a node. It is also refused a watch from
// there, although the node has not heard of the compaction from the sequencer.
func TestFloorIsWhatWasRefused(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n := c.nodes[2]
		c.nodes[1].Put(t, "a", "1")
		r := c.nodes[1].Put(t, "a", "2")
		if err := c.Compact(ids.Revision(r)); err != nil {
			t.Fatal(err)
		}
		_, err := n.Client.Range(context.Background(), &pb.RangeRequest{Key: []byte("a"), Revision: r - 1})
		if got := n.feeds.source.Floor(); err == nil || got != ids.Revision(r) {
			t.Errorf("the floor is %d after %d was refused: %v", got, r-1, err)
		}
	})
}

// TestFeedHasEverything: a reader takes the history up to the subscription's index, and then the events of
// the feed. Together these have every version once. That holds wherever the replica is, and for subscriptions
// that begin in the middle of writes.
func TestFeedHasEverything(t *testing.T) {
	for node := ids.NodeID(1); node <= 5; node++ {
		t.Run(node.String(), func(t *testing.T) {
			bubble(t, func(c *fakeCluster) {
				c.Lag = 3 * time.Millisecond
				done := make(chan struct{})
				go func() {
					defer close(done)
					for i := range 60 {
						c.nodes[1].Put(t, fmt.Sprintf("a%d", i%7), strings.Repeat("x", i*10000))
						c.nodes[1].Put(t, "b", "elsewhere")
						time.Sleep(time.Millisecond)
					}
				}()
				time.Sleep(20 * time.Millisecond)
				d, s, sub := c.nodes[node].subscribe(t, "a0")
				got := map[string]int{}
				err := c.nodes[node].feeds.source.Versions(context.Background(), d, ids.UserSpace, 0, 1<<60,
					sub.Index,
					func(ev *watch.Event) bool {
						got[eventText(ev)]++
						return true
					})
				if err != nil {
					t.Error(err)
				}
				<-done
				time.Sleep(time.Second)
				events, index, over, bad := s.state()
				if over != nil || bad != nil || ids.Revision(index) != c.Current() {
					t.Errorf("index %d of %d, ended %v, %v", index, c.Current(), over, bad)
				}
				delivered := map[string]int{}
				for _, ev := range events {
					delivered[eventText(ev)]++
					got[eventText(ev)]++
				}
				for text, n := range delivered {
					if n != 1 {
						t.Errorf("%s was delivered %d times", text, n)
					}
				}
				for _, ev := range c.nodes[1].feeds.events(d.ID, ids.UserSpace, 0, 1<<60) {
					if got[eventText(ev)] == 0 {
						t.Errorf("%s is missing", eventText(ev))
					}
				}
				sub.Cancel()
				sub.Cancel()
				time.Sleep(time.Second)
				c.nodes[1].Put(t, "a0", "late")
				time.Sleep(time.Second)
				if after, _, _, _ := s.state(); len(after) != len(events) {
					t.Error("events after the cancel")
				}
				for _, n := range c.nodes {
					if n.feeds.count() > 0 {
						t.Errorf("node %v still has a subscriber", n.ID)
					}
				}
			})
		})
	}
}

// TestFeedLatency: an event reaches a node without a replica with one message.
func TestFeedLatency(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		_, s, sub := c.nodes[4].subscribe(t, "a")
		defer sub.Cancel()
		time.Sleep(time.Second)
		calls := c.nodes[4].Calls(router.CallFeed)
		c.nodes[1].Put(t, "a", "1")
		synctest.Wait() // no time may pass
		if events, _, _, _ := s.state(); len(events) != 1 {
			t.Errorf("%d events at once", len(events))
		}
		time.Sleep(35 * time.Second) // an idle subscription continues
		c.nodes[1].Put(t, "a", "2")
		synctest.Wait()
		events, _, over, _ := s.state()
		if len(events) != 2 || over != nil {
			t.Errorf("%d events after a pause, ended %v", len(events), over)
		}
		if n := c.nodes[4].Calls(router.CallFeed) - calls; n > 8 {
			t.Errorf("%d calls", n)
		}
	})
}

// TestFeedEnds: a subscription to another node's replica ends if an answer is lost, if the node falls silent,
// or if it ends there.
func TestFeedEnds(t *testing.T) {
	for name, happen := range map[string]func(t *testing.T, c *fakeCluster){
		"an answer is lost": func(t *testing.T, c *fakeCluster) {
			c.nodes[4].OnCall = func(_ ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
				return clienttest.ErrLost, kind == router.CallFeed
			}
			c.nodes[1].Put(t, "a", "1")
		},
		"the node is not heard of": func(t *testing.T, c *fakeCluster) {
			c.nodes[1].Dead.Store(true)
		},
		"it ends there": func(t *testing.T, c *fakeCluster) {
			c.nodes[1].feeds.end(ids.FirstUserRange, errors.New("a snapshot"))
		},
		"the node stops": func(t *testing.T, c *fakeCluster) {
			_ = c.nodes[1].feeds.source.Close()
		},
		"this node stops": func(t *testing.T, c *fakeCluster) {
			_ = c.nodes[4].feeds.source.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(c *fakeCluster) {
				_, s, sub := c.nodes[4].subscribe(t, "a")
				time.Sleep(time.Second)
				happen(t, c)
				time.Sleep(2 * tellEvery)
				if _, _, over, bad := s.state(); over == nil || bad != nil {
					t.Errorf("ended: %v, %v", over, bad)
				}
				sub.Cancel()
				synctest.Wait() // for the calls that read OnCall
				c.nodes[4].OnCall = nil
				c.nodes[1].Dead.Store(false)
				if name == "this node stops" {
					return
				}
				// The next subscription goes to a node that answers.
				_, s, sub = c.nodes[4].subscribe(t, "a")
				c.nodes[1].Put(t, "a", "2")
				time.Sleep(time.Second)
				if events, _, _, _ := s.state(); len(events) == 0 {
					t.Error("no events after subscribing anew")
				}
				sub.Cancel()
			})
		})
	}
}

// TestFeedBesideUselessReplica: the local replica has missed a change of its range, or was found to differ,
// and waits for a snapshot. That may take long, so the node's watchers get their events from other nodes.
func TestFeedBesideUselessReplica(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, d := c.nodes[2], c.Ranges()[0]
		was := *d
		was.Generation--
		for _, refuse := range []error{
			&ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{&was}},
			&ids.UnavailableError{Range: d.ID,
				Reason: "the replica is inconsistent and is being replaced"},
		} {
			n.feeds.refuse = refuse
			_, s, sub := n.subscribe(t, "a")
			rev := ids.Revision(c.nodes[1].Put(t, "a", "1"))
			time.Sleep(time.Second)
			if events, _, over, bad := s.state(); len(events) != 1 || over != nil || bad != nil {
				t.Errorf("%v: %d events, ended %v, %v", refuse, len(events), over, bad)
			}
			past, src, ctx := 0, n.feeds.source, context.Background()
			if err := src.Versions(ctx, d, ids.UserSpace, rev-1, rev, 0,
				func(*watch.Event) bool { past++; return true }); err != nil || past != 1 {
				t.Errorf("%v: %d versions, %v", refuse, past, err)
			}
			if _, err := src.Previous(ctx, d, ids.UserKey([]byte("a")), rev); err != nil {
				t.Error(err)
			}
			sub.Cancel()
		}
	})
}

// TestFeedBesideLateReplica: the local replica serves, but applies nothing for long, as if it waited for a
// snapshot.
func TestFeedBesideLateReplica(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, d := c.nodes[2], c.Ranges()[0]
		c.Lag = time.Hour
		_, s, sub := n.subscribe(t, "a")
		defer sub.Cancel()
		rev := ids.Revision(c.nodes[1].Put(t, "a", "1"))
		for begun := time.Now(); time.Since(begun) < 4*time.Second; time.Sleep(100 * time.Millisecond) {
			n.resolve([]*ids.Descriptor{d}) // as a watcher of several ranges does while it waits
		}
		if _, _, over, _ := s.state(); over == nil {
			t.Fatal("the watcher waits for that replica")
		}
		_, s, sub = n.subscribe(t, "a")
		defer sub.Cancel()
		past := 0
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		err := n.feeds.source.Versions(ctx, d, ids.UserSpace, rev-1, rev, sub.Index,
			func(*watch.Event) bool { past++; return true })
		if err != nil || past != 1 || sub.Index < uint64(rev) {
			t.Errorf("%d versions, %v, subscribed at %d", past, err, sub.Index)
		}
		c.nodes[1].Put(t, "a", "2")
		time.Sleep(time.Second)
		if events, _, over, bad := s.state(); len(events) != 1 || over != nil || bad != nil {
			t.Errorf("%d events, ended %v, %v", len(events), over, bad)
		}
	})
}

// TestLeaderIsTold: the leader's node hears that a follower has watchers. It hears so at once, then
// repeatedly, and after a change of the leader the new one hears it at once.
func TestLeaderIsTold(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		told := func(n ids.NodeID) (time.Duration, bool) {
			f := c.nodes[n].feeds
			f.mu.Lock()
			defer f.mu.Unlock()
			at, ok := f.watched[ids.FirstUserRange]
			return time.Since(at), ok
		}
		_, _, sub := c.nodes[2].subscribe(t, "a")
		time.Sleep(5 * time.Millisecond)
		if _, ok := told(1); !ok {
			t.Error("not told at once")
		}
		time.Sleep(10 * time.Second)
		if age, _ := told(1); age > tellEvery {
			t.Errorf("last told %v ago", age)
		}
		c.nodes[2].feeds.led(ids.FirstUserRange, 3)
		time.Sleep(5 * time.Millisecond)
		if _, ok := told(3); !ok {
			t.Error("the new leader is not told at once")
		}
		sub.Cancel()
		time.Sleep(10 * time.Second)
		if age, _ := told(3); age < 9*time.Second {
			t.Error("told although nobody watches any more")
		}
		_, _, sub = c.nodes[3].subscribe(t, "a")
		defer sub.Cancel()
		time.Sleep(10 * time.Second)
		if n := c.nodes[3].Calls(router.CallFeed); n > 0 {
			t.Errorf("%d calls of a leader with subscribers of its own", n)
		}
	})
}

// resolve asks a node's source, and returns each claim with the time it took.
func (n *fakeNode) resolve(ranges []*ids.Descriptor) (map[ids.RangeID]watch.Claim, time.Duration) {
	ch := make(chan watch.Claim, len(ranges))
	begun := time.Now()
	n.feeds.source.Resolve(ranges, func(c watch.Claim) { ch <- c })
	out := map[ids.RangeID]watch.Claim{}
	for range ranges {
		c := <-ch
		out[c.Range] = c
	}
	return out, time.Since(begun)
}

func TestResolve(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		for _, k := range []string{"a", "b", "c", "d", "e"} {
			c.nodes[1].Put(t, k, "v")
		}
		c.Lead(ids.FirstUserRange+1, 3) // b and c on node 3
		if _, err := c.nodes[4].feeds.source.Locate(context.Background(), ids.UserSpace); err != nil {
			t.Fatal(err)
		}
		for pass := range 2 {
			before := c.nodes[4].Calls(router.CallConfirm)
			claims, _ := c.nodes[4].resolve(c.Ranges())
			wrong := 0
			for _, d := range c.Ranges() {
				cl := claims[d.ID]
				if cl.Err != nil {
					wrong++
				} else if cl.Revision != c.Current() {
					t.Errorf("claim %+v", cl)
				}
			}
			if n := c.nodes[4].Calls(router.CallConfirm) - before; pass == 1 && (n > 3 || wrong > 0) {
				t.Errorf("%d calls for leaders on three other nodes, %d errors", n, wrong)
			}
		}
	})
}

// TestResolveMeetsLock: the part of a claim below a lock is answered at once. For more, the lock is settled.
// A transaction that stays undecided for long does not delay the answer.
func TestResolveMeetsLock(t *testing.T) {
	for _, node := range []ids.NodeID{1, 2, 4} {
		t.Run(node.String(), func(t *testing.T) {
			bubble(t, func(c *fakeCluster) {
				n := c.nodes[node]
				c.nodes[1].Put(t, "a", "1")
				rev := ids.Revision(c.nodes[1].Put(t, "a", "2"))
				d := c.Ranges()[:1]
				if _, err := n.feeds.source.Locate(context.Background(), ids.UserSpace); err != nil {
					t.Fatal(err)
				}
				n.resolve(d)
				c.LockKey("a", rev-1, clienttest.Soon(10*time.Millisecond))
				if got, took := n.resolve(d); got[d[0].ID].Revision != rev-1 || took > time.Millisecond {
					t.Errorf("%+v after %v, want what is safe at once", got, took)
				}
				got, took := n.resolve(d)
				if cl := got[d[0].ID]; cl.Revision != rev || cl.Index <= uint64(rev) ||
					took > 20*time.Millisecond {
					t.Errorf("%+v after %v, want %d, settled", cl, took, rev)
				}
				if n := len(c.Settles()); n != 1 {
					t.Errorf("%d settles", n)
				}
				hold := make(chan struct{})
				defer close(hold)
				rev = ids.Revision(c.nodes[1].Put(t, "a", "3"))
				c.LockKey("a", rev-1, hold)
				n.resolve(d)
				for range 5 {
					got, took = n.resolve(d)
					if cl := got[d[0].ID]; cl.Err != nil || cl.Revision != rev-1 || took > n.feeds.source.settleWait() {
						t.Errorf("%+v after %v while nothing is decided", cl, took)
					}
				}
				time.Sleep(time.Millisecond)
				if n := len(c.Settles()); n != 3 { // one more when the lock turns out to be slow
					t.Errorf("%d settles", n)
				}
			})
		})
	}
}

// TestHistoryElsewhere checks the errors of another node's history, and its previous versions.
func TestHistoryElsewhere(t *testing.T) {
	for _, node := range []ids.NodeID{2, 5} {
		bubble(t, func(c *fakeCluster) {
			first := ids.Revision(c.nodes[1].Put(t, "a", "1"))
			second := ids.Revision(c.nodes[1].Put(t, "a", ""))
			third := ids.Revision(c.nodes[1].Put(t, "a", "3"))
			src, ctx, d := c.nodes[node].feeds.source, context.Background(), c.Ranges()[0]
			key := ids.UserKey([]byte("a"))
			for rev, want := range map[ids.Revision]ids.Revision{first: 0, second: first, third: second} {
				ev, err := src.Previous(ctx, d, key, rev)
				if err != nil || want == 0 && ev != nil || want > 0 &&
					(ev == nil || ev.Rev != want || node == 5 && ev.Value == nil) {
					t.Errorf("node %v: before %d: %v, %v", node, rev, ev, err)
				}
			}
			for _, n := range c.nodes {
				n.feeds.gone[d.ID] = third
			}
			var gone *watch.CompactedError
			if err := src.Versions(ctx, d, ids.UserSpace, 0, third, 0, nil); !errors.As(err, &gone) ||
				gone.Floor != third {
				t.Errorf("node %v: %v", node, err)
			}
			c.Split("a5")
			if _, err := src.Subscribe(ctx, d, &fakeSink{}); err == nil {
				t.Errorf("node %v: subscribed to a generation that has passed", node)
			}
			ds, err := src.Locate(ctx, ids.UserSpan([]byte("a"), []byte("b")))
			if err != nil || len(ds) != 2 {
				t.Errorf("node %v did not learn of the split: %v, %v", node, ds, err)
			}
		})
	}
}
