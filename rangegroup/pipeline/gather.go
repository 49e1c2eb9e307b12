package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Every log entry costs each replica about as much as several puts. On a saturated node, a range with concurrent
// writers therefore rests after it has begun a batch, so that the next one is larger.

const (
	// restLingers is the rest in multiples of the node's linger. A write passes about this many queues that linger.
	restLingers = 8
	// restEnough is the number of waiting requests that ends a rest.
	restEnough = 128
)

// gathering is the rest of a range between two batches.
type gathering struct {
	until time.Time // zero: the next batch may begin at any time
}

// begin is called for each new batch. A lone writer would gain nothing from a rest, and steps hold locks.
func (g *gathering) begin(pl *Pipeline, s *batch) {
	g.until = time.Time{}
	if rest := restLingers * pl.deps.Pace.Linger(); rest > 0 && s.writers() > 1 && s.bytes < batchBytesMax/8 {
		g.until = pl.deps.Now().Add(rest)
		pl.owner.Turn(rest + time.Microsecond)
	}
}

// hurries reports whether a request is a step that must not rest. The registration of a lease is only a part of the
// put behind it.
func (p *Proposal) hurries() bool { return p.Kind.Step() && !p.registersLease() }

func (p *Proposal) registersLease() bool {
	_, ok := p.Op.(*pontoonpb.AttachRequest)
	return ok
}

// writers returns the number of clients' requests in a batch, or 0 if one of its items hurries.
func (s *batch) writers() (n int) {
	for i := range s.items {
		switch p := s.items[i].p; {
		case p.hurries():
			return 0
		case !p.registersLease():
			n++
		}
	}
	return n
}

// missing returns how many more requests would end the rest, or 0 if the range does not rest.
func (g *gathering) missing(pl *Pipeline) int {
	if g.until.IsZero() || pl.queue.len() >= restEnough || !pl.deps.Now().Before(g.until) ||
		slices.ContainsFunc(pl.queue.items, (*Proposal).hurries) {
		return 0
	}
	return restEnough - pl.queue.len()
}
