// Package cost defines the load by which ranges are split, merged and placed.
//
// A range's cost is the work that its leader does per second, in units of one small request. It is counted and not
// timed: reads run on many goroutines, and under a CPU quota a clock mostly measures throttling. A count also stays the
// same when the range moves. What a node can sustain is measured instead, from its utilization.
package cost

// Work is counted in bytes of requests and responses. These are the equivalents of everything else.
const (
	Request = 4096 // the unit of cost
	// Operation is each further operation of a Txn, or lock of a cross-range one.
	Operation = Request / 2
	ListedKey = Request / 16
	ColdRead  = 8 * Request
)

// PiecesMax is the most ranges into which one is split at once.
const PiecesMax = 16

// Division is a leader's proposal to split its range into pieces of equal cost.
type Division struct {
	// Keys are the addressed split keys, in order. If there are none, Obstacle says why.
	Keys     [][]byte
	Obstacle string
}

// The obstacles to a split.
const (
	SingleKey = "the load is on a single key, so a split would not help"
	Crossed   = "many of its transactions or lists would cross any split key, which would make them more expensive"
	Moving    = "its load moves through the keys, so one piece would get all of it"
	Unsampled = "too few of its requests have keys to split by"
)
