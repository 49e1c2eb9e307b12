package rangeclient

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/pace"
	"github.com/pontoon-kv/pontoon/internal/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// Reads get their claims in batches. A reader that arrives while a batch is under way joins the next one,
// which is sent when the current one has returned. On a slow network it is sent earlier: see package pace.
//
//	reader ──► next batch ──(none under way)──► sent ──► answered: all its readers continue
//
// A reader uses only a batch that was not sent yet when the reader arrived. So the leader makes the claim
// after that, and this is what makes reads linearizable.

const (
	// confirmSlow is the time after which a batch counts as stuck. Another batch may then be sent, so that
	// new readers need not wait for the stuck one.
	confirmSlow = 50 * time.Millisecond
	// confirmFlying bounds the batches of one queue that are under way while some are stuck.
	confirmFlying = 8
	// confirmQueuesMin is how many queues of local ranges are kept, used or not. They belong to ranges that
	// are or were led here.
	confirmQueuesMin = 1024
	// manyRanges is the number of ranges from which a request uses one queue for all that are led here.
	manyRanges = 5
	// anyRange is the key of that queue.
	anyRange ids.RangeID = 0
)

// confirmer has one queue for each other node, and one for each range that is led here.
type confirmer struct {
	client  *Client
	timeout time.Duration // of one batch; its readers try again until their own time is up
	mu      struct {
		sync.RWMutex
		nodes  map[ids.NodeID]*confirmQueue
		local  map[ids.RangeID]*confirmQueue
		tidyAt int // the number of queues in local at which idle ones are removed
		closed bool
	}
}

func (c *confirmer) init(client *Client) {
	c.client = client
	c.timeout = 2 * client.cfg.ElectionTimeout
	c.mu.nodes = make(map[ids.NodeID]*confirmQueue)
	c.mu.local = make(map[ids.RangeID]*confirmQueue)
	c.mu.tidyAt = confirmQueuesMin
}

// ticket is a reader's place in a batch.
type ticket struct {
	batch *confirmBatch // nil: the reader needs no claim
	item  int
	asked ids.NodeID
}

// join asks the leader of a range for a claim that is made after this call.
func (c *confirmer) join(id ids.RangeID, gen ids.Generation, leader ids.NodeID) ticket {
	q := c.queue(id, leader)
	t := q.add(confirmItem{id, gen}, leader)
	q.pump()
	return t
}

// askLeader asks the probable leader of a range for a claim.
func (c *Client) askLeader(r *Route, attempt int) ticket {
	return c.confirms.join(r.desc.ID, r.desc.Generation, c.leaderOf(r, attempt))
}

// askLeaders is askLeader for all ranges of a request, and appends the tickets. It sends nothing until all
// have joined, so that each leader's node gets one call.
func (c *Client) askLeaders(tickets []ticket, routes []*Route, attempt int) []ticket {
	queues := make([]*confirmQueue, 0, 8)
	for _, r := range routes {
		leader := c.leaderOf(r, attempt)
		id := r.desc.ID
		if len(routes) >= manyRanges {
			id = anyRange
		}
		q := c.confirms.queue(id, leader)
		tickets = append(tickets, q.add(confirmItem{r.desc.ID, r.desc.Generation}, leader))
		queues = append(queues, q)
	}
	c.prover().Together(func() {
		for _, q := range queues {
			q.pump()
		}
	})
	return tickets
}

// Pace returns the node's estimate of the network round trip, or nil if there is none.
func (c *Client) Pace() *pace.Meter { return pace.Of(c.sequencer) }

// joinAll does the same as join for many ranges whose leaders are on one other node. All of them go into one
// batch.
func (c *confirmer) joinAll(items []confirmItem, leader ids.NodeID) []ticket {
	out := make([]ticket, len(items))
	q := c.queue(items[0].id, leader)
	if q == nil {
		b := failedBatch(&ids.UnavailableError{Reason: "shutting down"})
		for i := range out {
			out[i] = ticket{batch: b, asked: leader}
		}
		return out
	}
	q.mu.Lock()
	for i, it := range items {
		out[i].asked = leader
		out[i].batch, out[i].item = q.addLocked(it)
	}
	q.mu.Unlock()
	q.pump()
	return out
}

// wait returns the claim.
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
func (b *confirmBatch) claim(item int) (rangegroup.Claim, error) {
	if b.err != nil {
		return rangegroup.Claim{}, b.err
	}
	return b.claims[item], b.errs[item]
}

