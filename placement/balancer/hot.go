package balancer

// hotSizeMin is the least share of the mean writes that a range must add to its nodes to be moved because of
// its writes. If all ranges have less, nodes with equally many ranges have equal load.
const hotSizeMin = 0.02

// balanceWrites moves ranges with many writes off nodes that have too many of them, if necessary in exchange for
// cold ones. Every replica has to apply all writes. Reads are balanced by the balance of leaders.
//
// The balance of bytes does not undo such a move, because it moves no hot range to nodes with more writes.
func (p *Planner) balanceWrites() { p.even(byWrites, p.set.HotTolerance, hotSizeMin) }
