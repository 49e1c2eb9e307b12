package rangeclient

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/pace"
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
	mu        struct {
		sync.RWMutex
		queues map[queueKey]*queue
		closed bool
	}
}

// queueKey identifies a queue. Gets have their own, so that claims never wait for a replica or a disk.
type queueKey struct {
	node ids.NodeID
	kind CallKind // CallConfirm or CallGets
}

// ticket identifies a reader's item in a batch.
type ticket struct {
	batch *batch // nil: the reader needs no claim
	item  int
	asked ids.NodeID
}

// join asks the leader of a range for a claim that is made after this call.
func (c *confirmer) join(id ids.RangeID, gen ids.Generation, leader ids.NodeID) ticket {
	q := c.queue(leader, CallConfirm)
	t := q.add(confirmItem{id, gen})
	q.pump()
	return t
}

// askLeader asks the probable leader of a range for a claim.
func (c *Client) askLeader(r *Route, attempt int) ticket {
	return c.confirms.join(r.desc.ID, r.desc.Generation, c.leaders.of(r, attempt))
}

// askLeaders is askLeader for all ranges of a request, and appends the tickets. It sends nothing until all are
// queued, so that each leader's node gets one call.
func (c *Client) askLeaders(tickets []ticket, routes []*Route, attempt int) []ticket {
	queues := make([]*queue, 0, 8)
	for _, r := range routes {
		q := c.confirms.queue(c.leaders.of(r, attempt), CallConfirm)
		tickets = append(tickets, q.add(confirmItem{r.desc.ID, r.desc.Generation}))
		queues = append(queues, q)
	}
	c.confirms.prover().Together(func() {
		for _, q := range queues {
			q.pump()
		}
	})
	return tickets
}

// Pace returns the node's estimate of the network round trip, or nil if there is none.
func (c *Client) Pace() *pace.Meter { return pace.Of(c.sequencer) }

// joinAll is like join for many ranges whose leaders are on one other node. All of them go into one batch.
func (c *confirmer) joinAll(items []confirmItem, leader ids.NodeID) []ticket {
	out := make([]ticket, len(items))
	q := c.queue(leader, CallConfirm)
	q.mu.Lock()
	for i, it := range items {
		out[i] = q.addLocked(it)
	}
	q.mu.Unlock()
	q.pump()
	return out
}

// wait blocks until the batch has ended, and returns the claim.
func (t ticket) wait(ctx context.Context) (rangegroup.Claim, error) {
	b := t.batch
	select {
	case <-b.done:
	default:
		select {
		case <-b.done:
		case <-ctx.Done():
			return rangegroup.Claim{}, ctx.Err()
		}
	}
	return b.claim(t.item)
}

// claim returns the claim for an item, once the batch has ended.
func (b *batch) claim(item int) (rangegroup.Claim, error) {
	if b.err != nil {
		return rangegroup.Claim{}, b.err
	}
	return b.claims[item], b.errs[item]
}

// queue returns the queue for one kind of call to a node. After close, it returns a closed one.
func (c *confirmer) queue(node ids.NodeID, kind CallKind) *queue {
	key := queueKey{node, kind}
	c.mu.RLock()
	q := c.mu.queues[key]
	c.mu.RUnlock()
	if q != nil {
		return q
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if q = c.mu.queues[key]; q != nil {
		return q
	}
	if c.mu.queues == nil {
		c.mu.queues = make(map[queueKey]*queue)
	}
	q = &queue{confirmer: c, queueKey: key, timeout: c.timeout}
	q.mu.window, q.mu.closed = pace.Window{Meter: pace.Of(c.sequencer), Wake: q.pump}, c.mu.closed
	switch {
	case kind == CallGets:
		q.send, q.mu.crowd = q.sendGets, pace.Crowd{Meter: pace.Of(c.sequencer), Size: fewGets * fewGets}
	case node == c.self:
		q.send = q.confirmHere
	default:
		q.send = q.confirmThere
	}
	c.mu.queues[key] = q
	return q
}

func (c *confirmer) close() {
	c.mu.Lock()
	c.mu.closed = true
	queues := slices.Collect(maps.Values(c.mu.queues))
	c.mu.Unlock()
	for _, q := range queues {
		q.close()
	}
}

// confirmHere fetches a batch's claims from the leaders on this node.
func (q *queue) confirmHere(b *batch) {
	b.proof = q.confirmer.prover().Offer()
	var left atomic.Int64
	left.Store(int64(len(b.items)))
	claims, errs := make([]rangegroup.Claim, len(b.items)), make([]error, len(b.items))
	done := func(i int, claim rangegroup.Claim, err error) {
		if claims[i], errs[i] = claim, err; left.Add(-1) == 0 {
			q.prove(b, claims, errs)
		}
	}
	if r, ok := q.confirmer.ranges.(sharedRanges); ok {
		r.ConfirmAllLocal(b.wireItems(), b.proof != nil, done)
		return
	}
	for i, it := range b.items {
		q.confirmer.confirmLocal(it, b.proof != nil, func(claim rangegroup.Claim, err error) { done(i, claim, err) })
	}
}

// sharedRanges is an optional part of Ranges.
type sharedRanges interface {
	ConfirmAllLocal(items []*pontoonpb.ConfirmItem, unproven bool, done func(int, rangegroup.Claim, error))
}

var _ sharedRanges = (*rangegroup.Host)(nil)

func (b *batch) wireItems() []*pontoonpb.ConfirmItem {
	out, items := make([]*pontoonpb.ConfirmItem, len(b.items)), make([]pontoonpb.ConfirmItem, len(b.items))
	for i, it := range b.items {
		items[i].RangeId, items[i].Generation = uint64(it.id), uint64(it.gen)
		out[i] = &items[i]
	}
	return out
}

// confirmThere fetches a batch's claims from another node.
func (q *queue) confirmThere(b *batch) {
	c := q.confirmer
	b.proof = c.prover().Offer()
	c.calls.Inc()
	q.call(b, &pontoonpb.ConfirmCall{Items: b.wireItems(), OffersProof: b.proof != nil}, func(reply []byte, err error) {
		if err != nil {
			q.finish(b, nil, nil, err)
			return
		}
		claims, errs, err := c.decode(b.items, reply)
		if err != nil {
			q.finish(b, nil, nil, err)
			return
		}
		q.prove(b, claims, errs)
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
		}
		// Serializable reads use cached claims without asking a leader, so cache only the part that no undecided
		// transaction can change.
		safe := claims[i]
		safe.Revision, safe.Locked = safe.Safe(), nil
		c.ranges.Note(items[i].id, safe)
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
