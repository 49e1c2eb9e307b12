package claimfile

import (
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// followerRounds is the period in which followers renew their claims. Unlike those of leaders, they cost a call to each
// leader's node. A node that has every range renews them in each round, because it may have to stand in for the cluster.
const followerRounds = 8

// followers decides which local followers ask their leaders for claims. The zero value is ready for use.
type followers struct {
	rounds   int
	previous ids.Revision // the current revision of the last round
	// target is what all followers should have claimed in this period. It is a round old, so that busy ranges reach
	// it through their logs.
	target ids.Revision
	asked  map[request]bool // in this period
	// raised says that the last round has raised the target of a node with every range. A leader's response may have been
	// below the lock of a transaction that was still being resolved, so the next round asks once more.
	raised bool
	// fenceAsked is the newest write for which a fence was requested.
	fenceAsked ids.Revision
}

// request identifies a request for a claim. If it fails, only a different one is worth sending at once.
type request struct {
	id         ids.RangeID
	generation ids.Generation
	leader     ids.NodeID
}

// due begins a round, and returns the ranges to ask for. A new replica does not wait for the next period.
func (f *followers) due(replicas []rangegroup.Status, current ids.Revision, hasEveryRange bool) (ranges []*ids.Descriptor) {
	if hasEveryRange {
		f.previous = current
	}
	raises := hasEveryRange && f.target < current
	if f.rounds%followerRounds == 0 || raises || f.raised {
		f.target, f.asked = f.previous, map[request]bool{}
	}
	f.rounds, f.previous, f.raised = f.rounds+1, current, raises
	for _, s := range replicas {
		req := request{s.Descriptor.ID, s.Descriptor.Generation, s.Leader}
		if s.Raft.Role != multiraft.Leader && s.Leader != 0 && s.Resolved < f.target && !f.asked[req] {
			f.asked[req], ranges = true, append(ranges, s.Descriptor)
		}
	}
	return ranges
}

// unfenced returns the range with the newest write after a fence's revision, or nil. It does so once for each write. The
// leader's response dates the fence, so that the write survives a recovery whose users lack a later change.
func (f *followers) unfenced(replicas []rangegroup.Status, fenced ids.Revision) (newest *ids.Descriptor) {
	for _, s := range replicas {
		if s.Leader != 0 && s.MaxRevision > max(fenced, f.fenceAsked) {
			newest, f.fenceAsked = s.Descriptor, s.MaxRevision
		}
	}
	return newest
}

// coverUserSpace reports whether the replicas of user keys on one node have all of these keys.
func coverUserSpace(replicas []rangegroup.Status) bool {
	starts := map[string]bool{string(ids.UserSpace.End): true}
	for _, s := range replicas {
		starts[string(s.Descriptor.Span.Start)] = true
	}
	for _, s := range replicas {
		if !starts[string(s.Descriptor.Span.End)] {
			return false
		}
	}
	return starts[string(ids.UserSpace.Start)]
}
