package router

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/batching"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/kvwire"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Gets of ranges without a local replica share one call to the chosen replicas' node. That node serves them like gets
// of its own clients, and they share its batches of claims.
//
//	getThere ─► queue ─► CallGets ─► HandleGets ─► claims ─► reads ─► one reply ─► deliverGets
//
// The reply waits for all its gets, so the other node declines any that would delay it or not fit. Read retries those
// in separate calls. Ranges that are merely slow get their own batches: see delayclass.go.
//
// Identical gets of a batch share one item, so a hot key costs its leader one read per batch, and the rest of the work
// stays on the clients' nodes.

const (
	// A batch is full with this many gets, or this many bytes of requests.
	batchGetsMax  = 256
	batchBytesMax = 1 << 20
	// fewGets is the number of outstanding gets up to which none waits for an earlier batch. At such a load
	// batching saves little, and the earlier batch may be waiting for a commit.
	fewGets = 8
)

// getThere puts a read into a batch of gets that has not been sent. It returns false if it cannot.
func (c *confirmer) getThere(g *Get) bool {
	if g.asked.Node == c.self {
		return false // the route is outdated
	}
	_, err := c.getQueue.Submit(getsKey{g.asked, g.route.delay.at(g.begun)}, proto.Size(g.req), func(b *batch) {
		g.item, b.gets = b.calls.itemFor(g), append(b.gets, g)
		c.gets.outstanding.Add(1)
	})
	return err == nil
}

// getItems has one item for each distinct get of a batch. The items share their allocations.
type getItems struct {
	items    []*pontoonpb.GetItem
	hashes   []uint64 // of their requests
	requests []byte
	spare    []pontoonpb.GetItem
}

var requestSeed = maphash.MakeSeed()

// itemFor returns the index of the call item that serves a get, and adds one if necessary. Each get has passed its own
// permission check, and the leader only verifies that the version of that check is current. So gets of different users
// can share an item, but gets of different versions cannot.
func (c *getItems) itemFor(g *Get) int {
	// A RangeRequest has no field that can fail to marshal.
	encoded, _ := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(c.requests, g.req)
	request := encoded[len(c.requests):]
	id, gen, hash := uint64(g.of.id), uint64(g.of.gen), maphash.Bytes(requestSeed, request)
	for i, it := range c.items {
		if c.hashes[i] == hash && it.RangeId == id && it.Generation == gen && it.Auth == g.auth && bytes.Equal(it.Request, request) {
			it.Duplicates++
			c.requests = encoded[:len(c.requests)]
			return i
		}
	}
	if len(c.spare) == 0 {
		c.spare = make([]pontoonpb.GetItem, 1+len(c.items)/2)
	}
	it := &c.spare[0]
	it.RangeId, it.Generation, it.Auth, it.Request = id, gen, g.auth, request
	c.items, c.hashes, c.requests, c.spare = append(c.items, it), append(c.hashes, hash), encoded, c.spare[1:]
	return len(c.items) - 1
}

// sendGets sends a batch of gets.
func (c *confirmer) sendGets(sent *getsBatch) {
	b := &sent.Data
	call, err := proto.Marshal(&pontoonpb.GetsCall{Items: b.calls.items, Leader: leaderFor(sent.To.Choice)})
	if err != nil {
		sent.Finish(err)
		return
	}
	c.gets.leaders.send(sent.Context(c.ctx), b.gets[0].route, sent.To.Choice, CallGets, call, func(reply []byte, err error) {
		if err == nil {
			b.reply, err = decodeGetsReply(reply, len(b.calls.items))
		}
		sent.Finish(err)
	})
}

// overlap reports whether a batch should go ahead while others are in flight, to save latency. If gets wait for the
// other node's CPU instead of the network, more calls would only slow it further.
func (gr *getRunner) overlap(f *batching.Flow) bool {
	n := int(gr.outstanding.Load())
	return f.Calls < f.Crowd.Limit(n) && (n <= fewGets || f.Window.Open(f.Calls))
}

// returned adapts the queue to the load. A call costs a saturated node as much as several gets, so it asks for
// fewer and larger ones. A lone client has nothing to batch, and is not delayed.
func (gr *getRunner) returned(f *batching.Flow, b *batch, took time.Duration) {
	n, interval := int(gr.outstanding.Load()), time.Duration(0)
	if n > 1 {
		interval = b.reply.pacing
	}
	f.Crowd.Returned(took, n)
	f.Window.Throttle(interval)
	b.classify(took)
}

// deliverGets hands the results of a completed batch to its gets.
func (gr *getRunner) deliverGets(b *batch, err error) {
	b.ended, b.err = time.Now(), err
	gr.outstanding.Add(-int64(len(b.gets)))
	gr.runGets(b.gets, func(gets []*Get) {
		for _, g := range gets {
			resp, err := b.response(g.item)
			if err == nil {
				err = g.ctx.Err() // if its client has canceled, Read has already logged the request
			} else if g.asked.Follower() {
				err = gr.leaders.handleFollowerError(err, g.route, g.asked)
			}
			if err != nil {
				gr.leaders.handleReadError(err, g.route, g.asked.Leader)
				g.fail(err)
				continue
			}
			var t timing
			t.remote.add(b.ended.Sub(g.begun), g.route, g.asked.Node)
			g.route.confirmLeader(g.asked.Leader)
			gr.metrics.served(g.asked)
			g.succeed(gr, resp, &t)
		}
	})
}

