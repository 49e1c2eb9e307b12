package rangefeed

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
	"github.com/pontoon-kv/pontoon/watch/keyfilter"
	"google.golang.org/protobuf/proto"
)

// feedCalls lets a test see and change the feed calls that a node serves. No call may be in flight.
func (n *fakeNode) feedCalls(see func(*pontoonpb.FeedCall)) {
	n.Handlers[router.CallFeed] = func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		var call pontoonpb.FeedCall
		_ = proto.Unmarshal(payload, &call)
		see(&call)
		payload, _ = proto.Marshal(&call)
		n.feeds.source.HandleFeed(from, payload, reply)
	}
}

// subscribeAt subscribes node 5 to the first range at node 1.
func (c *fakeCluster) subscribeAt(t *testing.T, sink watch.Sink) watch.Subscription {
	t.Helper()
	c.nodes[5].feeds.source.client.Learn(c.Ranges()[0]) // as the hub's lookup does; only a cached route keeps its leader
	sub, err := c.nodes[5].feeds.source.subscribeAt(context.Background(), 1, c.Ranges()[0], sink)
	if err != nil {
		t.Fatal(err)
	}
	return sub
}

// TestSubscriptionsShareStream: polls do not grow with the subscriptions. A subscription that ends leaves the others alone.
func TestSubscriptionsShareStream(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		var polls atomic.Int64
		c.nodes[1].feedCalls(func(call *pontoonpb.FeedCall) {
			if call.Next != nil {
				polls.Add(1)
			}
		})
		var sinks [20]fakeSink
		for i := range sinks {
			if sub := c.subscribeAt(t, &sinks[i]); i == 1 {
				sub.Cancel()
			}
		}
		time.Sleep(time.Second)
		if n := polls.Load(); n != 1 {
			t.Errorf("%d polls", n)
		}
		c.nodes[1].Put(t, "a", "1")
		time.Sleep(time.Second)
		c.nodes[1].feeds.end(ids.FirstUserRange, &ids.WrongRangeError{})
		time.Sleep(time.Second)
		for i := range sinks {
			if events, _, over, bad := sinks[i].state(); (len(events) == 1 && over != nil) == (i == 1) || bad != nil {
				t.Errorf("subscription %d has %d events, ended %v, %v", i, len(events), over, bad)
			}
		}
		time.Sleep(feedAbandoned + time.Second)
		if n := len(c.nodes[5].feeds.source.inStreams()) + c.nodes[1].feeds.count(); n > 0 {
			t.Errorf("%d streams and subscriptions are left", n)
		}
	})
}

func TestOpenNeedsToken(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		d := c.Ranges()[0]
		for token := range uint64(2) {
			open := &pontoonpb.FeedOpen{RangeId: uint64(d.ID), Generation: uint64(d.Generation), Token: token, Subscription: 1}
			if opened, err := c.nodes[1].feeds.source.open(5, open); (err != nil) != (token == 0) {
				t.Errorf("token %d: got %v, %v", token, opened, err)
			}
		}
	})
}

// TestAnswersInOrder: answers that overtake one another are handled in order, and none is handled after a lost one.
func TestAnswersInOrder(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		for seed := range uint64(50) {
			rng, sink := rand.New(rand.NewPCG(seed, 0)), &fakeSink{}
			in := c.nodes[5].feeds.source.newStream(1, 1)
			in.add(&remoteFeed{sink: sink})
			in.mu.polls = pollsMax
			lost := uint64(1 + rng.IntN(pollsMax+1))
			for _, i := range rng.Perm(pollsMax) {
				if n := uint64(i + 1); n != lost {
					in.take(&pontoonpb.FeedBatches{Number: n, Batches: []*pontoonpb.FeedBatch{{Subscription: 1, Index: n}}})
				}
			}
			if _, index, _, bad := sink.state(); index != lost-1 || bad != nil {
				t.Errorf("seed %d: answer %d is lost, and the feed is at %d: %v", seed, lost, index, bad)
			}
			in.cancel()
		}
	})
}

// TestStreamOfRestartedNode: a node that has forgotten a stream makes a new one under the same token. The earlier
// subscriptions must not take its answers for theirs.
func TestStreamOfRestartedNode(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		first, src := &fakeSink{}, c.nodes[1].feeds.source
		c.subscribeAt(t, first)
		time.Sleep(time.Second)
		src.mu.Lock()
		clear(src.mu.named)
		src.mu.Unlock()
		_, err := c.nodes[5].feeds.source.subscribeAt(context.Background(), 1, c.Ranges()[0], &fakeSink{})
		if _, _, over, _ := first.state(); err == nil || over == nil {
			t.Errorf("the second subscription: %v; the first has ended: %v", err, over)
		}
	})
}

