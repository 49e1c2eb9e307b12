package router

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/batching"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

// confirmer fetches claims from range leaders. A claim is a revision and a log index: a replica that has applied the
// index has every write up to the revision. The confirmer has queues for each node, including this one.
type confirmer struct {
	self      ids.NodeID
	ranges    Ranges
	sender    Sender
	sequencer Sequencer
	gets      *getRunner         // completes the Gets of each batch
	ctx       context.Context    // the parent of all calls
	calls     prometheus.Counter // counts the calls for claims to other nodes
	timeout   time.Duration      // per batch; readers retry until their own deadline

	// Gets have their own queue, so that claims never wait for a replica or a disk. Neither needs a capacity: admission
	// control limits the readers, and no batch stays for long.
	claimQueue *batching.Queue[ids.NodeID, batch]
	getQueue   *batching.Queue[getsKey, batch]
}

func (c *confirmer) init() {
	c.claimQueue = batching.New(batching.Config[ids.NodeID, batch]{
		Send: c.sendClaims, Ended: c.gets.readGets, Timeout: c.timeout, TimeoutErr: errExpired,
		Meter: c.sequencer.Pace(), Overlap: batching.Paced(1),
	})
	c.getQueue = batching.New(batching.Config[getsKey, batch]{
		Send: c.sendGets, Ended: c.gets.deliverGets, Timeout: c.timeout, TimeoutErr: errExpired,
		BatchRequests: batchGetsMax, BatchBytes: batchBytesMax,
		Meter: c.sequencer.Pace(), CrowdSize: fewGets * fewGets, Overlap: c.gets.overlap, Returned: c.gets.returned,
	})
}

func (c *confirmer) close() {
	c.claimQueue.Close()
	c.getQueue.Close()
}

// ticket identifies a reader's item in a batch.
type ticket struct {
	batch *claimsBatch // nil: the reader needs no claim
	item  int
	asked ids.NodeID
}

// join asks the leader of a range for a claim that is made after this call.
func (c *confirmer) join(id ids.RangeID, gen ids.Generation, leader ids.NodeID) ticket {
	t := c.add(confirmItem{id, gen}, leader, false)
	t.batch.Flush()
	return t
}

// add is join for a caller that flushes the batch itself. diverted means that the claim is for a read which a
// follower serves instead of the leader.
func (c *confirmer) add(it confirmItem, leader ids.NodeID, diverted bool) ticket {
	t := ticket{asked: leader}
	t.batch, _ = c.claimQueue.Add(leader, 1, 0, func(b *batch) { // wait returns the error
		if t.item = b.add(it); diverted {
			b.countDiverted(t.item)
		}
	})
	return t
}

// askLeader asks the probable leader of a range for a claim.
func (c *Client) askLeader(r *Route, attempt int) ticket {
	return c.confirms.join(r.desc.ID, r.desc.Generation, c.leaders.of(r, attempt))
}

// askLeaders is askLeader for all ranges of a request, and appends the tickets. It sends nothing until all are
// queued, so that each leader's node gets one call.
func (c *Client) askLeaders(tickets []ticket, routes []*Route, attempt int) []ticket {
	first := len(tickets)
	for _, r := range routes {
		leader := c.leaders.of(r, attempt)
		diverted := !r.local && attempt == 0 && c.Replicas().Nearest(r.desc, leader).Follower()
		tickets = append(tickets, c.confirms.add(confirmItem{r.desc.ID, r.desc.Generation}, leader, diverted))
	}
	c.sequencer.Prover().Together(func() {
		for _, t := range tickets[first:] {
			t.batch.Flush()
		}
	})
	return tickets
}

// Pace returns the node's estimate of the network round trip, or nil if there is none.
func (c *Client) Pace() *pace.Meter { return c.sequencer.Pace() }

// joinAll is like join for many ranges whose leaders are on one other node. All of them go into one batch.
func (c *confirmer) joinAll(items []confirmItem, leader ids.NodeID) []ticket {
	out := make([]ticket, len(items))
	joined, _ := c.claimQueue.Add(leader, len(items), 0, func(b *batch) {
		for i, it := range items {
			out[i].item = b.add(it)
		}
		b.relayed = true // watchers subscribe to any replica
	})
	joined.Flush()
	for i := range out {
		out[i].batch, out[i].asked = joined, leader
	}
	return out
}

// wait blocks until the batch has ended, and returns the claim.
func (t ticket) wait(ctx context.Context) (rangegroup.Claim, error) {
	if err := t.batch.Wait(ctx); err != nil {
		return rangegroup.Claim{}, err
	}
	return t.batch.Data.claims[t.item], t.batch.Data.errs[t.item]
}

