package placement

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Client is a node's access to the placement group. It gets revisions and confirmations for the node's range
// leaders, through one session with the sequencer. It also sends calls to the cluster's catalog.
//
// The first goroutine that finds work becomes the driver. It sends requests and delivers results, one after
// the other and without a lock, until no work is left. Other goroutines only queue their work and return. So
// results arrive strictly in order, and a Done may join again. Joins that arrive while the driver is busy
// share the next exchange.
//
//	Join ──► pending ──► driver: Next ──► outbox ──► sequencer, here or elsewhere
//	Done ◄── driver: Take ◄── Receive ◄──────────────┘
type Client struct {
	cfg     ClientConfig
	log     *zap.Logger
	metrics *clientMetrics
	born    time.Time
	prover  *vouch.Prover

	known   atomic.Uint64
	term    atomic.Uint64
	current atomic.Int64
	floor   atomic.Int64
	authBar atomic.Uint64
	keeps   atomic.Bool // see KeepsReplaced

	mu struct {
		sync.Mutex
		x        *sequencer.Exchanger
		outbox   []outgoing // opening requests, ahead of everything else
		driving  bool
		window   pace.Window
		conn     connection
		heard    time.Duration // when an answer was last proven; see now
		answered time.Duration // when the newest answer arrived, or the wait for one began
		watched  *vouch.Proof  // the proof that watchProof got last
		sent     time.Duration // when the newest exchange was sent
		onFloor  []func(ids.Revision)
		told     ids.Revision // the floor that onFloor got last
		onAuth   func(version uint64)
		toldAuth uint64 // the version that onAuth got last
		promised uint64 // the greatest version in PromiseAuth
		notices  []authNotice
		closed   bool
		diskSeen map[ids.NodeID]uint64
		nodes    []ids.NodeID // nodes with a replica of the placement group, as far as known; never empty
		referral referral
	}
	// ctx ends with the client. Every call of the transport gets it.
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan struct{}
	done   sync.WaitGroup
}

// connection is the node of the session, and what is known about where to find the sequencer.
type connection struct {
	node   ids.NodeID // the sequencer of the open or opening session
	opened bool
	since  time.Duration // of the opening request under way; 0: none
	hint   ids.NodeID    // the node to try next; 0: the next in turn
	turn   int
	epoch  uint64        // of the newest session
	failed int           // attempts in a row
	notAt  time.Duration // no attempt before this
	late   time.Duration // how long the last abandoned opening request took; 0 while there is a session
}

// referral is what other nodes have said about the sequencer since this node last had a session.
type referral struct {
	by, to      ids.NodeID    // the node that spoke last, and the sequencer that it named
	first, last time.Duration // when that sequencer was named
}

func (r *referral) note(by, to ids.NodeID, now time.Duration) {
	if to != r.to {
		r.to, r.first = to, now
	}
	r.by, r.last = by, now
}

// outgoing is a request and its destination.
type outgoing struct {
	to  ids.NodeID
	req sequencer.Request
	at  time.Duration
}

