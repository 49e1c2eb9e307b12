package rangegroup

import (
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The position at which a new range's log begins.
//
// Deprecated: use InitialTerm and InitialIndex.
const (
	BornTerm  = InitialTerm
	BornIndex = InitialIndex
)

// Errors of an exchange with the sequencer.
//
// Deprecated: use the errors of package placement.
var (
	ErrNeedProof  = exchange.ErrNeedProof
	ErrSuperseded = exchange.ErrSuperseded
)

// Weight is a range's size and middle key.
//
// Deprecated: use SplitPoint.
type Weight = SplitPoint

// BornState returns the state that each replica of a new range starts from.
//
// Deprecated: use InitialState.
func BornState(d *ids.Descriptor, replica ids.ReplicaID, conf *raftpb.ConfState) storage.RangeState {
	return InitialState(d, replica, conf)
}

// Fence stops an inconsistent replica from serving.
//
// Deprecated: use Quarantine.
func (h *Host) Fence(id ids.RangeID, replica ids.ReplicaID) { h.Quarantine(id, replica) }

// LoadCut returns the key that halves a range's load.
//
// Deprecated: use LoadSplitKey.
func (h *Host) LoadCut(id ids.RangeID) (key []byte, hot bool) { return h.LoadSplitKey(id) }

// RaiseFloor records that an undecided transaction will commit above floor.
//
// Deprecated: use RaiseCommitAfter.
func (h *Host) RaiseFloor(id ids.RangeID, a ids.Attempt, floor ids.Revision) {
	h.RaiseCommitAfter(id, a, floor)
}

// Weigh returns a range's size and middle key.
//
// Deprecated: use FindSplitKey.
func (h *Host) Weigh(id ids.RangeID) (SplitPoint, error) { return h.FindSplitKey(id) }

// Write passes a request to the pipeline of a range that this node leads.
//
// Deprecated: use Submit.
func (h *Host) Write(req Request, done func(resp proto.Message, err error)) { h.Submit(req, done) }

// ClaimNode makes a node claim at the current revision.
//
// Deprecated: use AwaitClaim.
func (h *Host) ClaimNode(span ids.Span, since nodeclaim.Cursor, _ bool, done func(*nodeclaim.Claim, error)) {
	h.AwaitClaim(nodeclaim.Request{Span: span, Since: since}, done)
}
