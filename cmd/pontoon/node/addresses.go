package node

import (
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/cluster/peerurl"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// peerAddr has the addresses of a node in one of its incarnations.
type peerAddr struct {
	urls        []string
	incarnation uint64
}

// noteGossip records the addresses that a process has gossiped, unless a newer one is known.
func (p *peers) noteGossip(id ids.NodeID, urls []string, incarnation uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gossiped == nil {
		p.gossiped = make(map[ids.NodeID]peerAddr)
	}
	if len(urls) > 0 && incarnation >= p.gossiped[id].incarnation {
		p.gossiped[id] = peerAddr{urls, incarnation}
	}
}

// urls returns the peer URLs of a node: those in the member list, unless a later process has gossiped its own. A removed
// node has none.
func (p *peers) urls(id ids.NodeID) []string {
	m := p.List().Node(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if a := p.gossiped[id]; a.incarnation > m.Incarnation && m.State != pontoonpb.NodeState_NODE_GONE {
		return a.urls
	}
	return m.PeerURLs
}

func (p *peers) resolve(id ids.NodeID) (string, bool) {
	if hosts := peerurl.Hosts(p.urls(id)); len(hosts) > 0 {
		return hosts[0], true
	}
	return "", false
}

// fallbacks returns a node's other advertised addresses, and then those from the flags. If a new one was reached only
// after the node had registered, gossip has it first: the quorum that registers it may need that node.
func (p *peers) fallbacks(id ids.NodeID) []string {
	advertised, registered := peerurl.Hosts(p.urls(id)), p.List().Node(id).Incarnation
	p.mu.Lock()
	defer p.mu.Unlock()
	if a := p.gossiped[id]; a.incarnation == registered && len(advertised) > 0 {
		advertised = append(advertised, peerurl.Hosts(a.urls)...)
	}
	var hosts []string
	for _, host := range slices.Concat(advertised, p.hints[id]) {
		if !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts[min(1, len(hosts)):]
}

// secure reports whether the address of a node is one with TLS.
func (p *peers) secure(id ids.NodeID) (secure bool) {
	if urls := p.urls(id); len(urls) > 0 {
		_, secure = listener.ParsePeer(urls[0], false)
	}
	return secure
}

// lists reports whether the cluster knows a node at one of these URLs.
func (p *peers) lists(id ids.NodeID, urls []string) bool {
	return membership.SharesURL(peerurl.Hosts(p.urls(id)), peerurl.Hosts(urls))
}

func (p *peers) setHints(hints map[ids.NodeID][]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hints = hints
}

// hintAddresses makes the node also look for its peers where the flags say, in case they moved while it was down.
// Neither --join nor a new name says which member is at an address, so those are tried only if this node's own
// address has changed too, so that its peers may be unable to find it.
func (r *registrar) hintAddresses() {
	n, hints := r.n, map[ids.NodeID][]string{}
	members, unassigned := n.peers.List().Members(), peerurl.Hosts(n.cfg.Join)
	for _, listed := range n.cfg.InitialCluster {
		if listed.Name != n.id.Name && !slices.ContainsFunc(members, func(m placement.NodeInfo) bool { return m.Name == listed.Name }) {
			unassigned = append(unassigned, peerurl.Hosts(listed.PeerURLs)...)
		}
	}
	for _, m := range members {
		if i := slices.IndexFunc(n.cfg.InitialCluster, func(listed Member) bool { return listed.Name == m.Name }); i >= 0 {
			hints[m.ID] = peerurl.Hosts(n.cfg.InitialCluster[i].PeerURLs)
		} else if r.left != nil {
			hints[m.ID] = unassigned
		}
	}
	n.peers.setHints(hints)
}