// NewClient returns a client. Start starts it.
func NewClient(cfg ClientConfig) (*Client, error) {
	if cfg.Node == 0 || len(cfg.Nodes) == 0 {
		return nil, errors.New("placement: ClientConfig needs Node and Nodes")
	}
	if cfg.LeaseDuration == 0 {
		cfg.LeaseDuration = defaultLease
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	c := &Client{cfg: cfg, log: cfg.Logger, born: time.Now(), wake: make(chan struct{}, 1)}
	c.mu.x = sequencer.NewExchanger(cfg.Node, cfg.Incarnation)
	c.mu.window = pace.Window{Meter: c.Pace(), Wake: c.resume}
	c.mu.diskSeen = map[ids.NodeID]uint64{}
	c.mu.nodes = cfg.Nodes
	c.mu.told = catalog.NoFloor
	c.floor.Store(int64(catalog.NoFloor))
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.initProver()
	c.metrics = newClientMetrics(cfg.Registerer, c)
	return c, nil
}

// Start starts the search for the sequencer.
func (c *Client) Start() {
	c.done.Add(1)
	go func() {
		defer c.done.Done()
		c.keepSession()
	}()
}

// Close fails all waiting requests with ErrClosed or ErrSessionLost, and waits for the client's goroutine.
func (c *Client) Close() error {
	c.mu.Lock()
	c.mu.closed = true
	c.mu.window.Stop()
	c.mu.x.Close()
	c.mu.conn.opened = false
	c.mu.x.Expire(1<<62, ErrClosed)
	notices := c.mu.notices
	c.mu.notices = nil
	c.drive()
	c.prover.Close()
	for _, n := range notices {
		n.reply(nil, ErrClosed)
	}
	c.cancel()
	c.done.Wait()
	return nil
}

// SetNodes sets the nodes on which the placement group has its replicas now.
func (c *Client) SetNodes(nodes []ids.NodeID) {
	if len(nodes) == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.nodes = nodes
}

// Pace returns the node's estimate of the network round trip, or nil if the transport has none.
func (c *Client) Pace() *pace.Meter { return pace.Of(c.cfg.Transport) }

// local reports whether this node has a replica of the placement group itself.
func (c *Client) local() bool { return c.cfg.Local != nil && c.cfg.Local.Present() }

// now is the client's own time. It is used for timeouts only; correctness never depends on it.
func (c *Client) now() time.Duration { return time.Since(c.born) }

// Known returns the newest epoch that this node has learnt. A proof of leadership counts for an epoch only if
// it began after Known returned that epoch.
func (c *Client) Known() uint64 { return c.known.Load() }

// NoteTerm records a term in which the placement group has had a leader, and returns the greatest one that this node
// knows. Every session brings the sequencer's term, so the result does not go back when a node restarts.
func (c *Client) NoteTerm(term uint64) (greatest uint64) {
	for {
		if known := c.term.Load(); term <= known || c.term.CompareAndSwap(known, term) {
			return max(known, term)
		}
	}
}

// Current is the greatest `current` that this node has seen in any answer. All revisions issued later are
// greater.
func (c *Client) Current() ids.Revision { return ids.Revision(c.current.Load()) }

// Floor is the newest logical compaction floor F that this node has seen; -1 before the first compaction.
func (c *Client) Floor() ids.Revision { return ids.Revision(c.floor.Load()) }

// KeepsReplaced reports whether versions are kept that their own revision has replaced. It is false until the
// node has heard that all nodes can read them.
func (c *Client) KeepsReplaced() bool { return c.keeps.Load() }

// OnFloor sets a function that the driver calls for every rise of the floor, in order. It must not block.
// Call OnFloor before Start.
func (c *Client) OnFloor(f func(ids.Revision)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.onFloor = append(c.mu.onFloor, f)
}

// SequencerNode returns the node of the current session, or of the last one. It is 0 if no sequencer was
// found yet.
func (c *Client) SequencerNode() ids.NodeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.conn.node
}

// Leader returns the node of the sequencer, or 0 if it has not answered in the last 2·D.
func (c *Client) Leader() ids.NodeID {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.servedLocked() {
		return 0
	}
	return c.mu.conn.node
}

// Silent returns how long the sequencer has not answered.
func (c *Client) Silent() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now() - c.mu.heard
}

// Served reports whether the sequencer answered in the last 2·D.
func (c *Client) Served() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.servedLocked()
}

func (c *Client) servedLocked() bool {
	return c.mu.heard != 0 && c.now()-c.mu.heard <= 2*c.cfg.LeaseDuration
}

// Hint names the node that may lead the placement group. A client without a session tries that node next,
// even if it did not know of a replica there. The group may have moved while this node was away.
func (c *Client) Hint(n ids.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.conn.opened || n == c.cfg.Node {
		return
	}
	if !slices.Contains(c.mu.nodes, n) {
		c.mu.nodes = append(slices.Clone(c.mu.nodes), n)
	}
	c.mu.conn.hint = n
}

// CutOff reports whether probably only this node cannot reach the sequencer. That is so if no answer came for
// 2·D while another node, which it returns, has just said that there is a sequencer. Leaderships should move
// to that node.
//
// The voters name a dead sequencer for about D, until they miss it. Only a longer referral counts, or a failover would
// make nodes give all their ranges away.
func (c *Client) CutOff() (better ids.NodeID, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now, d, r := c.now(), c.cfg.LeaseDuration, c.mu.referral
	return r.by, r.last-r.first > 3*d/2 && now-c.mu.heard > 2*d && now-r.last < d
}

