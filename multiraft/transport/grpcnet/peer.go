package grpcnet

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// peer is the record of one other node.
type peer struct {
	t      *Transport
	id     ids.NodeID
	ctx    context.Context // ends when the transport closes or forgets the node
	cancel context.CancelFunc

	liveness *liveness.Peer
	links    [calls.NumClasses]atomic.Pointer[link]
	stats    [calls.NumClasses]linkStats
	stalls   problem.Recurring // of outgoing streams, while the node was alive

	heard     atomic.Bool // a frame has arrived since the last call of quiet
	framesOut uint64      // at that call

	outdated atomic.Uint64 // see Transport.Outdated

	roundTrips prometheus.Histogram
	pinging    atomic.Bool // a ping to measure the round trip is under way

	helloMu sync.Mutex // held during calls of onIncarnation; before mu

	mu struct {
		sync.Mutex
		inbound      [calls.NumClasses]*inbound // the newest accepted stream of each class
		incarnations []uint64                   // the last few seen, newest last
		refusal      string                     // the last refusal logged, and when
		refusalAt    time.Time
	}
}

// link returns the outgoing link of a class, or nil if the transport is closed. The first call starts the
// link.
func (p *peer) link(c calls.Class) *link {
	if l := p.links[c].Load(); l != nil {
		return l
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.links[c].Load(); l != nil {
		return l
	}
	l := newLink(p, c)
	if !p.t.spawn(l.run) {
		return nil
	}
	p.links[c].Store(l)
	return l
}

// noteHeard records that the node has sent something.
func (p *peer) noteHeard() {
	p.liveness.Heard()
	p.heard.Store(true)
}

// quiet reports whether either direction has carried no frame since the last tick. Otherwise both failure detectors
// are satisfied without a ping, which would cost each node a wake-up.
func (p *peer) quiet() bool {
	before := p.framesOut
	p.framesOut = 0
	for c := range p.stats {
		p.framesOut += p.stats[c].framesOut.Load()
	}
	return !p.heard.Swap(false) || p.framesOut == before
}

// incarnationsKept bounds the processes of a node that are remembered. A frame of an older process would have
// to be under way during that many restarts.
const incarnationsKept = 16

// noteIncarnation records the process from which a hello came. If the process is new, it calls the registered
// functions, and closes the streams to the previous process.
func (p *peer) noteIncarnation(inc uint64) {
	p.helloMu.Lock() // until it is released, no other stream of the process delivers
	defer p.helloMu.Unlock()
	p.mu.Lock()
	known := slices.Contains(p.mu.incarnations, inc)
	if !known {
		p.mu.incarnations = append(p.mu.incarnations, inc)
		if len(p.mu.incarnations) > incarnationsKept {
			p.mu.incarnations = slices.Delete(p.mu.incarnations, 0, 1)
		}
	}
	p.mu.Unlock()
	if known {
		return
	}
	// etcd's words: start scripts, such as that of the Bitnami image, wait for them.
	p.t.log.Info("established TCP streaming connection with remote peer",
		zap.Stringer("node", p.id), zap.Uint64("incarnation", inc))
	for c := range p.links {
		if l := p.links[c].Load(); l != nil {
			l.giveUpUnless(inc)
		}
	}
	for _, f := range p.t.onIncarnation {
		f(p.id, inc)
	}
}

// replaceInbound makes in the accepted stream of its class and ends the previous one. It waits until the
// previous reader has delivered its last frame. So earlier messages of the node are never delivered after
// later ones. It returns false if the record is no longer in use.
func (p *peer) replaceInbound(in *inbound) bool {
	p.mu.Lock()
	if p.ctx.Err() != nil {
		p.mu.Unlock()
		return false
	}
	prev := p.mu.inbound[in.class]
	p.mu.inbound[in.class] = in
	p.mu.Unlock()
	if prev != nil {
		prev.kill("replaced by a newer stream")
		<-prev.readerDone
	}
	for c := range p.links { // the node is up, so the next attempt need not wait
		if l := p.links[c].Load(); l != nil {
			l.retrySoon()
		}
	}
	return true
}

func (p *peer) dropInbound(in *inbound) {
	p.mu.Lock()
	if p.mu.inbound[in.class] == in {
		p.mu.inbound[in.class] = nil
	}
	p.mu.Unlock()
}

// refusedUs reports that the other node has refused a stream.
func (p *peer) refusedUs(h *pontoonpb.Hello) {
	if p.logRefusal("connection rejected by a peer", h.GetRefused()) {
		err := rejection.New(h.GetRejection(), h.GetRefused())
		p.t.finisher.Do(func() { p.t.cfg.OnRejected(p.id, err) })
	}
}

const refusalLogEvery = time.Minute

// logRefusal logs a refused stream, once a minute for the same reason. It reports whether it did.
func (p *peer) logRefusal(msg, reason string) bool {
	p.mu.Lock()
	again := p.mu.refusal == msg+reason && time.Since(p.mu.refusalAt) < refusalLogEvery
	if !again {
		p.mu.refusal, p.mu.refusalAt = msg+reason, time.Now()
	}
	p.mu.Unlock()
	if !again {
		p.t.log.Error(msg, zap.Stringer("node", p.id), zap.String("reason", reason))
	}
	return !again
}

// down reports whether calls should avoid the node. Without a Raft link, nothing pings the node, so it may just be idle.
func (p *peer) down() bool { return p.liveness.Down() && p.links[calls.Raft].Load() != nil }

// refused records that no process listens at the node's address. Unless the node still sends something, it
// then counts as down before the liveness timeout.
func (p *peer) refused() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.ContainsFunc(p.mu.inbound[:], func(in *inbound) bool { return in != nil }) {
		p.liveness.Exited()
	}
}

// checkStreams runs at each tick of the failure detector. A connection can break while its node is alive.
func (p *peer) checkStreams(now int64, ping bool) {
	quiet := p.quiet()
	for c := range p.links {
		if l := p.links[c].Load(); l != nil {
			l.checkLiveness(now, quiet, ping)
		}
	}
	p.mu.Lock()
	for _, in := range p.mu.inbound {
		if in != nil {
			in.checkLiveness(now)
		}
	}
	p.mu.Unlock()
}

// measure measures a round trip to the node, on the connection for the calls that clients wait for. Without
// one there is nothing to measure.
func (p *peer) measure() {
	if l := p.links[calls.Calls].Load(); l == nil || !l.connected() || p.pinging.Swap(true) {
		return
	}
	begun := time.Now()
	p.t.Go(p.t.ctx, p.id, transport.MethodPing, nil, func(_ []byte, err error) {
		// An older version refuses the method, and that is an answer, too.
		lost := errors.Is(err, transport.ErrNotSent) || errors.Is(err, transport.ErrLost)
		if !lost && p.t.ctx.Err() == nil {
			p.roundTrips.Observe(time.Since(begun).Seconds())
		}
		p.pinging.Store(false)
	})
}