// TestSinkIsUsedOnce: if a stream ends during a subscription's opening, no other replica gets the sink that it has ended.
func TestSinkIsUsedOnce(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		src, sink := c.nodes[5].feeds.source, &fakeSink{}
		var once sync.Once
		for _, n := range c.nodes {
			n.feedCalls(func(*pontoonpb.FeedCall) { once.Do(func() { src.inStreams()[0].end(errStreamEnded) }) })
		}
		_, err := src.Subscribe(context.Background(), c.Ranges()[0], sink)
		time.Sleep(time.Second)
		if n := c.nodes[1].feeds.count() + c.nodes[2].feeds.count() + c.nodes[3].feeds.count(); !ids.Retryable(err) || n > 0 {
			t.Errorf("%d subscriptions are left after %v", n, err)
		}
	})
}

// TestFeedFollowsLeaderHere: a feed leaves the former leader when this node takes over, unless its replica is behind.
func TestFeedFollowsLeaderHere(t *testing.T) {
	for _, behind := range []bool{false, true} {
		bubble(t, func(c *fakeCluster) {
			src, d, sink := c.nodes[2].feeds.source, c.Ranges()[0], &fakeSink{}
			if _, err := src.subscribeAt(context.Background(), 1, d, sink); err != nil {
				t.Fatal(err)
			}
			c.Lead(d.ID, 2)
			c.nodes[2].Put(t, "a", "1")
			if behind {
				src.mu.Lock()
				src.mu.behind[d.ID] = time.Now()
				src.mu.Unlock()
			}
			time.Sleep(feedStay + time.Second)
			if _, _, over, _ := sink.state(); (over == nil) != behind {
				t.Errorf("behind %v: ended with %v", behind, over)
			}
		})
	}
}

// TestFeedMovesToFollower: a node that got its replica after it subscribed moves the feed there. A node without a
// replica keeps its feed.
func TestFeedMovesToFollower(t *testing.T) {
	for node, moves := range map[ids.NodeID]bool{2: true, 4: false} {
		bubble(t, func(c *fakeCluster) {
			src, d, sink := c.nodes[node].feeds.source, c.Ranges()[0], &fakeSink{}
			c.nodes[node].Put(t, "a", "1")
			sub, err := src.subscribeAt(context.Background(), 1, d, sink)
			if err != nil {
				t.Fatal(err)
			}
			defer sub.Cancel()
			time.Sleep(feedStay + time.Second)
			if _, _, over, _ := sink.state(); (over != nil) != moves || src.serves(d) != moves {
				t.Errorf("node %d: the feed has ended with %v, and the next is remote: %v", node, over, !src.serves(d))
			}
		})
	}
}

type batchCounter struct {
	fakeSink
	batches atomic.Int64
}

func (s *batchCounter) Batch(b watch.Batch) {
	s.batches.Add(1)
	s.fakeSink.Batch(b)
}

// TestPiecesAreJoined: a batch that takes several answers reaches the sink whole.
func TestPiecesAreJoined(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		sink := &batchCounter{}
		sub := c.subscribeAt(t, sink)
		defer sub.Cancel()
		c.nodes[1].feeds.subs[0].sink.Batch(bigBatch(sub.Index+1, make([]byte, 1<<20), 5))
		time.Sleep(time.Second)
		if events, _, _, _ := sink.state(); len(events) != 5 || sink.batches.Load() != 1 {
			t.Errorf("%d events in %d batches", len(events), sink.batches.Load())
		}
	})
}

var onlyA1 = keyfilter.Change{Span: ids.UserSpan([]byte("a1"), nil)}

func (c *fakeCluster) subscribeToA1(t *testing.T, sink watch.Sink) watch.Subscription {
	sub := c.subscribeAt(t, sink)
	if _, err := sub.Filter(context.Background(), false, []keyfilter.Change{onlyA1}); err != nil {
		t.Fatal(err)
	}
	return sub
}

// TestFilterChanges: a change reports what was skipped before it, and one that arrives twice is rejected.
func TestFilterChanges(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		c.nodes[1].feedCalls(func(call *pontoonpb.FeedCall) {
			if call.Filter.GetAll() { // the last change below
				call.Filter.Number--
			}
		})
		sink := &fakeSink{}
		sub := c.subscribeToA1(t, sink)
		defer sub.Cancel()
		skipped, last := c.nodes[1].Put(t, "a2", "v"), c.nodes[1].Put(t, "a1", "v")
		applied, err := sub.Filter(context.Background(), false,
			[]keyfilter.Change{{Span: ids.UserSpan([]byte("a2"), nil)}, {Span: onlyA1.Span, Remove: true}})
		if want := (keyfilter.Applied{Index: uint64(last), Skipped: ids.Revision(skipped)}); applied != want || err != nil {
			t.Errorf("got %v, %v; want %v", applied, err, want)
		}
		for _, key := range []string{"a1", "a2", "a2"} {
			c.nodes[1].Put(t, key, "v")
		}
		time.Sleep(time.Second)
		if events, _, _, _ := sink.state(); len(events) != 3 {
			t.Errorf("%d events, want 3", len(events))
		}
		if _, err := sub.Filter(context.Background(), true, nil); err == nil {
			t.Error("a repeated change was accepted")
		}
	})
}

