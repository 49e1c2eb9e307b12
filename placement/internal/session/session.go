// Package session is a node's connection to the sequencer. It drives a sequencer.Exchanger, which has the rules of the
// protocol, and adds what that leaves out: locking, timeouts, the network, and the search for the sequencer.
// placement.Client wraps it.
package session

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Config configures a Session.
type Config struct {
	Node ids.NodeID
	// Incarnation increases with each start of the node's process.
	Incarnation uint64
	// Nodes may have a replica of the placement group. It must not be empty.
	Nodes []ids.NodeID
	Local Local
	// Timeout is the election timeout. An exchange without a response for twice as long ends its session. A request
	// that finds no sequencer for five times as long fails.
	Timeout    time.Duration
	Transport  transport.Transport // may be nil in a cluster of one node
	Logger     *zap.Logger
	Registerer prometheus.Registerer // may be nil
}

// Local is this node's replica of the placement group, which may come and go.
type Local interface {
	// Present reports whether the node has a replica now.
	Present() bool
	// Exchange serves a request without the network. It calls reply exactly once, possibly before it returns.
	Exchange(req sequencer.Request, reply func(sequencer.Answer))
	// Promise returns the replica and the greatest Raft term that it has entered; see vouch.Config.Promise. It is also
	// called while no replica is present.
	Promise() (replica ids.ReplicaID, term uint64, ok bool)
}

// Session keeps a session with the sequencer open, and replaces it when it is lost. It is safe for concurrent use.
//
// The first goroutine that finds work becomes the driver. It sends requests and delivers results, one at a time and
// without the lock, until no work is left. Other goroutines only queue their work and return. So results arrive
// strictly in order, and a Done callback may call Join again. Requests that arrive while the driver is busy share the
// next exchange.
//
//	Join ──► pending ──► driver: Next ──► outbox ──► sequencer, here or elsewhere
//	Done ◄── driver: Take ◄── Receive ◄──────────────┘
type Session struct {
	cfg     Config
	log     *zap.Logger
	metrics *metrics
	born    time.Time
	prover  *vouch.Prover

	known   atomic.Uint64
	term    atomic.Uint64
	current atomic.Int64
	floor   atomic.Int64
	authBar atomic.Uint64

	mu struct {
		sync.Mutex
		x        *sequencer.Exchanger
		outbox   []outgoing // opening requests, ahead of everything else
		driving  bool
		window   pace.Window
		conn     connection
		heard    time.Duration // when a response was last proven; see now
		answered time.Duration // when the newest response arrived, or the wait for one began
		watched  *vouch.Proof  // the last proof passed to watchProof
		sent     time.Duration // when the newest exchange was sent
		onFloor  []func(ids.Revision)
		told     ids.Revision // the last floor passed to onFloor
		onAuth   func(version uint64)
		toldAuth uint64 // the last version passed to onAuth
		promised uint64 // the greatest version in PromiseAuth
		notices  []authNotice
		closed   bool
		nodes    []ids.NodeID // nodes with a replica of the placement group, as far as known; never empty
		referral referral
	}
	// ctx ends with Close, and cancels the calls in flight.
	ctx    context.Context
	cancel context.CancelFunc
	wake   chan struct{}
	done   sync.WaitGroup
}

// connection is the state of the search for the sequencer.
type connection struct {
	node    ids.NodeID // the sequencer of the open or opening session
	opened  bool
	since   time.Duration // when the opening request in flight was sent; 0: none
	hint    ids.NodeID    // the node to try next; 0: the next in turn
	elected ids.NodeID    // has announced that it leads, and has not been tried since; takes precedence over hint
	turn    int
	epoch   uint64        // of the newest session
	failed  int           // consecutive failed attempts
	notAt   time.Duration // no attempt before this
	late    time.Duration // how long the last abandoned opening request took; 0 while there is a session
}