// Join adds j to an exchange that starts after this call. j.Done is called exactly once, possibly before Join
// returns, possibly on another goroutine. It must not block, and it may join again.
//
// The Done calls of one node are made one at a time, in the order of exchanges. Within one answer, joins that
// wanted revisions come first. Joins that await their proof keep this order only among themselves.
func (c *Client) Join(j Join) {
	now := c.now()
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		j.Done(Answer{Err: ErrClosed})
		return
	}
	c.mu.x.Join(now, j)
	c.metrics.joined()
	c.drive()
}

// Confirm takes part in an exchange for a caller without a range. It returns a revision at or above that of
// everything completed before the call, and the compaction floor at that time. These need no permission of
// any client.
func (c *Client) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	ch := make(chan Answer, 1)
	for {
		c.Join(Join{Auth: sequencer.Internal, Done: func(a Answer) { ch <- a }})
		select {
		case a := <-ch:
			if errors.Is(a.Err, ErrSessionLost) {
				continue // no revision was requested, so none was lost
			}
			return a.Current, a.Floor, a.Err
		case <-ctx.Done():
			return 0, 0, ctx.Err()
		}
	}
}

// resume drives the client after an event that came from elsewhere.
func (c *Client) resume() {
	c.mu.Lock()
	c.drive()
}

// drive is called with mu held and returns without it. See Client.
func (c *Client) drive() {
	if c.mu.driving {
		c.mu.Unlock()
		return
	}
	c.mu.driving = true
	var results []sequencer.Delivery
	for {
		floor, listeners := c.floorLocked()
		version, onAuth := c.authLocked()
		out, send := c.nextLocked(false)
		// This has to follow nextLocked, which refuses joins without a proof even if it returns no request.
		results = c.mu.x.Take(results[:0])
		if len(results) == 0 && !send && listeners == nil && onAuth == nil {
			break
		}
		c.mu.Unlock()
		if onAuth != nil {
			onAuth(version)
		}
		for _, f := range listeners {
			f(floor)
		}
		for i := range results {
			results[i].Done(results[i].Result)
		}
		clear(results)
		if send {
			c.send(out)
			c.prover.Start()
		}
		c.mu.Lock()
	}
	c.mu.driving = false
	c.mu.Unlock()
}

func (c *Client) floorLocked() (ids.Revision, []func(ids.Revision)) {
	f := c.mu.x.Fresh().Floor
	if f <= c.mu.told {
		return f, nil
	}
	c.mu.told = f
	return f, c.mu.onFloor
}

// nextLocked picks the next request to send.
func (c *Client) nextLocked(keepAlive bool) (outgoing, bool) {
	now := c.now()
	if n := len(c.mu.outbox); n > 0 {
		o := c.mu.outbox[0]
		c.mu.outbox = append(c.mu.outbox[:0], c.mu.outbox[1:]...)
		return o, true
	}
	c.mu.window.Throttle(c.mu.x.Pacing())
	if !keepAlive && c.mu.x.Pending() > 0 && c.mu.window.Throttled(c.mu.x.InFlight()) {
		return outgoing{}, false
	}
	if now-c.mu.heard > c.cfg.LeaseDuration/4 {
		c.mu.x.ProveNext()
	}
	req, ok := c.mu.x.Next(keepAlive)
	if !ok && c.mu.x.Pending() > 0 && c.mu.window.Open(c.mu.x.InFlight()) {
		req, ok = c.mu.x.NextPaced()
	}
	if ok {
		if c.mu.x.InFlight() == 1 {
			c.mu.answered = now
		}
		c.mu.window.Sent()
		c.mu.sent = now
		c.metrics.exchanged()
	}
	return outgoing{to: c.mu.conn.node, req: req, at: now}, ok
}

