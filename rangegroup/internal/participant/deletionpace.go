package participant

import (
	"sync"
	"time"
)

const (
	// pieceGrowthMax is how often the pieces of a deletion may double in size.
	pieceGrowthMax = 4
	// pieceBytesMin and pieceBytesMax limit the key bytes of the first piece, and of the largest.
	pieceBytesMin = 256 << 10
	pieceBytesMax = 1 << 20
	// pieceKeyOverhead is what a key of a piece counts toward the size of its batch, in addition to its length.
	pieceKeyOverhead = 64
	// firstPieceWork stands in for the work of a piece until one has been measured.
	firstPieceWork = 2 * time.Millisecond
)

// pieceSizer sizes the pieces of one deletion so that each takes about as long to apply as to replicate. A slow
// network then does not slow the deletion down, and a piece at most doubles the latency of a request behind it.
type pieceSizer struct {
	growth int
	// These are the times of the current piece.
	began, evaluated, committed time.Time
}

// limits returns the size of the next piece.
func (z *pieceSizer) limits(l Limits) (keys int64, bytes int) {
	return l.DeletionPiece << z.growth, min(pieceBytesMin<<z.growth, pieceBytesMax)
}

// applied adapts the size to the piece that was just applied, and returns how long that kept the worker busy.
func (z *pieceSizer) applied(now time.Time) (work time.Duration) {
	replication := z.committed.Sub(z.evaluated)
	switch work = now.Sub(z.began) - replication; {
	case 2*work < replication:
		z.growth = min(z.growth+1, pieceGrowthMax)
	case work > replication:
		z.growth = max(z.growth-1, 0)
	}
	return work
}

// DeletionPacer shares one worker's time among the deletions that a node leads, first come, first served. A deletion
// holds nothing while it waits for replication, so a range without quorum delays no other. The zero value is ready to
// use.
type DeletionPacer struct {
	mu   sync.Mutex
	next time.Duration // on the monotonic clock: when all work so far, and its pauses, are paid for
}

// chargeMax limits the charge for one piece, so that a disk stall or a suspended process causes no long pause.
const chargeMax = 100 * time.Millisecond

// charge accounts for work that has just ended and for a pause of that many times its length. It returns how long the
// deletion has to wait.
func (d *DeletionPacer) charge(now, work time.Duration, pause float64) time.Duration {
	work = min(work, chargeMax)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.next = max(d.next+work, now) + time.Duration(pause*float64(work))
	return d.next - now
}
