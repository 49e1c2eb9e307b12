// Package inventory has what nodes and the placement leader share about a node's replicas: the digest by which
// they compare them, and the failures of single replicas.
package inventory

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Digest is an order-independent hash of a set of descriptors. It is part of the peer protocol.
type Digest uint64

// Add adds a descriptor, which its range and generation identify.
func (d *Digest) Add(id ids.RangeID, generation ids.Generation) {
	*d += Digest(mix(mix(uint64(id)) + uint64(generation)))
}

// mix is the finalizer of SplitMix64.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Failure is a replica that cannot vote, although its node is running.
type Failure struct {
	Node ids.NodeID
	// Stopped replicas are given up. The others are missing or lack space, and a snapshot may still restore them.
	Stopped bool
	For     time.Duration
	// LacksBytes is the additional disk space that its snapshot needs, or 0 if it has failed for another reason.
	LacksBytes uint64
}

// Failures are the failed replicas of one range.
type Failures []Failure

// On reports whether the replica on a node has failed.
func (fs Failures) On(node ids.NodeID) bool {
	return slices.ContainsFunc(fs, func(f Failure) bool { return f.Node == node })
}

// Health is the placement leader's view of all replicas, for commands that must not cost a range its quorum.
type Health struct {
	live   map[ids.NodeID]bool
	failed map[ids.RangeID][]ids.NodeID
}

// HealthOf extracts the health of replicas from a plan.
func HealthOf(p *pontoonpb.PlanReply) Health {
	h := Health{live: map[ids.NodeID]bool{}, failed: map[ids.RangeID][]ids.NodeID{}}
	for _, n := range p.GetNodes() {
		node := ids.NodeID(n.GetNode().GetId())
		h.live[node] = n.GetLive()
		for _, id := range n.GetFailedRanges() {
			h.failed[ids.RangeID(id)] = append(h.failed[ids.RangeID(id)], node)
		}
	}
	return h
}

// Failed reports whether a node has reported its replica of a range as stopped, missing or unable to catch up.
func (h Health) Failed(id ids.RangeID, node ids.NodeID) bool {
	return slices.Contains(h.failed[id], node)
}

// Works reports whether a node is live, and its replica of a range has not failed.
func (h Health) Works(id ids.RangeID, node ids.NodeID) bool {
	return h.live[node] && !h.Failed(id, node)
}
