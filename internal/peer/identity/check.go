package identity

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Conflict is why a node and a peer exchange nothing.
type Conflict int

// The conflicts. 0 means that there is no conflict.
const (
	PeerBehind Conflict = iota + 1 // the peer's disk is older than this node remembers
	Forked                         // the same, but a quorum has continued from that disk
	SelfBehind                     // this node's disk is older than the peer remembers
	Unadmitted                     // the node waits for its new address to be admitted
	Awaited                        // the peer has refused an earlier start of this node, and is absent
)

// peer is what this process knows of another member. Guard.mu guards it.
type peer struct {
	said  *pontoonpb.Greeting // the last greeting of the accepted process; nil if none is accepted
	valid time.Time           // until when that greeting is current
	// rejects is set from the peer's rejection of this node until the next call between them. Its hellos still greet.
	rejects bool
	// probed is set once a call to the member's address has ended since the process was accepted.
	probed    bool
	contested bool // a second process was rejected, and the accepted one has not been told
	// conflict is the last one found. blocked is set if the process at the member's address has it, not just one that
	// dialed in.
	conflict Conflict
	blocked  bool

	reached uint64 // the process with new URLs that has responded at the member's registered address

	incarnation uint64 // of a passive process, until reportActivated reports it

	told    *pontoonpb.DiskMark // the last mark that it got
	urgent  bool                // call it at once
	calling bool
	tried   bool // a call has ended
	failed  bool // the last one failed

	// A call carries the marks of both nodes. So while they change, only the node with the lower ID calls.
	poll   bool      // on that node: the peer's mark has advanced since the last call
	polled time.Time // on the other: the time of its last response, if that had a new mark
	// responded is the mark in that response. Both nodes compare the next response with it, and so agree on who calls,
	// even if their calls cross. That is common, because the timers of all nodes fire together.
	responded *pontoonpb.DiskMark
}

// noteResponse records a response to the node with the lower ID, and reports whether it has a new mark.
func (p *peer) noteResponse(m *pontoonpb.Greeting) bool {
	before := p.responded
	p.responded = last(m.GetHistory())
	return p.responded != nil && !reaches(before, p.responded)
}

// responds reports whether the peer has just greeted this process. It may have no known address, if it joined or moved
// while this node was down.
func (p *peer) responds() bool { return time.Now().Before(p.valid) && !p.blocked }

// counts reports whether the peer's opinion matters.
func (p *peer) counts() bool { return p.responds() && !p.rejects && p.said.GetMovedTo() == nil }

// welcomes reports whether the peer agrees that this process is the member.
func (p *peer) welcomes() bool { return p.counts() && p.said.GetWelcome() }

func (g *Guard) peerLocked(id ids.NodeID) *peer {
	p := g.mu.peers[id]
	if p == nil {
		p = &peer{}
		g.mu.peers[id] = p
		g.greetSoonLocked(p)
	}
	return p
}

// Conflicts returns the unresolved conflicts by peer. This node is included while it is Unadmitted.
func (g *Guard) Conflicts() map[ids.NodeID]Conflict {
	g.mu.Lock()
	defer g.mu.Unlock()
	found := map[ids.NodeID]Conflict{}
	if g.mu.movedTo != nil {
		found[g.cfg.Self] = Unadmitted
	}
	for id, p := range g.mu.peers {
		if p.conflict != 0 && (p.blocked || p.failed) { // otherwise it was a copy of a member that works
			found[id] = p.conflict
		} else if p.said.GetMovedTo() != nil && p.responds() {
			found[id] = Unadmitted
		} else if uint64(id) == g.mu.history.RefusedBy && p.failed {
			found[id] = Awaited
		}
	}
	return found
}

// Greeting implements transport.Handshake.
func (g *Guard) Greeting(to ids.NodeID) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	return encode(g.greetingLocked(to, false))
}

