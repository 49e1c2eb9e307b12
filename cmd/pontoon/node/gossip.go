package node

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/gossip"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A node learns from gossip which addresses have changed before the catalog has them. It also learns of
// deaths and restarts that it cannot see itself, and which nodes reach the sequencer. Gossip is a hint. It
// only makes an action happen sooner, or delays it.

func (n *Node) openGossip() {
	n.gossip = gossip.New(gossip.Config{
		Self: n.id.Node, Transport: n.net, Nodes: n.peers.ids, Changed: n.heard, Logger: n.log, Registerer: n.cfg.Registerer,
	}, n.notice())
}

// noticePeriod is how often this node looks whether its own notice has changed.
const noticePeriod = 300 * time.Millisecond

// runGossip keeps this node's own notice up to date. If the sequencer is silent, it looks for a new one.
func (n *Node) runGossip(ctx context.Context) {
	for clock.Rest(ctx, noticePeriod) {
		n.gossip.Say(n.notice())
		if n.client.Silent() > n.cfg.ElectionTimeout {
			n.hintLeader()
		}
	}
}

// hintLeader tells the client which node leads the placement group, according to gossip. The client needs
// this if members were exchanged quickly: all nodes that it knows may have left the group.
func (n *Node) hintLeader() {
	// If this node leads, a deposed leader that is unaware of it must not draw the client away.
	leader := gossip.Member{Node: n.id.Node, Notice: n.notice()}
	for _, m := range n.gossip.Members() {
		if m.Alive && m.LeadsTerm > leader.LeadsTerm {
			leader = m
		}
	}
	if leader.LeadsTerm > 0 {
		n.client.Hint(leader.Node)
	}
}

func (n *Node) notice() gossip.Notice {
	m := gossip.Notice{
		Incarnation: n.incarnation,
		PeerURLs:    urlStrings(n.cfg.AdvertisePeerURLs), ClientURLs: urlStrings(n.cfg.AdvertiseClientURLs),
	}
	if n.client == nil {
		return m // the node is still being put together
	}
	m.Session = n.client.Served()
	if g := n.placementGroups.Group(ids.PlacementRange); g != nil {
		if s := g.Status(); s.Role == multiraft.Leader {
			m.LeadsTerm = s.Term
		}
	}
	return m
}

// Gossip returns what gossip says about the other nodes.
func (n *Node) Gossip() []gossip.Member { return n.gossip.Members() }

// heard is called when gossip has news about a node.
func (n *Node) heard(old, now gossip.Member) {
	n.peers.set(now.Node, now.PeerURLs, now.Incarnation)
	n.peers.term.raise(now.LeadsTerm)
	switch {
	case !now.Alive:
		if !n.net.Alive(now.Node) { // else the own connection proves that it lives
			n.groups.WakeNode(now.Node)
		}
		return
	case now.LeadsTerm > old.LeadsTerm:
		n.client.Hint(now.Node)
	}
	n.restarted(now.Node, now.Incarnation)
}

// restarted wakes the ranges that a node led as an earlier process. Only the first news of the new process
// does this, from the transport or from gossip. Later the node may lead again.
func (n *Node) restarted(peer ids.NodeID, incarnation uint64) {
	if n.groups != nil && n.peers.newProcess(peer, incarnation) {
		n.groups.WakeNode(peer)
	}
}

// seen reports whether other nodes say that a node lives.
func (n *Node) seen(peer ids.NodeID) bool {
	m, ok := n.gossip.Member(peer)
	return ok && m.Alive
}

// sequencerless reports whether a node says that it does not reach the sequencer.
func (n *Node) sequencerless(peer ids.NodeID) bool {
	m, ok := n.gossip.Member(peer)
	return ok && m.Alive && !m.Session
}

// cutOff reports whether this node alone does not reach the sequencer. It also returns a node that does. The
// nodes of the placement group may say so, or gossip if they cannot be reached either. Gossip is believed
// only after a longer silence. If the sequencer fails, the other nodes need a moment to report that they miss
// it too.
func (n *Node) cutOff() (better ids.NodeID, ok bool) {
	if better, ok = n.client.CutOff(); ok {
		return better, true
	}
	if n.client.Silent() < 4*n.cfg.ElectionTimeout {
		return 0, false
	}
	for _, m := range n.gossip.Members() {
		if m.Alive && m.Session && n.net.Alive(m.Node) {
			return m.Node, true
		}
	}
	return 0, false
}
