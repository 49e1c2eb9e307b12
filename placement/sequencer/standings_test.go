package sequencer

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
)

// TestStandingsCount: a join without a range can tell from its result that a range was superseded.
func TestStandingsCount(t *testing.T) {
	x := NewExchanger(1, 1)
	n := x.Open().Session.N
	x.Receive(n, 0, Answer{Epoch: 1})
	exchange := func(standings ...Standing) uint64 {
		x.Join(0, exchange.Join{Auth: exchange.Internal})
		req, _ := x.Next(false)
		x.Receive(n, req.Seq, Answer{Epoch: 1, Standings: standings})
		return x.Take(nil)[0].Result.Standings
	}
	superseded := Standing{Range: 7, Term: 6}
	before, after, repeated := exchange(), exchange(superseded), exchange(superseded)
	if after == before || repeated != after {
		t.Errorf("the counts are %d, %d after a standing, and %d after its repetition", before, after, repeated)
	}
}