// TestNarrowFeed: writes to other keys cost no message, until the hub asks for claims and so needs their index.
func TestNarrowFeed(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		sink := &fakeSink{}
		defer c.subscribeToA1(t, sink).Cancel()
		time.Sleep(hurryFor + time.Second)
		calls := c.nodes[5].Calls(router.CallFeed)
		var last int64
		for i := range 50 {
			last = c.nodes[1].Put(t, fmt.Sprint("a", i), "v")
			time.Sleep(10 * time.Millisecond)
		}
		if events, _, _, _ := sink.state(); len(events) != 1 || c.nodes[5].Calls(router.CallFeed) != calls+1 {
			t.Errorf("%d events in %d answers", len(events), c.nodes[5].Calls(router.CallFeed)-calls)
		}
		c.nodes[5].resolve(c.Ranges()[:1])
		time.Sleep(time.Millisecond)
		if _, index, _, bad := sink.state(); index != uint64(last) || bad != nil {
			t.Errorf("after a request for a claim, the feed is at %d of %d: %v", index, last, bad)
		}
	})
}

// TestTooSlowForFeed: the events that wait for another node are bounded. A position never overtakes them, and a large
// batch has its position only in its last piece.
func TestTooSlowForFeed(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		out, f, value := newOutStream(c.nodes[1].feeds.source, 1, streamName{5, 1}), &servedFeed{id: 1}, make([]byte, 1<<20)
		out.add(f)
		f.Batch(bigBatch(7, value, 5))
		f.Batch(bigBatch(8, nil, 0))
		var got []string
		for out.mu.due {
			for _, q := range out.takeLocked() {
				got = append(got, fmt.Sprint(len(q.batch.Events), "@", q.batch.Index, "/", int64(q.batch.Resolved)))
			}
		}
		if want := "[1@0/0 1@0/0 1@0/0 1@0/0 1@7/7 0@8/8]"; fmt.Sprint(got) != want {
			t.Errorf("got %v, want %s", got, want)
		}
		for i := range 100 {
			if f.Batch(bigBatch(uint64(i+9), value, 3)); i == 60 && out.mu.err != nil {
				t.Errorf("the stream has ended while the node has memory: %v", out.mu.err)
			}
		}
		if out.mu.err == nil || len(out.mu.queue) > 0 || out.s.buffers.Used() != 0 {
			t.Errorf("%d batches wait, %v", len(out.mu.queue), out.mu.err)
		}
	})
}

// TestSlowNodeIsEvicted: a node that stops polling gives its memory to the watchers here. One that only has its next
// response waiting keeps its stream.
func TestSlowNodeIsEvicted(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		src, value := c.nodes[1].feeds.source, make([]byte, 1<<20)
		src.buffers = budget.NewBuffers(budget.New(0), 8<<20)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		go src.buffers.Run(ctx)
		queue := func(node ids.NodeID, events int) *outStream {
			out, f := newOutStream(src, uint64(node), streamName{node, 1}), &servedFeed{id: 1}
			out.add(f)
			f.Batch(bigBatch(7, value, events))
			return out
		}
		quick, slow := queue(4, 1), queue(5, 7)
		src.buffers.Count(2 << 20)
		time.Sleep(time.Millisecond)
		if !quick.keepAlive() || slow.keepAlive() || src.buffers.Used() != 2<<20 {
			t.Errorf("the streams have ended with %v and %v, and %d bytes are in use", quick.mu.err, slow.mu.err, src.buffers.Used())
		}
	})
}

// TestQuietNodesAreNotAsked: one record of the sequencer answers for all nodes that have written nothing.
func TestQuietNodesAreNotAsked(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		src, records := c.nodes[5].feeds.source, 0
		src.activity.ask = func(done func(*nodeclaim.Activity)) {
			records++
			time.AfterFunc(time.Millisecond, func() {
				done(&nodeclaim.Activity{Current: 20, Barrier: 5, Last: map[ids.NodeID]ids.Revision{2: 11}})
			})
		}
		var extended [5]atomic.Bool
		for node := ids.NodeID(1); node <= 4; node++ {
			req := nodeclaim.Request{Since: nodeclaim.Cursor{Table: 1}, Need: 12, Have: 10}
			if node == 3 {
				req.Have = 4
			}
			src.ClaimNode(node, req, func(c *nodeclaim.Claim, err error) {
				extended[node].Store(err == nil && c.Extends(req.Since) && c.Revision == 20)
			})
		}
		time.Sleep(time.Second)
		if calls := c.nodes[5].Calls(router.CallFeed); records != 1 || calls != 2 || !extended[1].Load() || !extended[4].Load() {
			t.Errorf("%d records and %d calls", records, calls)
		}
	})
}
