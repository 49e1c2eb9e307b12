package identity

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Network is a transport with its life cycle.
type Network interface {
	transport.Transport
	Start() error
	Close() error
}

// Gate is a transport that carries nothing while this process is passive, and nothing to or from a peer that is separated
// or has a conflict. The handshake alone cannot ensure that: messages may be relayed, and connections outlive removals.
type Gate struct {
	Network
	guard *Guard
	loops *tasks.Group
}

var (
	_ liveness.Source = (*Gate)(nil)
	_ pace.Source     = (*Gate)(nil)
)

// Wrap puts the guard in front of a transport that has not been started.
func (g *Guard) Wrap(net Network) *Gate {
	g.net = net
	net.Handle(transport.MethodGreet, g.handleGreeting)
	net.OnIncarnation(g.restarted)
	liveness.Subscribe(net, g.onDown.Notify)
	return &Gate{net, g, tasks.New(0)}
}

// Start starts the transport and the check.
func (t *Gate) Start() error {
	t.guard.followCluster()
	if err := t.Network.Start(); err != nil {
		return err
	}
	t.loops.Run(t.guard.runAnnouncements)
	t.loops.Run(t.guard.runStore)
	return nil
}

// Close stops both. The engines must still be open.
func (t *Gate) Close() error {
	defer t.loops.Close()
	return t.Network.Close()
}

// OnDown implements liveness.Source.
func (t *Gate) OnDown(f func(ids.NodeID)) { t.guard.onDown.Add(f) }

// OnIncarnation implements transport.Transport, except that the first messages of a process may precede the call.
func (t *Gate) OnIncarnation(f func(ids.NodeID, uint64)) {
	t.guard.onIncarnation = append(t.guard.onIncarnation, f)
}

// Pace implements pace.Source.
func (t *Gate) Pace() *pace.Meter { return pace.Of(t.Network) }

// Alive implements transport.Transport.
func (t *Gate) Alive(id ids.NodeID) bool {
	_, excluded := (*t.guard.excluded.Load())[id]
	return t.Network.Alive(id) && !excluded && t.guard.passes(id)
}

// SendRaft implements transport.Transport.
func (t *Gate) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	return t.guard.passes(to) && t.Network.SendRaft(to, msgs)
}

// HandleRaft implements transport.Transport.
func (t *Gate) HandleRaft(h transport.RaftHandler) {
	t.Network.HandleRaft(func(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
		if t.guard.passes(from) {
			h(from, msgs)
		} else if t.guard.separated(from) {
			_ = t.guard.reject(from) // its next handshake tells it why
		}
	})
}

var (
	errUnchecked = rejection.Status(codes.Unavailable,
		rejection.Errorf(rejection.Unchecked, "pontoon: a node has not passed the identity check"))
	errNotSent = fmt.Errorf("%w: a node has not passed the identity check", transport.ErrNotSent)
)

// Go implements transport.Transport.
func (t *Gate) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	if !t.guard.passesCall(to, m) {
		go done(nil, errNotSent)
		return
	}
	t.Network.Go(ctx, to, m, payload, func(response []byte, err error) { done(response, t.guard.noteRejection(to, err)) })
}

// noteRejection turns an error from a peer's gate into transport.ErrNotSent, since no handler has seen the call.
func (g *Guard) noteRejection(by ids.NodeID, err error) error {
	if err == nil || status.Code(err) != codes.Unavailable {
		return err
	}
	switch rejection.Of(err).GetReason() {
	case rejection.Removed, rejection.Fenced, rejection.Split:
		if g.cfg.Cluster != nil {
			g.cfg.Cluster.Rejected(by, err)
		}
		return errNotSent
	case rejection.Unchecked:
		return errNotSent
	}
	return err
}

// Handle implements transport.Transport.
func (t *Gate) Handle(m transport.Method, h transport.Handler) {
	t.Network.Handle(m, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		switch {
		case t.guard.passesCall(from, m):
			h(from, payload, func(response []byte, err error) {
				if t.guard.separated(from) { // it would acknowledge a write after its removal
					response, err = nil, &ids.AmbiguousError{Reason: "the caller is no longer a member"}
				}
				reply(response, err)
			})
		case t.guard.separated(from):
			reply(nil, t.guard.reject(from))
		default:
			reply(nil, errUnchecked)
		}
	})
}

func (g *Guard) separated(id ids.NodeID) bool {
	return g.cfg.Cluster != nil && g.cfg.Cluster.Separated(id)
}

func (g *Guard) reject(id ids.NodeID) error {
	return rejection.Status(codes.Unavailable, g.cfg.Cluster.Reject(id))
}

// passesCall is passes, except that a process which waits for the author of its refusal takes part in a recovery.
// Without a quorum, nothing else can remove that author.
func (g *Guard) passesCall(id ids.NodeID, m transport.Method) bool {
	if passes := g.passes(id); passes || m != transport.MethodRecovery || g.separated(id) {
		return passes
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.mu.peers[id]
	return g.mu.Refused() && g.mu.history.RefusedBy != uint64(g.cfg.Self) && !g.mu.refused && g.mu.movedTo == nil && p != nil && p.welcomes()
}

// passes reports whether a peer's traffic may pass the gate.
func (g *Guard) passes(id ids.NodeID) bool {
	if g.active.Load() {
		return !(*g.excluded.Load())[id] && !g.separated(id)
	}
	if g.cfg.Cluster == nil && id != g.cfg.Self { // this may be the only peer that can welcome the process
		g.mu.Lock()
		defer g.mu.Unlock()
		g.peerLocked(id)
	}
	return false
}

// restarted handles a peer's new process. While that is passive, the member is down: it would miss the messages that
// bring its replicas up to date, and it may be a copy that never becomes active.
func (g *Guard) restarted(id ids.NodeID, incarnation uint64) {
	g.mu.Lock()
	p := g.peerLocked(id)
	p.incarnation = incarnation
	down := p.excluded()
	g.mu.Unlock()
	if down {
		g.onDown.Notify(id)
	}
	g.reportActivated()
}

// reportActivated reports the new processes that have become active.
func (g *Guard) reportActivated() {
	activated := map[ids.NodeID]uint64{}
	g.mu.Lock()
	for id, p := range g.mu.peers {
		if p.incarnation != 0 && !p.excluded() {
			activated[id], p.incarnation = p.incarnation, 0
		}
	}
	g.mu.Unlock()
	for id, incarnation := range activated {
		for _, f := range g.onIncarnation {
			f(id, incarnation)
		}
	}
}

func (p *peer) excluded() bool { return p.blocked || p.said != nil && !p.said.Active }

// changedLocked acts on a change of a peer's record.
func (g *Guard) changedLocked(id ids.NodeID, p *peer) {
	if blocked, excluded := (*g.excluded.Load())[id]; excluded != p.excluded() || blocked != p.blocked {
		g.publishLocked()
		wake(g.announce)
	}
	if !g.active.Load() {
		wake(g.announce)
	}
}

// publishLocked replaces the map that every message consults. It has the peers that do not count as alive: true for
// those that are blocked, and false for passive ones, which hold back their traffic themselves.
func (g *Guard) publishLocked() {
	excluded := map[ids.NodeID]bool{}
	for id, p := range g.mu.peers {
		if p.excluded() {
			excluded[id] = p.blocked
		}
	}
	g.excluded.Store(&excluded)
}
