package identity

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Network is the transport behind the gate.
type Network interface {
	// OnDown registers a function that is called when a peer goes down.
	OnDown(f func(ids.NodeID))
	Start() error
	Close() error
	Alive(ids.NodeID) bool
	OnIncarnation(func(ids.NodeID, uint64))
	// Greet calls HandleGreeting on a peer. It does not block.
	Greet(ctx context.Context, to ids.NodeID, greeting []byte, done func([]byte, error))
}

// Attach gives the guard its transport, which must not have been started.
func (g *Guard) Attach(net Network) {
	g.net, g.loops = net, tasks.New(0)
	net.OnIncarnation(g.restarted)
	net.OnDown(g.onDown.Notify)
}

// Start starts the transport and the check.
func (g *Guard) Start() error {
	g.followCluster()
	if err := g.net.Start(); err != nil {
		return err
	}
	g.loops.Run(g.runAnnouncements)
	g.loops.Run(g.runStore)
	return nil
}

// Close stops both. The engines must still be open.
func (g *Guard) Close() error {
	defer g.loops.Close()
	return g.net.Close()
}

// OnDown registers a function that is called when a peer fails, or restarts as a passive process.
func (g *Guard) OnDown(f func(ids.NodeID)) { g.onDown.Add(f) }

// OnIncarnation registers a function that is called when a peer's new process is active. The first messages of that
// process may precede the call.
func (g *Guard) OnIncarnation(f func(ids.NodeID, uint64)) {
	g.onIncarnation = append(g.onIncarnation, f)
}

// Alive reports whether a peer is reachable and active, and passes the gate.
func (g *Guard) Alive(id ids.NodeID) bool {
	_, excluded := (*g.excluded.Load())[id]
	return g.net.Alive(id) && !excluded && g.Passes(id)
}

// NoteRejection reports whether the error of a call comes from the peer's gate, and acts on its reason.
func (g *Guard) NoteRejection(by ids.NodeID, err error) bool {
	if err == nil || status.Code(err) != codes.Unavailable {
		return false
	}
	switch rejection.Of(err).GetReason() {
	case rejection.Removed, rejection.Fenced, rejection.Split:
		if g.cfg.Cluster != nil {
			g.cfg.Cluster.Rejected(by, err)
		}
		return true
	case rejection.Unchecked:
		return true
	}
	return false
}

// Separated is Cluster.Separated, or false without a Cluster.
func (g *Guard) Separated(id ids.NodeID) bool {
	return g.cfg.Cluster != nil && g.cfg.Cluster.Separated(id)
}

var errUnchecked = rejection.Status(codes.Unavailable,
	rejection.Errorf(rejection.Unchecked, "pontoon: a node has not passed the identity check"))

// Reject handles a message that does not pass the gate, and returns the error for its sender.
func (g *Guard) Reject(id ids.NodeID) error {
	if !g.Separated(id) {
		return errUnchecked
	}
	return rejection.Status(codes.Unavailable, g.cfg.Cluster.Reject(id))
}

// PassesRecovery is the exception to Passes: a process that waits for the author of its refusal takes part in a recovery.
// Without a quorum, nothing else can remove that author.
func (g *Guard) PassesRecovery(id ids.NodeID) bool {
	if g.Separated(id) {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.mu.peers[id]
	return g.mu.Refused() && g.mu.history.RefusedBy != uint64(g.cfg.Self) && !g.mu.refused && g.mu.movedTo == nil && p != nil && p.welcomes()
}

// Passes reports whether a peer's traffic may pass the gate.
func (g *Guard) Passes(id ids.NodeID) bool {
	if g.active.Load() {
		return !(*g.excluded.Load())[id] && !g.Separated(id)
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
		tasks.Signal(g.announce)
	}
	if !g.active.Load() {
		tasks.Signal(g.announce)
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
