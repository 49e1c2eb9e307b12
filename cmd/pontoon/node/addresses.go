package node

import (
	"net/url"
	"slices"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/listener"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/membership"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// peerAddr has the addresses of a node in one of its incarnations.
type peerAddr struct {
	hosts       []string // or socket files, see listener.Address
	secure      bool     // the first has TLS
	incarnation uint64
}

// hostsOf returns the addresses to dial for peer URLs. As in --join, the scheme is optional.
func hostsOf(urls []string) (hosts []string) {
	for _, u := range urls {
		host, _ := listener.ParsePeer(u, false)
		hosts = append(hosts, host)
	}
	return hosts
}

// set records the addresses of a node, unless a newer incarnation is known: the catalog and gossip report the same
// address change at different times.
func (p *peers) set(id ids.NodeID, urls []string, incarnation uint64) {
	if len(urls) == 0 {
		return
	}
	u, err := url.Parse(urls[0])
	if err != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.addr == nil {
		p.addr = make(map[ids.NodeID]peerAddr)
	}
	if incarnation >= p.addr[id].incarnation && !p.gone[id] {
		p.addr[id] = peerAddr{hostsOf(urls), listener.Secure(*u), incarnation}
	}
}

func (p *peers) resolve(id ids.NodeID) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a, ok := p.addr[id]; ok {
		return a.hosts[0], true
	}
	return "", false
}

// fallbacks returns a node's other advertised addresses, and then those from the flags.
func (p *peers) fallbacks(id ids.NodeID) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var hosts []string
	for _, host := range slices.Concat(p.addr[id].hosts, p.hints[id]) {
		if !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts[min(1, len(hosts)):]
}

// secure reports whether the address of a node is one with TLS.
func (p *peers) secure(id ids.NodeID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.addr[id].secure
}

// lists reports whether the cluster knows a node at one of these URLs.
func (p *peers) lists(id ids.NodeID, urls []string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return membership.SharesURL(p.addr[id].hosts, hostsOf(urls))
}

func (p *peers) setHints(hints map[ids.NodeID][]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hints = hints
}

// hintAddresses makes the node also look for its peers where the flags say, in case they moved while it was down.
// --join does not say which member is at an address, so it is tried only in a move that an operator has announced.
func (r *registrar) hintAddresses() {
	n, hints := r.n, map[ids.NodeID][]string{}
	for _, m := range slices.Concat(n.id.Members, n.id.Peers) {
		if i := slices.IndexFunc(n.cfg.InitialCluster, func(listed Member) bool { return listed.Name == m.Name }); i >= 0 {
			hints[m.ID] = hostsOf(n.cfg.InitialCluster[i].PeerURLs)
		} else if r.operatorAdmits() {
			hints[m.ID] = hostsOf(n.cfg.Join)
		}
	}
	n.peers.setHints(hints)
}