// referral records the redirects to a sequencer that other nodes have sent since this node last had a session.
type referral struct {
	by, to      ids.NodeID    // the last node to redirect, and the sequencer that it named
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

// New returns a Session, which does nothing until Start.
func New(cfg Config) *Session {
	s := &Session{cfg: cfg, log: cfg.Logger, born: time.Now(), wake: make(chan struct{}, 1)}
	s.mu.x = sequencer.NewExchanger(cfg.Node, cfg.Incarnation)
	s.mu.window = pace.Window{Meter: cfg.Transport.Pace(), Wake: s.resume}
	s.mu.nodes = cfg.Nodes
	s.mu.told = catalog.NoFloor
	s.floor.Store(int64(catalog.NoFloor))
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.initProver()
	s.metrics = newMetrics(cfg.Registerer, s.Silent)
	return s
}

// Start starts the search for the sequencer.
func (s *Session) Start() {
	s.done.Go(func() {
		s.keepSession()
	})
}

// Close fails all waiting requests with ErrClosed or ErrSessionLost, and waits for the goroutine that Start started.
func (s *Session) Close() {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.window.Stop()
	s.mu.x.Close()
	s.mu.conn.opened = false
	s.mu.x.Expire(1<<62, exchange.ErrClosed)
	notices := s.mu.notices
	s.mu.notices = nil
	s.drive()
	s.prover.Close()
	for _, n := range notices {
		n.reply(nil, exchange.ErrClosed)
	}
	s.cancel()
	s.done.Wait()
}

// SetNodes sets the nodes on which the placement group has its replicas now.
func (s *Session) SetNodes(nodes []ids.NodeID) {
	if len(nodes) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.nodes = nodes
}

// now returns the time since New. It is used only for timeouts; correctness never depends on it.
func (s *Session) now() time.Duration { return time.Since(s.born) }

// Known returns the newest epoch seen.
func (s *Session) Known() uint64 { return s.known.Load() }

// CurrentInEpoch returns Current and Known of one moment.
func (s *Session) CurrentInEpoch() (ids.Revision, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Current(), s.Known()
}

// NoteTerm records a term of the placement group, and returns the greatest one seen.
func (s *Session) NoteTerm(term uint64) (greatest uint64) {
	for {
		if known := s.term.Load(); term <= known || s.term.CompareAndSwap(known, term) {
			return max(known, term)
		}
	}
}

// Current returns the greatest current revision seen.
func (s *Session) Current() ids.Revision { return ids.Revision(s.current.Load()) }

// Floor returns the newest compaction revision seen, or -1.
func (s *Session) Floor() ids.Revision { return ids.Revision(s.floor.Load()) }

// OnFloor adds a function that the driver calls for every increase of the floor, in order. It must not block.
func (s *Session) OnFloor(f func(ids.Revision)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.onFloor = append(s.mu.onFloor, f)
}

// SequencerNode returns the node of the current session, or of the last one. It is 0 if no sequencer was
// found yet.
func (s *Session) SequencerNode() ids.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.conn.node
}

// Leader returns the sequencer's node, or 0 unless Served.
func (s *Session) Leader() ids.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.servedLocked() {
		return 0
	}
	return s.mu.conn.node
}

// Silent returns the time since the last proven response.
func (s *Session) Silent() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now() - s.mu.heard
}

// Served reports whether there was a proven response within twice Config.Timeout.
func (s *Session) Served() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.servedLocked()
}

func (s *Session) servedLocked() bool {
	return s.mu.heard != 0 && s.now()-s.mu.heard <= 2*s.cfg.Timeout
}

// Hint names a node that may lead the placement group. If no session is open, that node is tried next, even if it was
// not known to have a replica. The group may have moved while this node was down.
func (s *Session) Hint(n ids.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.conn.opened || n == s.cfg.Node {
		return
	}
	if !slices.Contains(s.mu.nodes, n) {
		s.mu.nodes = append(slices.Clone(s.mu.nodes), n)
	}
	s.mu.conn.hint = n
}

// Elected handles a node's announcement that it leads the placement group. That node is tried at once, without backoff,
// or as soon as the open session is lost. The announcement may be stale, so it does not close a session.
func (s *Session) Elected(n ids.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.conn.elected = n
	s.signal()
}