// claim returns the claim for the item of a get, once the batch has ended.
func (b *batch) claim(item int) (rangegroup.Claim, error) {
	if b.err != nil {
		return rangegroup.Claim{}, b.err
	}
	return b.claims[item], b.errs[item]
}

func (c *confirmer) sendClaims(sent *claimsBatch) {
	sent.Data.proof = c.sequencer.Prover().Offer()
	if sent.To == c.self {
		c.confirmHere(sent)
	} else {
		c.confirmThere(sent)
	}
}

// confirmHere fetches a batch's claims from the leaders on this node.
func (c *confirmer) confirmHere(sent *claimsBatch) {
	b := &sent.Data
	var left atomic.Int64
	left.Store(int64(len(b.items)))
	b.claims = make([]rangegroup.Claim, len(b.items))
	b.errs = make([]error, len(b.items))
	done := func(i int, claim rangegroup.Claim, err error) {
		b.claims[i] = claim
		b.errs[i] = err
		if left.Add(-1) == 0 {
			c.prove(sent)
		}
	}
	c.ranges.ConfirmAllLocal(b.wireItems(), b.proof != nil, done)
}

func (b *batch) wireItems() []*pontoonpb.ConfirmItem {
	out, items := make([]*pontoonpb.ConfirmItem, len(b.items)), make([]pontoonpb.ConfirmItem, len(b.items))
	for i, it := range b.items {
		items[i].RangeId, items[i].Generation = uint64(it.id), uint64(it.gen)
		out[i] = &items[i]
	}
	for i, n := range b.diverted {
		items[i].Reads = n
	}
	return out
}

// confirmThere fetches a batch's claims from another node.
func (c *confirmer) confirmThere(sent *claimsBatch) {
	b := &sent.Data
	c.calls.Inc()
	call, err := proto.Marshal(&pontoonpb.ConfirmCall{Items: b.wireItems(), OffersProof: b.proof != nil, TakesCommits: !b.relayed})
	if err != nil {
		sent.Finish(err)
		return
	}
	c.sender.Go(sent.Context(c.ctx), sent.To, CallConfirm, call, func(reply []byte, err error) {
		if err == nil {
			b.claims, b.errs, err = c.decode(b.items, reply)
		}
		if err != nil {
			sent.Finish(err)
			return
		}
		c.prove(sent)
	})
}

// decode parses the claims that another node made, and caches them for serializable reads.
func (c *confirmer) decode(items []confirmItem, reply []byte) ([]rangegroup.Claim, []error, error) {
	var r pontoonpb.ConfirmReply
	if err := proto.Unmarshal(reply, &r); err != nil {
		return nil, nil, fmt.Errorf("malformed confirm reply: %w", err)
	}
	if len(r.Results) != len(items) {
		return nil, nil, fmt.Errorf("malformed confirm reply: %d results for %d ranges",
			len(r.Results), len(items))
	}
	authorities, err := decodeAuthorities(&r)
	if err != nil {
		return nil, nil, fmt.Errorf("malformed confirm reply: %w", err)
	}
	claims, errs := make([]rangegroup.Claim, len(items)), make([]error, len(items))
	for i, res := range r.Results {
		if res.GetError() != nil {
			errs[i] = wire.ErrorFromProto(res.GetError())
			continue
		}
		claims[i] = rangegroup.Claim{
			Revision: ids.Revision(res.GetRevision()), Index: res.GetIndex(),
			Generation: ids.Generation(res.GetGeneration()), Floor: ids.Revision(res.GetFloor()),
			At: time.Now(), Locked: decodeLocked(res.GetLocked()), Fence: res.GetAuthFence(),
			CommittedTerm: res.GetCommittedTerm(),
		}
		c.ranges.Note(items[i].id, claims[i])
		claims[i].Unproven = authorities[res.GetUnproven()]
	}
	return claims, errs, nil
}

func decodeLocked(list []*pontoonpb.LockedSpan) []rangegroup.LockedSpan {
	if len(list) == 0 {
		return nil
	}
	out := make([]rangegroup.LockedSpan, len(list))
	for i, l := range list {
		out[i] = rangegroup.LockedSpan{
			Span: ids.Span{Start: l.Start, End: l.End}, CommitAfter: ids.Revision(l.Floor), Deleting: l.Deleting,
		}
	}
	return out
}

// confirmItem identifies a requested claim.
type confirmItem struct {
	id  ids.RangeID
	gen ids.Generation
}
