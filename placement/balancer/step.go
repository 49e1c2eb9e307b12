package balancer

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// StepKind is the kind of a step.
type StepKind uint8

// The kinds of steps.
const (
	// Split splits the range at Key.
	Split StepKind = iota + 1
	// Merge has the range absorb Other, its right neighbour.
	Merge
	// AddLearner adds a replica without a vote on Node, and streams a snapshot to it.
	AddLearner
	// Promote makes the learner on Node a voter. If Remove is not 0, the same joint change removes the voter
	// there.
	Promote
	// RemoveReplica removes the replica on Remove without a successor. The replica is a surplus one, a dead
	// one, or a learner that is no longer needed.
	RemoveReplica
	// TransferLeader transfers the leadership to the voter on Node.
	TransferLeader
)

func (k StepKind) String() string {
	return [...]string{"none", "split", "merge", "add-learner", "promote", "remove-replica", "transfer-leader"}[min(k, TransferLeader)]
}

// Step is one command to the leader of a range. The leader refuses it if the range's generation has changed.
type Step struct {
	Kind       StepKind
	Range      ids.RangeID
	Generation ids.Generation
	// Node is the node that gets the learner, the vote or the leadership.
	Node ids.NodeID
	// Remove is the node that loses its replica.
	Remove ids.NodeID
	// Key is the addressed key of a split. MoreKeys are further ones above it, in order.
	Key      []byte
	MoreKeys [][]byte
	// Other is the right neighbour that a merge absorbs. OtherGeneration is its generation.
	Other           ids.RangeID
	OtherGeneration ids.Generation
	// Scheduler is the scheduler that planned the step. Reason is why.
	Scheduler, Reason string
}

func (s Step) String() string { return s.text(ids.NodeID.String) }

// text prints the step with names of nodes.
func (s Step) text(name func(ids.NodeID) string) string {
	what := fmt.Sprintf("range %d: %v", s.Range, s.Kind)
	switch s.Kind {
	case Split:
		what += " at " + ids.KeyString(s.Key)
		if len(s.MoreKeys) > 0 {
			what += fmt.Sprintf(" and above, into %d ranges", len(s.MoreKeys)+2)
		}
	case Merge:
		what += fmt.Sprintf(" with %d", s.Other)
	}
	if s.Node != 0 {
		what += " to " + name(s.Node)
	}
	if s.Remove != 0 {
		what += " without " + name(s.Remove)
	}
	return fmt.Sprintf("%s (%s: %s)", what, s.Scheduler, s.Reason)
}

// Refusal is a step that a scheduler does not take, and the reason. Range or Node may be 0.
type Refusal struct {
	Scheduler string
	Range     ids.RangeID
	Node      ids.NodeID
	Reason    string
}