// CutOff reports whether probably only this node cannot reach the sequencer: it has had no response for twice
// Config.Timeout, although another node, which CutOff returns, has just redirected it to a sequencer.
//
// Voters keep redirecting to a dead sequencer until their election timeout expires. Only redirects that last longer
// count. Otherwise a failover would make nodes transfer all their leaders away.
func (s *Session) CutOff() (better ids.NodeID, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, d, r := s.now(), s.cfg.Timeout, s.mu.referral
	return r.by, r.last-r.first > 3*d/2 && now-s.mu.heard > 2*d && now-r.last < d
}

// Join adds a range leader's request to an exchange that starts after this call. The driver calls j.Done exactly once,
// possibly before Join returns.
func (s *Session) Join(j exchange.Join) {
	now := s.now()
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		j.Done(exchange.Result{Err: exchange.ErrClosed})
		return
	}
	s.mu.x.Join(now, j)
	s.metrics.joins.Inc()
	s.drive()
}

// Confirm asks the sequencer for the current revision, on behalf of no range, and waits for the result. It retries if
// the session is lost.
func (s *Session) Confirm(ctx context.Context) exchange.Result {
	ch := make(chan exchange.Result, 1)
	for {
		s.Join(exchange.Join{Auth: exchange.Internal, Done: func(r exchange.Result) { ch <- r }})
		select {
		case r := <-ch:
			if errors.Is(r.Err, exchange.ErrSessionLost) {
				continue // no revision was requested, so none was lost
			}
			return r
		case <-ctx.Done():
			return exchange.Result{Err: ctx.Err()}
		}
	}
}

// resume runs the driver when the pacing timer fires.
func (s *Session) resume() {
	s.mu.Lock()
	s.drive()
}

// drive is called with mu held and returns without it. See Session.
func (s *Session) drive() {
	if s.mu.driving {
		s.mu.Unlock()
		return
	}
	s.mu.driving = true
	var results []sequencer.Delivery
	for {
		floor, listeners := s.floorLocked()
		version, onAuth := s.authLocked()
		out, send := s.nextLocked(false)
		// This must follow nextLocked, which may fail queued requests even if it returns nothing to send.
		results = s.mu.x.Take(results[:0])
		if len(results) == 0 && !send && listeners == nil && onAuth == nil {
			break
		}
		s.mu.Unlock()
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
			s.send(out)
			s.prover.Start()
		}
		s.mu.Lock()
	}
	s.mu.driving = false
	s.mu.Unlock()
}

func (s *Session) floorLocked() (ids.Revision, []func(ids.Revision)) {
	f := s.mu.x.Fresh().Floor
	if f <= s.mu.told {
		return f, nil
	}
	s.mu.told = f
	return f, s.mu.onFloor
}

// nextLocked picks the next request to send.
func (s *Session) nextLocked(keepAlive bool) (outgoing, bool) {
	now := s.now()
	if n := len(s.mu.outbox); n > 0 {
		o := s.mu.outbox[0]
		s.mu.outbox = append(s.mu.outbox[:0], s.mu.outbox[1:]...)
		return o, true
	}
	s.mu.window.Throttle(s.mu.x.Pacing())
	if !keepAlive && s.mu.x.Pending() > 0 && s.mu.window.Throttled(s.mu.x.InFlight()) {
		return outgoing{}, false
	}
	if now-s.mu.heard > s.cfg.Timeout/4 {
		s.mu.x.ProveNext()
	}
	req, ok := s.mu.x.Next(keepAlive)
	if !ok && s.mu.x.Pending() > 0 && s.mu.window.Open(s.mu.x.InFlight()) {
		req, ok = s.mu.x.NextPaced()
	}
	if ok {
		if s.mu.x.InFlight() == 1 {
			s.mu.answered = now
		}
		s.mu.window.Sent()
		s.mu.sent = now
		s.metrics.exchanges.Inc()
	}
	return outgoing{to: s.mu.conn.node, req: req, at: now}, ok
}

// send sends a request to the sequencer. The response goes to receive.
func (s *Session) send(o outgoing) {
	n := o.req.Session.N
	if o.to == s.cfg.Node && s.cfg.Local.Present() {
		s.cfg.Local.Exchange(o.req, func(a sequencer.Answer) { s.receive(o, a) })
		return
	}
	payload, err := EncodeRequest(&o.req)
	if err != nil {
		s.broke(n, errors.Join(err, transport.ErrNotSent))
		return
	}
	s.cfg.Transport.Go(s.ctx, o.to, transport.MethodExchange, payload, func(payload []byte, err error) {
		if err != nil {
			s.broke(n, err)
			return
		}
		a, err := DecodeAnswer(payload)
		if err != nil {
			s.broke(n, err)
			return
		}
		s.receive(o, a)
	})
}