// greetingLocked describes this process. If it is routine, a peer that has accepted the process gets only its last mark.
func (g *Guard) greetingLocked(to ids.NodeID, routine bool) *pontoonpb.Greeting {
	m := &pontoonpb.Greeting{
		Process: g.process, Disk: g.cfg.DiskID, History: g.historyLocked(), Active: g.active.Load(), Confirmed: g.mu.confirmed,
		Enforcing: g.mu.history.Enforcing, MovedTo: g.mu.movedTo, Remembered: g.mu.memory.Marks[uint64(to)],
		ListIndex: g.mu.listIndex,
	}
	p := g.mu.peers[to]
	if p == nil {
		return m
	}
	if m.Reached = p.reached; p.said == nil {
		return m
	}
	m.Accepted, m.Welcome, m.Contested = p.said.Process, p.probed && !p.blocked, p.contested
	m.Listed = p.said.MovedTo != nil && g.cfg.Cluster != nil && g.cfg.Cluster.Lists(to, p.said.MovedTo)
	if routine && m.Active && p.said.Accepted == g.process && p.conflict == 0 {
		m.History, m.Brief = m.History[len(m.History)-1:], true
	}
	return m
}

// Check implements transport.Handshake.
func (g *Guard) Check(from ids.NodeID, greeting []byte, dialed bool) error {
	occupied := !dialed && g.net.Alive(from)
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.checkLocked(from, greeting, dialed, occupied)
}

// CheckDialed implements transport.Handshake. Only a peer can tell that new URLs lead to the old socket: on a
// cloned machine, the old host name often resolves to the clone.
func (g *Guard) CheckDialed(from ids.NodeID, greeting []byte, address string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if m := (&pontoonpb.Greeting{}); proto.Unmarshal(greeting, m) == nil && m.MovedTo != nil && g.cfg.Cluster != nil {
		if !g.cfg.Cluster.Lists(from, []string{address}) {
			return errUnadmitted // this connection would keep the transport from trying the registered address
		}
		g.peerLocked(from).reached = m.Process
	}
	return g.checkLocked(from, greeting, true, false)
}

var (
	errContested  = rejection.Errorf(rejection.Unchecked, "another process of this member is still connected")
	errUnadmitted = rejection.Errorf(rejection.Unchecked, "the node has a new address that the cluster has not admitted")
)

// checkLocked is the identity check. dialed says that the greeting comes from the member's address. occupied says that
// the process which was accepted before may still be running.
func (g *Guard) checkLocked(from ids.NodeID, greeting []byte, dialed, occupied bool) error {
	p := g.peerLocked(from)
	defer g.changedLocked(from, p)
	if len(greeting) == 0 {
		if g.mu.history.Enforcing {
			return rejection.Errorf(rejection.Other, "%s sent no greeting: run the same release and transport on all nodes", g.name(from))
		}
		return nil
	}
	m := &pontoonpb.Greeting{}
	if err := proto.Unmarshal(greeting, m); err != nil {
		return rejection.Errorf(rejection.Other, "malformed greeting: %v", err)
	}
	if m.Reached == g.process {
		g.mu.movedTo = nil
	}
	if m.Process == p.reached {
		m.MovedTo = nil
	}
	known := m.Process == p.said.GetProcess()
	if m.Brief && !known {
		p.told = nil // the next greeting makes it send its history
		return errContested
	}
	if err := g.compareLocked(from, p, m, dialed); err != nil {
		return err
	}
	switch {
	case m.MovedTo != nil && g.mu.movedTo != nil && !g.blockingVotersLocked((*peer).welcomes):
		return errUnadmitted
	case !known && p.said != nil && occupied && g.mu.history.Enforcing:
		// After a restart, the call reaches the new process, which is then accepted as the one at the address.
		if !p.contested {
			p.contested = true
			g.greetSoonLocked(p)
		}
		return errContested
	}
	g.acceptLocked(from, p, m, dialed)
	return nil
}

