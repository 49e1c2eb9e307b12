package diskio

// Reserve returns the free space below which a node is full. The engine needs it to flush and to compact, and so to free
// the space of deleted data.
func Reserve(capacity uint64) uint64 { return min(1<<30, capacity/20) }

// A full node needs a margin before it accepts writes again, so that it does not flap. The margins are small, because a node
// whose live data ends within them stays full.

// FreeToResume returns the free space from which a full node accepts writes again.
func FreeToResume(capacity uint64) uint64 { return Reserve(capacity) + Reserve(capacity)/10 }

// DataToResume returns the size of the data below which a node that has reached its quota accepts writes again.
func DataToResume(quota int64) int64 { return quota - quota/50 }

// Spare returns how much temporary data, such as a staged snapshot or a kept log, a disk can take. That must not make
// the node full. But a node that is full, or nearly so, needs working replicas to free space, so it lends half of its
// reserve.
func Spare(free, capacity uint64) int64 {
	reserved := min(free, Reserve(capacity))
	return int64(max(free-reserved, reserved/2))
}
