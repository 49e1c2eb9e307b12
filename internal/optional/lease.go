package optional

import (
	"github.com/pontoon-kv/pontoon/internal/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// OwnedExpirer is a rangegroup.Leases that lets the owners of expired leases take turns. It gets ExpiredOf instead of Expired.
type OwnedExpirer interface {
	ExpiredOf(in ids.RangeID, lease int64, incarnation uint64, owner leaseowner.Owner)
}
