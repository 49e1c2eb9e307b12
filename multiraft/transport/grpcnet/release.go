package grpcnet

import (
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// protocol is the number in this release's hellos. Raise it in each release that changes what nodes send one another,
// so that a later one can reject it. A greater number is accepted: the newer node decides.
const protocol = 7

// protocolMin is the protocol of 0.9.0, the oldest release that can be a peer.
const protocolMin = 6

// checkRelease rejects a peer whose release is too old, and records the verdict for Outdated.
//
// Such releases act on the text of a rejection, so it must contain none of the phrases that TestOlderReleases lists.
func (t *Transport) checkRelease(h *pontoonpb.Hello) error {
	var outdated uint64
	supported := h.GetProtocol() >= protocolMin
	if !supported {
		outdated = h.GetIncarnation()
	}
	if p := t.destination(ids.NodeID(h.GetNodeId())); p != nil {
		p.outdated.Store(outdated)
	}
	if supported {
		return nil
	}
	return rejection.Errorf(rejection.Other, "node %v runs a release older than 0.9.0, which node %v does not support: "+
		"for a rolling upgrade, first take all nodes through each release to 0.9.0 and run `pontoon cluster finish-upgrade`; "+
		"or save a snapshot and restart all older nodes on the new release, which cannot be rolled back", ids.NodeID(h.GetNodeId()), t.cfg.Self)
}

// Outdated returns the incarnation in a node's latest hello if its release was too old, and otherwise 0.
func (t *Transport) Outdated(n ids.NodeID) (incarnation uint64) {
	p := t.lookup(n)
	if p == nil {
		return 0
	}
	return p.outdated.Load()
}
