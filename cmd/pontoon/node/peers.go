package node

import (
	"maps"
	"net/url"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// peers has the addresses and states of the other nodes, as far as this node knows them.
type peers struct {
	term newestTerm

	mu        sync.Mutex
	addr      map[ids.NodeID]peerAddr // guarded by mu
	processes map[ids.NodeID]uint64   // guarded by mu: the newest incarnation seen running
	nodes     []placement.NodeInfo    // guarded by mu: as last read from the catalog
	gone      map[ids.NodeID]bool     // guarded by mu: removed for good
}

// peerAddr is the address of a node in one of its incarnations.
type peerAddr struct {
	host        string // or a socket file, see addressOf
	secure      bool   // it has TLS
	incarnation uint64
}

// set records the address of a node in the given incarnation. News about an older incarnation than the known
// one is late and changes nothing: the catalog and gossip report the same moves at different times.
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
		p.addr[id] = peerAddr{addressOf(*u), secureURL(*u), incarnation}
	}
}

func (p *peers) resolve(id ids.NodeID) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a, ok := p.addr[id]
	return a.host, ok
}

// secure reports whether the address of a node is one with TLS.
func (p *peers) secure(id ids.NodeID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.addr[id].secure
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

func (p *peers) know(nodes []placement.NodeInfo) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.nodes, p.gone = nodes, map[ids.NodeID]bool{}
	for _, m := range nodes {
		if m.State == pontoonpb.NodeState_NODE_GONE {
			p.gone[m.ID] = true
			delete(p.addr, m.ID)
		}
	}
}

// removed reports whether the cluster has removed a node, as far as this one knows.
func (p *peers) removed(id ids.NodeID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.gone[id]
}

// ids returns the nodes of the cluster, this one included.
func (p *peers) ids() (out []ids.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.nodes) == 0 { // the catalog was not read yet
		return slices.Collect(maps.Keys(p.addr))
	}
	for _, m := range p.nodes {
		if m.State != pontoonpb.NodeState_NODE_GONE {
			out = append(out, m.ID)
		}
	}
	return out
}

// mayLead reports whether a node should lead ranges, as far as this node knows.
func (p *peers) mayLead(id ids.NodeID) bool {
	return !slices.ContainsFunc(p.known(), func(m placement.NodeInfo) bool {
		return m.ID == id && m.State != pontoonpb.NodeState_NODE_UP
	})
}

func (p *peers) known() []placement.NodeInfo {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.nodes
}

// incomplete reports whether a node of the catalog has not registered yet.
func (p *peers) incomplete() bool {
	return slices.ContainsFunc(p.known(), func(m placement.NodeInfo) bool {
		return len(m.ClientURLs) == 0 && m.State != pontoonpb.NodeState_NODE_GONE
	})
}
