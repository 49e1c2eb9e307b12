// Package vouch proves that a sequencer's response is current, on the node that needs the proof.
//
// A placement voter "promises" a Raft term when it enters it, before it sends a vote or any other message in that term.
// It vouches for the sequencer's term if it has promised no later one. The sequencer responds at once, with its own
// vouch and its Authority. The requester collects the other vouches while its request is in flight:
//
//	requester ──exchange──────────► sequencer: term 7, voters     with three voters these two are a majority
//	    │ reads its own promise
//	    ╰──────MethodProve────────► voter: promised 7             with five, one more is needed
//
// A later sequencer has the votes of a majority, and each of them promised its term before voting. So a
// majority of vouches, all read after a request began, shows that no later sequencer had been elected by then.
//
// A Proof counts vouches, a Collector chooses which voters to ask, and a Prover shares proofs among a node's requests.
// docs/internals/sequencer.md has the rules for using them.
package vouch

import (
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Voter is a voting replica of the placement group.
type Voter struct {
	Replica ids.ReplicaID
	Node    ids.NodeID
}

// Authority is the term and the voters for which an unproven response must be proven. It is immutable.
type Authority struct {
	Term uint64 // of the placement group, in which the sequencer leads
	// Others are the voters besides the sequencer, whose own vouch is implied. There is at least one.
	Others []Voter
}

// votersMax is the size of a Proof's bit sets.
const votersMax = 64

// Equal reports whether two authorities, which may be nil, have the same term and voters.
func (a *Authority) Equal(b *Authority) bool {
	return a == b || a != nil && b != nil && a.Term == b.Term && slices.Equal(a.Others, b.Others)
}

// needed returns how many of the others make a majority together with the sequencer.
func (a *Authority) needed() int { return (len(a.Others) + 1) / 2 }

// bit returns a replica's bit in a set of voters, or 0 if it is not among the others.
func (a *Authority) bit(replica ids.ReplicaID) uint64 {
	if i := slices.IndexFunc(a.Others, func(v Voter) bool { return v.Replica == replica }); i >= 0 {
		return 1 << i
	}
	return 0
}

// ToProto encodes an authority, which may be nil.
func (a *Authority) ToProto() *pontoonpb.SequencerAuthority {
	if a == nil {
		return nil
	}
	m := &pontoonpb.SequencerAuthority{Term: a.Term}
	for _, v := range a.Others {
		m.Replicas, m.Nodes = append(m.Replicas, uint64(v.Replica)), append(m.Nodes, uint64(v.Node))
	}
	return m
}

// FromProto is the inverse of ToProto.
func FromProto(m *pontoonpb.SequencerAuthority) (*Authority, error) {
	if m == nil {
		return nil, nil
	}
	n := len(m.Replicas)
	if m.Term == 0 || n == 0 || n > votersMax || n != len(m.Nodes) {
		return nil, errors.New("invalid sequencer authority: expected a term and 1 to 64 voters")
	}
	a := &Authority{Term: m.Term, Others: make([]Voter, n)}
	for i := range a.Others {
		a.Others[i] = Voter{ids.ReplicaID(m.Replicas[i]), ids.NodeID(m.Nodes[i])}
	}
	return a, nil
}