// send sends a request to the sequencer. Its answer goes to receive.
func (c *Client) send(o outgoing) {
	n := o.req.Session.N
	if o.to == c.cfg.Node && c.local() {
		c.cfg.Local.seq.exchange(o.req, func(a sequencer.Answer) { c.receive(o, a) })
		return
	}
	payload, err := encodeRequest(&o.req)
	if err != nil || c.cfg.Transport == nil {
		c.broke(n, errors.Join(err, transport.ErrNotSent))
		return
	}
	c.cfg.Transport.Go(c.ctx, o.to, transport.MethodExchange, payload, func(payload []byte, err error) {
		if err != nil {
			c.broke(n, err)
			return
		}
		a, err := decodeAnswer(payload)
		if err != nil {
			c.broke(n, err)
			return
		}
		c.receive(o, a)
	})
}

// receive takes an answer, from any goroutine.
func (c *Client) receive(o outgoing, a sequencer.Answer) {
	n := o.req.Session.N
	c.mu.Lock()
	if cur, _, _ := c.mu.x.Session(); cur != n {
		if o.req.Seq == 0 && !c.mu.conn.opened {
			c.mu.conn.late = c.now() - o.at
		}
		c.mu.Unlock()
		return // from a session that was replaced: dropped
	}
	alive := c.mu.x.Receive(n, o.req.Seq, a)
	now := c.now()
	var unproven *vouch.Proof
	switch {
	case !alive:
		if a.Leader != 0 && a.Leader != o.to {
			c.mu.referral.note(o.to, a.Leader, now)
		}
		c.lostLocked(a.Leader, now)
	case a.Refusal == sequencer.Served:
		if o.req.Seq == 0 {
			c.mu.heard = now
			c.NoteTerm(a.Term)
			c.openedLocked(a.Epoch)
		} else {
			unproven = c.servedByLocked()
			c.metrics.answered(now - o.at)
		}
	}
	c.publishLocked()
	c.drive()
	if unproven != nil {
		c.watchProof(n, unproven)
		c.prover.Start()
	}
}

// publishLocked publishes the values of an answer, before any caller gets its result.
func (c *Client) publishLocked() {
	c.known.Store(c.mu.x.Known())
	c.prover.Learn(c.mu.x.Authority())
	c.current.Store(int64(c.mu.x.Current()))
	c.floor.Store(int64(c.mu.x.Fresh().Floor))
	c.authBar.Store(c.mu.x.AuthBar())
	c.keeps.Store(c.mu.x.Fresh().KeepsReplaced)
}

func (c *Client) openedLocked(epoch uint64) {
	k := &c.mu.conn
	if !k.opened {
		c.metrics.sessions.Inc()
		c.log.Info("opened a session with the sequencer", zap.Stringer("node", k.node), zap.Uint64("epoch", epoch))
	}
	if k.epoch != epoch {
		k.epoch = epoch
		c.metrics.leaderChanges.Inc()
	}
	k.opened, k.failed, k.hint, k.late = true, 0, 0, 0
	c.mu.referral = referral{}
}

// broke handles the failure of the connection of session n.
func (c *Client) broke(n uint64, err error) {
	c.mu.Lock()
	cur, _, _ := c.mu.x.Session()
	if cur != n || c.mu.closed || c.mu.conn.node == 0 {
		c.mu.Unlock()
		return
	}
	c.log.Debug("lost the session with the sequencer", zap.Error(err))
	c.mu.x.Close()
	c.lostLocked(0, c.now())
	c.drive()
}

// lostLocked notes that there is no session, and where and when to try next.
func (c *Client) lostLocked(hint ids.NodeID, now time.Duration) {
	k := &c.mu.conn
	if k.opened {
		k.failed = 0
	}
	k.opened, k.hint, k.since = false, hint, 0
	k.failed++
	// The first attempts follow at once: to a hint, or to another replica that may know the leader. After
	// them, the group is probably electing.
	k.notAt = now
	if k.failed > 2 {
		step := min(retryMin<<min(k.failed-3, 4), retryMax)
		k.notAt = now + step/2 + time.Duration(rand.Int64N(int64(step)))
	}
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// retryMin and retryMax bound the pause between two attempts to find the sequencer. A failover takes at least
// D, and the attempts of a thousand nodes must not be a load.
const (
	retryMin = 10 * time.Millisecond
	retryMax = 100 * time.Millisecond
)
