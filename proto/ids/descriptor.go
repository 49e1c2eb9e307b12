package ids

import (
	"fmt"
	"slices"
)

// ReplicaDesc describes one replica of a range.
type ReplicaDesc struct {
	Node    NodeID
	Replica ReplicaID
	// Learner replicas get the log and have no vote.
	Learner bool
	// Leaving replicas vote until the present change of replicas is complete. They are removed then.
	Leaving bool
}

// Descriptor has the span of a range and the nodes of its replicas. The range's own replicated state is
// authoritative, and all other copies only learn newer generations. A Descriptor is immutable once published.
type Descriptor struct {
	ID         RangeID
	Span       Span
	Generation Generation
	Replicas   []ReplicaDesc
	// NextReplica is the id of the next new replica. 0 stands for the greatest existing id plus one. Ids are
	// never reused.
	NextReplica ReplicaID
	// StartSince and EndSince are the generations in which the range's bounds were made. A boundary has the
	// same generation on both sides. If a merge removes it and a split makes it again, it has a new one.
	StartSince, EndSince Generation
	// Frozen is set while the range serves nothing because it waits for the outcome of a merge. See
	// rangegroup/merge.go.
	Frozen *Merge
	// Kept says that an operator made the boundary at the range's start. Placement does not remove it.
	Kept bool
	// ChangeIndex and ChangeTerm identify the entry in the range's log that last changed Replicas, and so prove
	// to any reader that it is committed. They are 0 in a new range, and if an earlier release dropped them.
	ChangeIndex, ChangeTerm uint64
}

// Merge identifies the attempt of a range to absorb its right neighbour. There is at most one in each
// generation.
type Merge struct {
	Left       RangeID
	Generation Generation // of the left range
}

// Outlives reports whether the range owns the first key of another one, at a higher generation. A range keeps
// its first key for life, so the other range was absorbed and no longer exists.
func (d *Descriptor) Outlives(o *Descriptor) bool {
	return d.ID != o.ID && d.Generation > o.Generation && d.Span.Contains(o.Span.Start)
}

// NewReplica returns the id for the next new replica.
func (d *Descriptor) NewReplica() ReplicaID {
	next := max(d.NextReplica, 1)
	for _, r := range d.Replicas {
		next = max(next, r.Replica+1)
	}
	return next
}

// Voters returns the number of replicas that vote after the present change.
func (d *Descriptor) Voters() (n int) {
	for _, r := range d.Replicas {
		if !r.Learner && !r.Leaving {
			n++
		}
	}
	return n
}

// On returns the replica on a node.
func (d *Descriptor) On(n NodeID) (ReplicaDesc, bool) {
	for _, r := range d.Replicas {
		if r.Node == n {
			return r, true
		}
	}
	return ReplicaDesc{}, false
}

// NodeOf returns the node of a replica.
func (d *Descriptor) NodeOf(id ReplicaID) (NodeID, bool) {
	for _, r := range d.Replicas {
		if r.Replica == id {
			return r.Node, true
		}
	}
	return 0, false
}

// Validate returns an error that describes what is wrong with the descriptor, or nil.
func (d *Descriptor) Validate() error {
	switch {
	case d.ID == 0:
		return fmt.Errorf("range descriptor without an id")
	case d.ID != PlacementRange && d.Span.Empty():
		return fmt.Errorf("range %d: empty span %v", d.ID, d.Span)
	case d.ID != PlacementRange && !SystemSpan.Covers(d.Span) && !UserSpace.Covers(d.Span):
		return fmt.Errorf("range %d: span %v crosses the boundary of system and user space", d.ID, d.Span)
	case len(d.Replicas) == 0:
		return fmt.Errorf("range %d: no replicas", d.ID)
	}
	var nodes []NodeID
	var replicas []ReplicaID
	for _, r := range d.Replicas {
		if r.Node == 0 || r.Replica == 0 || slices.Contains(nodes, r.Node) || slices.Contains(replicas, r.Replica) {
			return fmt.Errorf("range %d: invalid or duplicate replica %d on node %v", d.ID, r.Replica, r.Node)
		}
		nodes, replicas = append(nodes, r.Node), append(replicas, r.Replica)
	}
	return nil
}

func (d *Descriptor) String() string {
	return fmt.Sprintf("range %d gen %d %v", d.ID, d.Generation, d.Span)
}