// response returns the response to one get, once the batch has ended. Each call decodes a copy, which its caller may modify.
func (b *batch) response(item int) (*pb.RangeResponse, error) {
	if b.err != nil {
		return nil, b.err
	}
	result := &b.reply.results[item]
	if result.err != nil {
		return nil, result.err
	}
	// Without the copy, a response would keep its whole frame alive, and identical gets would share their values.
	resp, err := kvwire.DecodeGet(bytes.Clone(result.response))
	if err != nil || resp.Header.Revision == 0 {
		return nil, errors.New("malformed gets reply: invalid response")
	}
	return resp, nil
}

// HandleGets serves CallGets. It does not block.
func (c *Client) HandleGets(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	grant, ok := c.memory.TakeNow(budget.Pieces, pieceCopies*int64(len(payload)))
	if !ok {
		reply(nil, errNoRoom)
		return
	}
	gets, leader, err := decodeGetsCall(payload)
	if err != nil {
		grant.Done()
		reply(nil, status.Errorf(codes.InvalidArgument, "malformed gets call: %v", err))
		return
	}
	s := &servedGets{reply: reply, pacing: c.Pace().Linger()}
	s.mu.results, s.mu.left = make([]servedResult, len(gets)), len(gets)
	s.mu.grant, s.mu.room = grant, c.pieceBytes()
	ctx, cancel := context.WithCancel(context.Background())
	s.skipRest = cancel
	now := time.Now()
	for i, g := range gets {
		g.ctx, g.begun = ctx, now
		g.Done = func(resp *pb.RangeResponse) { s.done(i, g, resp) }
	}
	if err := c.confirms.getHere(cmp.Or(leader, c.self), gets...); err != nil {
		failGets(gets, err)
	}
}

var errNoRoom error = &ids.UnavailableError{Reason: "no room in the reply to a batch of gets"}

// servedGets collects the reply to a batch of gets.
type servedGets struct {
	reply    func([]byte, error)
	pacing   time.Duration
	skipRest context.CancelFunc // fails the gets that have not been read yet
	mu       struct {
		sync.Mutex
		results []servedResult
		left    int // gets without a result
		room    int // bytes that the reply may still take
		grant   budget.Grant
	}
}

// done takes a get's response, or the reason why it has none. The last one sends the reply.
func (s *servedGets) done(i int, g *Get, resp *pb.RangeResponse) {
	var result servedResult
	responseBytes := 0
	if resp == nil {
		result = resultOf(getResultError, declined(*g.why.Load()), g.waited)
	} else {
		result = resultOf(getResultResponse, resp, g.waited)
		responseBytes = result.size
	}
	s.mu.Lock()
	if responseBytes > 0 && !s.reserveLocked(responseBytes) {
		result = resultOf(getResultError, declined(errNoRoom), g.waited)
		s.skipRest()
	}
	s.mu.results[i] = result
	s.mu.left--
	last := s.mu.left == 0
	s.mu.Unlock()
	if !last {
		return
	}
	s.skipRest()
	defer s.mu.grant.Done()
	s.reply(encodeGetsReply(s.mu.results, s.pacing))
}

// reserveLocked takes the room in the reply and the memory for a response. It returns false if either is lacking.
func (s *servedGets) reserveLocked(size int) bool {
	if size > s.mu.room || !s.mu.grant.More(pieceCopies*int64(size)) {
		return false
	}
	s.mu.room -= size
	return true
}

// declined encodes the error of one get. Only an error about the leader or the range changes the caller's route.
func declined(err error) *pontoonpb.Error {
	switch {
	case errors.Is(err, errExpired):
		err = &ids.NotLeaderError{} // another replica may lead by now
	case !ids.Retryable(err):
		err = &ids.UnavailableError{Reason: err.Error()}
	}
	return wire.ErrorToProto(err)
}

// readForOthers is readWhenApplied for the gets of other nodes, whose replies wait meanwhile. If the replica takes
// much longer than others do, it declines the gets, and immediately declines later ones until it has caught up.
func (gr *getRunner) readForOthers(b *batch, gets []*Get) {
	g, begun := gets[0], time.Now()
	id, index := g.of.id, b.claims[g.item].Index
	if _, stuck := gr.stuck.Load(id); stuck {
		failGets(gets, errBehind)
		return
	}
	limit := min(gr.applies.Limit(max(b.ended.Sub(g.begun), gr.sequencer.Pace().RoundTrip())), gr.electionTimeout)
	applied := gr.awaitApplied(id, index, limit)
	waited := time.Since(begun)
	for _, g := range gets {
		g.waited = waited
	}
	if applied {
		gr.applies.Observe(waited)
		gr.readEach(b, gets)
		return
	}
	_, known := gr.stuck.LoadOrStore(id, nil)
	failGets(gets, errBehind)
	if !known {
		if gr.awaitApplied(id, index, gr.timeout) {
			gr.applies.Observe(limit)
		}
		gr.stuck.Delete(id)
	}
}