// compareLocked compares each of the two disks with what the other remembers of it.
func (g *Guard) compareLocked(from ids.NodeID, p *peer, m *pontoonpb.Greeting, dialed bool) error {
	// Greetings overtake one another, so an accepted process is not judged again. It judges itself, by its live mark.
	peerBehind := m.Process != p.said.GetProcess() && !descends(m.Disk, m.History, g.mu.memory.Marks[uint64(from)])
	if peerBehind && !g.mu.history.Enforcing {
		g.cfg.Logger.Error("a peer runs on an old copy of its data directory, which is refused only after "+
			"`pontoon cluster finish-upgrade`: replace that member", zap.Stringer("node", from))
		peerBehind = false
	}
	selfBehind := m.Enforcing && m.MovedTo == nil && !descends(g.cfg.DiskID, g.historyLocked(), m.Remembered)
	if !peerBehind && !selfBehind {
		return nil
	}
	conflict, behind, witness := PeerBehind, from, g.cfg.Self
	switch {
	case selfBehind && (dialed || !peerBehind):
		conflict, behind, witness = SelfBehind, g.cfg.Self, from
	case m.Confirmed && dialed || p.conflict == Forked:
		conflict = Forked
	}
	if dialed || !p.blocked {
		p.conflict, p.blocked = conflict, dialed
	}
	refuses := func(p *peer) bool { return p.blocked && p.conflict == SelfBehind }
	if !peerBehind && dialed && (!g.mu.confirmed || g.blockingVotersLocked(refuses)) {
		g.refuseLocked(from, g.name(from)+" has seen later writes of this member")
	}
	return rejection.Errorf(rejection.Other, "%s runs on an old copy of its data directory: %s has seen later writes of that member",
		g.name(behind), g.name(witness))
}

// acceptLocked takes the sender of a greeting for the member.
func (g *Guard) acceptLocked(from ids.NodeID, p *peer, m *pontoonpb.Greeting, dialed bool) {
	if m.Process != p.said.GetProcess() {
		*p = peer{probed: dialed, reached: p.reached, rejects: p.rejects, calling: p.calling, tried: p.tried, failed: p.failed}
		g.greetSoonLocked(p)
	} else if dialed {
		p.conflict, p.blocked = 0, false
	}
	if m.Accepted != g.process {
		m.Welcome, m.Contested = false, false
	}
	if m.ListIndex > p.said.GetListIndex() && g.wantsList(m) {
		g.greetSoonLocked(p)
	}
	if len(m.List) > 0 && dialed && g.wantsList(m) {
		g.cfg.Cluster.List.Offer(m.List)
	}
	if m.List = nil; m.Active || !p.said.GetActive() { // else it was overtaken
		p.said = m
	}
	p.valid = time.Now().Add(2 * g.cfg.Timeout)
	g.rememberLocked(from, p)
	if m.Contested && g.active.Load() {
		g.mu.historyChanged = true // any synced write leaves the copy behind
		tasks.Signal(g.store)
	}
}

// wantsList reports whether a greeting announces a newer member list. That of a passive process may be from a history
// that the cluster has given up.
func (g *Guard) wantsList(m *pontoonpb.Greeting) bool {
	return g.cfg.Cluster != nil && m.GetActive() && m.GetListIndex() > g.cfg.Cluster.List.Index()
}

// rememberLocked keeps the mark of the accepted process. The mark of a copy would get its original refused, so the
// process must be active, and the only one that the probe has found.
func (g *Guard) rememberLocked(id ids.NodeID, p *peer) {
	marks, mark := g.mu.memory.Marks, last(p.said.GetHistory())
	if mark != nil && p.said.Active && p.probed && !reaches(marks[uint64(id)], mark) {
		marks[uint64(id)], g.mu.marksChanged = mark, true
		p.poll = g.cfg.Self < id
	}
}
