package exchange

import (
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Holder is a range leader that keeps a transaction's read locks only in memory, and was registered in Epoch.
//
// Its successor knows nothing of these locks, but must register before it writes. So if the sequencer of that epoch
// has seen no successor when it assigns the transaction's revision, the locked keys are unchanged at that revision.
// Asking the leader itself would not do, because it could be replaced between its response and the assignment.
type Holder struct {
	Range       ids.RangeID
	Term, Epoch uint64
}

// Condition makes Wanted revisions of an exchange depend on holders.
type Condition struct {
	Wanted  int64
	Holders []Holder
}

// ErrLapsed means that one of Join.Holders may have lost its locks. No revision was assigned, so none is skipped.
var ErrLapsed = errors.New("a range leader may have lost its volatile locks")

// HoldersFromProto decodes holders.
func HoldersFromProto(list []*pontoonpb.LockHolder) (out []Holder) {
	for _, h := range list {
		out = append(out, Holder{ids.RangeID(h.GetRangeId()), h.GetTerm(), h.GetEpoch()})
	}
	return out
}

// ToProto encodes a holder.
func (h Holder) ToProto() *pontoonpb.LockHolder {
	return &pontoonpb.LockHolder{RangeId: uint64(h.Range), Term: h.Term, Epoch: h.Epoch}
}
