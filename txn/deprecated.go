package txn

import "github.com/pontoon-kv/pontoon/proto/ids"

// FloorRaiser is told that an undecided transaction will commit above floor.
//
// Deprecated: use Pusher, which New takes. *rangegroup.Host implements both.
type FloorRaiser interface {
	RaiseFloor(r ids.RangeID, a ids.Attempt, floor ids.Revision)
}
