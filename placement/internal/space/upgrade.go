package space

import (
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

// LacksReserve continues a sentence about a node whose cost of deletion does not fit.
func LacksReserve(missing uint64) string {
	return "needs " + humanize.Bytes(missing) + " more free disk space, as a reserve for deleting its keys"
}

// MissingForReserve returns how much a disk lacks for a further reserve of some bytes, or 0 if that fits. The reserve must
// not make it short of space. If it is so already, the reserve must not make it full.
func MissingForReserve(capacity, free, reserve uint64, freeMin float64) uint64 {
	if capacity == 0 || reserve == 0 {
		return 0
	}
	least := diskio.FreeToResume(capacity)
	if shortBelow := uint64(ShortShare * freeMin * float64(capacity)); free >= shortBelow {
		least = max(least, shortBelow)
	}
	needed := least + reserve
	return needed - min(needed, free)
}
