package grpcnet

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The transport keeps a record of a node while that node has an address or a stream. A node that has just joined has
// streams before its address is known, and one that was removed ends up with neither. Handshakes do not depend on the
// record, so a removed node that returns still gets the verdict of Config.CheckPeer.

// lookup returns the record of a node, or nil if there is none or the transport is closed.
func (t *Transport) lookup(n ids.NodeID) *peer {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.mu.closed {
		return nil
	}
	return t.mu.peers[n]
}

// destination is like peer, but creates no record for a node without an address. Callers keep asking about removed nodes.
func (t *Transport) destination(n ids.NodeID) *peer {
	if p := t.lookup(n); p != nil {
		return p
	}
	if !t.hasAddress(n) {
		return nil
	}
	return t.peer(n)
}

func (t *Transport) hasAddress(n ids.NodeID) bool {
	if n == t.cfg.Self || n == 0 {
		return false
	}
	_, ok := t.cfg.Resolve(n)
	return ok
}

// peer returns the record of another node, and creates it if necessary. It returns nil if the transport is not running.
func (t *Transport) peer(n ids.NodeID) *peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.mu.started || t.mu.closed || n == t.cfg.Self || n == 0 {
		return nil
	}
	p := t.mu.peers[n]
	if p == nil {
		p = &peer{t: t, id: n, liveness: t.detector.Add(n), roundTrips: t.metrics.etcd.roundTripsTo(n)}
		p.ctx, p.cancel = context.WithCancel(t.ctx)
		t.mu.peers[n] = p
	}
	return p
}

func (t *Transport) peers() []*peer {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Collect(maps.Values(t.mu.peers))
}

// forgetIfRemoved stops the links of a node that has neither an address nor a stream, and deletes its record.
func (t *Transport) forgetIfRemoved(p *peer) {
	if p.liveness.Alive() || t.hasAddress(p.id) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.mu.refusalAt) < refusalLogEvery {
		return // the record keeps a node that redials from flooding the log
	}
	for c := range p.links {
		if l := p.links[c].Load(); p.mu.inbound[c] != nil || l != nil && l.connected() {
			return
		}
	}
	p.cancel()
	p.liveness.Forget()
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.mu.peers, p.id)
	t.metrics.etcd.roundTrips.DeleteLabelValues(p.id.String())
}
