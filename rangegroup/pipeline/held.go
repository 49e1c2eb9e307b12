package pipeline

import (
	"time"
)

// Held describes the locks that a cross-range transaction holds in one range.
type Held struct {
	Blocked
	// Waiting counts the requests that wait for these locks.
	Waiting int
	// Ending is true if the transaction is decided, and its locks only stay until the outcome is applied here.
	Ending bool
}

// Held returns the transactions that have held locks for at least some time, oldest first, and at most 1000.
func (pl *Pipeline) Held(least time.Duration) (out []Held) {
	for _, h := range pl.txns.Held(least) {
		out = append(out, Held{Blocked: Blocked(h.Blocked), Waiting: h.Waiting, Ending: h.Ending})
	}
	return out
}

// Stuck reports whether a transaction has kept the range's bounds from changing for at least some time.
func (pl *Pipeline) Stuck(least time.Duration) bool { return pl.txns.Stuck(least) }