func (c *confirmer) queue(id ids.RangeID, leader ids.NodeID) *confirmQueue {
	local := leader == c.client.self
	find := func() *confirmQueue {
		if local {
			return c.mu.local[id]
		}
		return c.mu.nodes[leader]
	}
	c.mu.RLock()
	q := find()
	closed := c.mu.closed
	c.mu.RUnlock()
	if q != nil || closed {
		return q
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if q = find(); q != nil || c.mu.closed {
		return q
	}
	q = &confirmQueue{client: c.client, timeout: c.timeout}
	q.mu.window = pace.Window{Meter: c.client.Pace(), Wake: q.pump}
	if local {
		if len(c.mu.local) >= c.mu.tidyAt {
			// A reader that has just found a queue still gets its claim from it if the queue is removed here.
			maps.DeleteFunc(c.mu.local, func(_ ids.RangeID, q *confirmQueue) bool { return q.idle() })
			c.mu.tidyAt = max(confirmQueuesMin, 2*len(c.mu.local))
		}
		q.send = func(b *confirmBatch) { c.sendLocal(q, b) }
		c.mu.local[id] = q
	} else {
		q.send = func(b *confirmBatch) { c.sendTo(leader, q, b) }
		c.mu.nodes[leader] = q
	}
	return q
}

func (c *confirmer) close() {
	c.mu.Lock()
	var queues []*confirmQueue
	for _, q := range c.mu.nodes {
		queues = append(queues, q)
	}
	for _, q := range c.mu.local {
		queues = append(queues, q)
	}
	clear(c.mu.nodes)
	clear(c.mu.local)
	c.mu.closed = true
	c.mu.Unlock()
	for _, q := range queues {
		q.close()
	}
}

// sendLocal asks the local leaders. The batch of one range's queue has a single item, except for a moment after
// a change.
func (c *confirmer) sendLocal(q *confirmQueue, b *confirmBatch) {
	if len(b.items) == 1 {
		c.client.confirmLocal(b.items[0], b.proof != nil, func(claim rangegroup.Claim, err error) {
			q.prove(b, []rangegroup.Claim{claim}, []error{err})
		})
		return
	}
	var mu sync.Mutex
	left := len(b.items)
	claims, errs := make([]rangegroup.Claim, left), make([]error, left)
	done := func(i int, claim rangegroup.Claim, err error) {
		mu.Lock()
		claims[i], errs[i] = claim, err
		left--
		last := left == 0
		mu.Unlock()
		if last {
			q.prove(b, claims, errs)
		}
	}
	if r, ok := c.client.ranges.(sharedRanges); ok {
		r.ConfirmAll(b.wireItems(), b.proof != nil, done)
		return
	}
	for i, it := range b.items {
		c.client.confirmLocal(it, b.proof != nil, func(claim rangegroup.Claim, err error) { done(i, claim, err) })
	}
}

// sharedRanges is an optional part of Ranges.
type sharedRanges interface {
	ConfirmAll(items []*pontoonpb.ConfirmItem, unproven bool, done func(int, rangegroup.Claim, error))
}

var _ sharedRanges = (*rangegroup.Host)(nil)

func (b *confirmBatch) wireItems() []*pontoonpb.ConfirmItem {
	out, items := make([]*pontoonpb.ConfirmItem, len(b.items)), make([]pontoonpb.ConfirmItem, len(b.items))
	for i, it := range b.items {
		items[i].RangeId, items[i].Generation = uint64(it.id), uint64(it.gen)
		out[i] = &items[i]
	}
	return out
}

// sendTo asks another node.
func (c *confirmer) sendTo(node ids.NodeID, q *confirmQueue, b *confirmBatch) {
	call := &pontoonpb.ConfirmCall{Items: b.wireItems(), OffersProof: b.proof != nil}
	payload, err := proto.Marshal(call)
	if err != nil {
		q.finish(b, nil, nil, err)
		return
	}
	ctx, cancel := context.WithTimeout(c.client.served.Context(), c.timeout)
	c.client.metrics.confirms.Inc()
	c.client.sender.Go(ctx, node, CallConfirm, payload, func(reply []byte, err error) {
		cancel()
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

// decode reads the claims that another node made, and notes them for serializable reads.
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
		// Serializable reads use noted claims without asking a leader. So only the part that no transaction
		// can change is noted.
		safe := claims[i]
		safe.Revision, safe.Locked = safe.Safe(), nil
		c.client.ranges.Note(items[i].id, safe)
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
			Span: ids.Span{Start: l.Start, End: l.End}, CommitAfter: ids.Revision(l.Floor),
		}
	}
	return out
}

// confirmItem identifies a requested claim.
type confirmItem struct {
	id  ids.RangeID
	gen ids.Generation
}

// confirmBatch has the claims that one call asks for.
type confirmBatch struct {
	items []confirmItem // guarded by the queue until it is sent, then fixed
	index map[confirmItem]int
	gets  []*Get // guarded by the queue until it is sent, then fixed
	sent  time.Time
	proof *vouch.Proof // began after all readers had joined; nil: the leader proves the claims
	// Written before done is closed, read after.
	claims []rangegroup.Claim
	errs   []error
	err    error // instead of claims and errs
	done   chan struct{}
}

func failedBatch(err error) *confirmBatch {
	b := &confirmBatch{err: err, done: make(chan struct{})}
	close(b.done)
	return b
}

// add returns the place of an item in a batch. Equal items share one place.
func (b *confirmBatch) add(it confirmItem) int {
	const few = 8
	if b.index == nil {
		if i := slices.Index(b.items, it); i >= 0 {
			return i
		}
		if len(b.items) >= few {
			b.index = make(map[confirmItem]int, 4*few)
			for i, o := range b.items {
				b.index[o] = i
			}
		}
	}
	if i, ok := b.index[it]; ok {
		return i
	}
	b.items = append(b.items, it)
	if b.index != nil {
		b.index[it] = len(b.items) - 1
	}
	return len(b.items) - 1
}

// confirmQueue collects the requests for claims to one node, or for one local range.
type confirmQueue struct {
	client  *Client
	send    func(*confirmBatch) // begins a call that ends with finish
	timeout time.Duration
	mu      struct {
		sync.Mutex
		next    *confirmBatch   // readers that wait for the next call; nil: there are none
		flying  []*confirmBatch // under way, oldest first
		sending bool            // a goroutine is in pump's loop
		window  pace.Window
		timer   *time.Timer
		armed   bool
		closed  bool
	}
}

// add puts an item into a batch that has not been sent. Call pump afterwards. A nil queue is closed.
func (q *confirmQueue) add(it confirmItem, leader ids.NodeID) ticket {
	if q == nil {
		return ticket{batch: failedBatch(&ids.UnavailableError{Range: it.id, Reason: "shutting down"}), asked: leader}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	b, item := q.addLocked(it)
	return ticket{b, item, leader}
}

func (q *confirmQueue) addLocked(it confirmItem) (b *confirmBatch, item int) {
	if q.mu.closed {
		return failedBatch(&ids.UnavailableError{Range: it.id, Reason: "shutting down"}), 0
	}
	b = q.mu.next
	if b == nil {
		b = &confirmBatch{done: make(chan struct{})}
		q.mu.next = b
	}
	return b, b.add(it)
}

// idle reports whether the queue has no batch, waiting or under way.
func (q *confirmQueue) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.next == nil && len(q.mu.flying) == 0
}

// pump sends the waiting batches, as long as they may be sent. Only one goroutine is in the loop, and it
// sends for all.
func (q *confirmQueue) pump() {
	for q != nil {
		q.mu.Lock()
		b := q.mu.next
		if b == nil || q.mu.sending || q.mu.closed || !q.mayLocked() {
			q.mu.Unlock()
			return
		}
		q.mu.next = nil
		b.sent = time.Now()
		q.mu.window.Sent()
		q.mu.flying = append(q.mu.flying, b)
		q.mu.sending = true
		q.armLocked()
		q.mu.Unlock()

		b.proof = q.client.prover().Offer()
		q.send(b)

		q.mu.Lock()
		q.mu.sending = false
		q.mu.Unlock()
	}
}

// mayLocked reports whether another batch may be sent: if none is in flight, if all of them are stuck, or if
// the window's pace allows it.
func (q *confirmQueue) mayLocked() bool {
	n := len(q.mu.flying)
	return n == 0 || n < confirmFlying && time.Since(q.mu.flying[n-1].sent) >= confirmSlow || q.mu.window.Open(n)
}

// finish ends a batch, unless the batch has timed out before.
func (q *confirmQueue) finish(b *confirmBatch, claims []rangegroup.Claim, errs []error, err error) {
	q.mu.Lock()
	i := slices.Index(q.mu.flying, b)
	if i >= 0 {
		q.mu.flying = slices.Delete(q.mu.flying, i, i+1)
	}
	q.mu.Unlock()
	if i < 0 {
		return
	}
	b.claims, b.errs, b.err = claims, errs, err
	q.tell(b)
	q.pump()
}

// armLocked starts the timer that checks for stuck batches. It runs while batches are under way.
func (q *confirmQueue) armLocked() {
	if q.mu.armed {
		return
	}
	q.mu.armed = true
	if q.mu.timer == nil {
		q.mu.timer = time.AfterFunc(confirmSlow, q.tick)
	} else {
		q.mu.timer.Reset(confirmSlow)
	}
}

// tick fails batches that have timed out, and sends the next one if the others are stuck.
func (q *confirmQueue) tick() {
	var late []*confirmBatch
	q.mu.Lock()
	q.mu.armed = false
	for len(q.mu.flying) > 0 && time.Since(q.mu.flying[0].sent) >= q.timeout {
		late = append(late, q.mu.flying[0])
		q.mu.flying = slices.Delete(q.mu.flying, 0, 1)
	}
	if len(q.mu.flying) > 0 && !q.mu.closed {
		q.armLocked()
	}
	q.mu.Unlock()
	for _, b := range late {
		b.err = errExpired
		q.tell(b)
	}
	q.pump()
}

// close fails all requests that wait.
func (q *confirmQueue) close() {
	q.mu.Lock()
	q.mu.closed = true
	all := q.mu.flying
	if q.mu.next != nil {
		all = append(all, q.mu.next)
	}
	q.mu.flying, q.mu.next = nil, nil
	q.mu.window.Stop()
	if q.mu.timer != nil {
		q.mu.timer.Stop()
	}
	q.mu.Unlock()
	for _, b := range all {
		b.err = &ids.UnavailableError{Reason: "shutting down"}
		q.tell(b)
	}
}
