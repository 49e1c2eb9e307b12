package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Every log entry costs each replica about as much as several puts. On a saturated node, a range with concurrent
// writers therefore pauses after it has started a batch, so that the next one is larger.

const (
	// pauseLingers is the pause in multiples of the node's batching delay (pace.Meter.Linger). A write passes through
	// about this many queues with that delay.
	pauseLingers = 8
	// pauseRequestsMax is the number of waiting requests that ends a pause.
	pauseRequestsMax = 128
)

// gathering is the pause between two batches.
type gathering struct {
	until time.Time // zero: the next batch may begin at any time
}

// begin starts the pause after a new batch, if it is worthwhile. A lone writer would gain nothing from a pause, and
// transaction steps would hold their locks longer.
func (g *gathering) begin(pl *Pipeline, b *batch) {
	g.until = time.Time{}
	if pause := pauseLingers * pl.deps.Pace.Linger(); pause > 0 && b.writers() > 1 && b.bytes < batchBytesMax/8 {
		g.until = pl.deps.Now().Add(pause)
		pl.owner.Turn(pause + time.Microsecond)
	}
}

// hurries reports whether a request is a step that must not be delayed. A lease registration may be, because it only
// serves the put behind it.
func (p *Proposal) hurries() bool { return p.Kind.Step() && !p.registersLease() }

func (p *Proposal) registersLease() bool {
	_, ok := p.Op.(*pontoonpb.AttachRequest)
	return ok
}

// writers returns the number of clients' requests in a batch, or 0 if one of its items hurries.
func (b *batch) writers() (n int) {
	for i := range b.items {
		switch p := b.items[i].p; {
		case p.hurries():
			return 0
		case !p.registersLease():
			n++
		}
	}
	return n
}

// missing returns how many more requests would end the pause, or 0 if there is none.
func (g *gathering) missing(pl *Pipeline) int {
	if g.until.IsZero() || pl.queue.len() >= pauseRequestsMax || !pl.deps.Now().Before(g.until) ||
		slices.ContainsFunc(pl.queue.items, (*Proposal).hurries) {
		return 0
	}
	return pauseRequestsMax - pl.queue.len()
}
