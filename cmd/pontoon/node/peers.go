package node

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/memberlist"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/gossip"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// peers has the addresses and states of the other nodes, as far as this node knows them.
type peers struct {
	*memberlist.Keeper

	mu        sync.Mutex
	gossiped  map[ids.NodeID]peerAddr // guarded by mu
	hints     map[ids.NodeID][]string // guarded by mu: hosts from the flags, until this process has registered
	processes map[ids.NodeID]uint64   // guarded by mu: the newest incarnation seen running
}

// newProcess reports whether this incarnation of a node is newer than all that were seen running. It records
// the incarnation.
func (p *peers) newProcess(id ids.NodeID, incarnation uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.processes == nil {
		p.processes = make(map[ids.NodeID]uint64)
	}
	if incarnation <= p.processes[id] {
		return false
	}
	p.processes[id] = incarnation
	return true
}

// currentVoters returns the voters of the placement group, from a linearizable read.
func (p *peers) currentVoters(ctx context.Context) ([]ids.NodeID, error) {
	l, err := p.Refresh(ctx)
	if err != nil {
		return nil, err
	}
	return l.Voters, nil
}

func (p *peers) voters() []ids.NodeID { return p.List().Voters }

// nameOf returns the name of a node, or its ID if the name is unknown.
func (n *Node) nameOf(id ids.NodeID) string { return cmp.Or(n.peers.List().Node(id).Name, id.String()) }

// reaches reports whether a node is this one, or has been heard from recently.
func (n *Node) reaches(id ids.NodeID) bool { return id == n.id.Node || n.net.Alive(id) }

// ids returns the nodes of the cluster, this one included.
func (p *peers) ids() (out []ids.NodeID) {
	for _, m := range p.known() {
		if m.State != pontoonpb.NodeState_NODE_GONE {
			out = append(out, m.ID)
		}
	}
	return out
}

// mayLead reports whether a node should lead ranges, as far as this node knows.
func (p *peers) mayLead(id ids.NodeID) bool {
	return p.List().Node(id).State == pontoonpb.NodeState_NODE_UP
}

func (p *peers) known() []placement.NodeInfo { return p.List().Nodes }

// gossiper connects a node to gossip.
//
// A node learns from gossip which addresses have changed before the catalog has them. It also learns of
// restarts that it cannot see itself, and which nodes reach the sequencer. Gossip is a hint. It
// only makes an action happen sooner, or delays it.
type gossiper struct{ n *Node }

// Gossip returns what gossip says about the other nodes.
func (n *Node) Gossip() []gossip.Member { return n.gossip.Members() }

func (g gossiper) open() {
	g.n.gossip = gossip.New(gossip.Config{
		Self: g.n.id.Node, Transport: g.n.net, Nodes: g.n.peers.ids, Changed: g.heard, Logger: g.n.log, Registerer: g.n.cfg.Registerer,
	}, g.notice())
}

// noticePeriod is how often this node checks whether the state that it gossips has changed.
const noticePeriod = 300 * time.Millisecond

// run keeps this node's gossiped state up to date. If the sequencer is unreachable, it looks for a new one.
func (g gossiper) run(ctx context.Context) {
	for clock.Rest(ctx, noticePeriod) {
		g.n.gossip.Say(g.notice())
		if g.n.client.Silent() > g.n.cfg.ElectionTimeout {
			g.hintLeader()
		}
	}
}

// hintLeader tells the client which node leads the placement group, according to gossip. The client needs this if
// members were replaced quickly: all nodes that it knows may have left the group.
func (g gossiper) hintLeader() {
	// If this node leads, a deposed leader that is unaware of it must not draw the client away.
	leader := gossip.Member{Node: g.n.id.Node, Notice: g.notice()}
	for _, m := range g.n.gossip.Members() {
		if m.Alive && m.LeadsTerm > leader.LeadsTerm {
			leader = m
		}
	}
	if leader.LeadsTerm > 0 {
		g.n.client.Hint(leader.Node)
	}
}

func (g gossiper) notice() gossip.Notice {
	m := gossip.Notice{
		Incarnation: g.n.incarnation,
		PeerURLs:    g.n.address.Get(), ClientURLs: urlStrings(g.n.cfg.AdvertiseClientURLs),
	}
	if g.n.client == nil {
		return m // New has not finished
	}
	m.Session = g.n.client.Served()
	if group := g.n.placementGroups.Group(ids.PlacementRange); group != nil {
		if s := group.Status(); s.Role == multiraft.Leader {
			m.LeadsTerm = s.Term
		}
	}
	return m
}

// heard is called when a node's gossiped state changes.
func (g gossiper) heard(old, now gossip.Member) {
	g.n.peers.noteGossip(now.Node, now.PeerURLs, now.Incarnation)
	g.n.client.NoteTerm(now.LeadsTerm)
	switch {
	case !now.Alive:
		return
	case now.LeadsTerm > old.LeadsTerm:
		g.n.client.Hint(now.Node)
	}
	g.restarted(now.Node, now.Incarnation)
}

// restarted wakes the ranges that a node led before it restarted. Only the first report of the new process does this,
// from the transport or from gossip, because later the node may lead again.
func (g gossiper) restarted(peer ids.NodeID, incarnation uint64) {
	if g.n.groups != nil && g.n.peers.newProcess(peer, incarnation) {
		g.n.groups.WakeNode(peer)
	}
}

// seen reports whether gossip considers a node alive.
func (g gossiper) seen(peer ids.NodeID) bool {
	m, ok := g.n.gossip.Member(peer)
	return ok && m.Alive
}

// sequencerless reports whether a node says that it does not reach the sequencer.
func (g gossiper) sequencerless(peer ids.NodeID) bool {
	m, ok := g.n.gossip.Member(peer)
	return ok && m.Alive && !m.Session
}

// cutOff reports whether only this node cannot reach the sequencer, and returns a node that can. It relies on the
// placement voters or, if those are unreachable too, on gossip. Gossip is trusted only after a longer outage: if the
// sequencer has failed, the other nodes need a moment to report that they have lost it too.
func (g gossiper) cutOff() (better ids.NodeID, ok bool) {
	if better, ok = g.n.client.CutOff(); ok {
		return better, true
	}
	if g.n.client.Silent() < 4*g.n.cfg.ElectionTimeout {
		return 0, false
	}
	for _, m := range g.n.gossip.Members() {
		if m.Alive && m.Session && g.n.net.Alive(m.Node) {
			return m.Node, true
		}
	}
	return 0, false
}