// receive handles a response, on any goroutine.
func (s *Session) receive(o outgoing, a sequencer.Answer) {
	n := o.req.Session.N
	s.mu.Lock()
	if cur, _, _ := s.mu.x.Session(); cur != n {
		if o.req.Seq == 0 && !s.mu.conn.opened {
			s.mu.conn.late = s.now() - o.at
		}
		s.mu.Unlock()
		return // from a session that was replaced: dropped
	}
	alive := s.mu.x.Receive(n, o.req.Seq, a)
	now := s.now()
	var unproven *vouch.Proof
	switch {
	case !alive:
		if a.Leader != 0 && a.Leader != o.to {
			s.mu.referral.note(o.to, a.Leader, now)
		}
		s.lostLocked(a.Leader, now)
	case a.Refusal == sequencer.Served:
		if o.req.Seq == 0 {
			s.mu.heard = now
			s.NoteTerm(a.Term)
			s.openedLocked(a.Epoch)
		} else {
			unproven = s.servedByLocked()
			s.metrics.latency.Observe((now - o.at).Seconds())
		}
	}
	s.publishLocked()
	s.drive()
	if unproven != nil {
		s.watchProof(n, unproven)
		s.prover.Start()
	}
}

// publishLocked updates the values that are read without the lock. It must precede the delivery of results.
func (s *Session) publishLocked() {
	s.known.Store(s.mu.x.Known())
	s.prover.Learn(s.mu.x.Authority())
	s.authBar.Store(s.mu.x.AuthBar()) // first: whoever sees a revision must see the fence that came with it
	s.current.Store(int64(s.mu.x.Current()))
	s.floor.Store(int64(s.mu.x.Fresh().Floor))
}

func (s *Session) openedLocked(epoch uint64) {
	k := &s.mu.conn
	if !k.opened {
		s.metrics.sessions.Inc()
		s.log.Info("opened a session with the sequencer", zap.Stringer("node", k.node), zap.Uint64("epoch", epoch))
	}
	if k.epoch != epoch {
		k.epoch = epoch
		s.metrics.leaderChanges.Inc()
	}
	if k.elected == k.node {
		k.elected = 0
	}
	k.opened, k.failed, k.hint, k.late = true, 0, 0, 0
	s.mu.referral = referral{}
}

// broke ends session n after a transport error.
func (s *Session) broke(n uint64, err error) {
	s.mu.Lock()
	cur, _, _ := s.mu.x.Session()
	if cur != n || s.mu.closed || s.mu.conn.node == 0 {
		s.mu.Unlock()
		return
	}
	s.log.Debug("lost the session with the sequencer", zap.Error(err))
	s.mu.x.Close()
	s.lostLocked(0, s.now())
	s.drive()
}

// lostLocked records that there is no session, and decides where and when to try next.
func (s *Session) lostLocked(hint ids.NodeID, now time.Duration) {
	k := &s.mu.conn
	if k.opened {
		k.failed = 0
	}
	k.opened, k.hint, k.since = false, hint, 0
	k.failed++
	// The first attempts are immediate: to a hint, or to another replica that may know the leader. If they fail, the
	// group is probably electing a leader.
	k.notAt = now
	if k.failed > 2 {
		step := min(RetryMin<<min(k.failed-3, 4), RetryMax)
		k.notAt = now + step/2 + time.Duration(rand.Int64N(int64(step)))
	}
	s.signal()
}

// signal wakes keepSession.
func (s *Session) signal() { tasks.Signal(s.wake) }

// RetryMin and RetryMax bound the pause between two attempts to find the sequencer. A failover takes at least an
// election timeout, and the attempts of a thousand nodes must not overload the placement replicas.
const (
	RetryMin = 10 * time.Millisecond
	RetryMax = 100 * time.Millisecond
)
