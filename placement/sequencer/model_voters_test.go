package sequencer

import (
	"fmt"
	"math/bits"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The model of voter changes has a real Exchanger and real proofs. Replica 0 is the sequencer and never learns
// that it is deposed. It changes the voters step by step, and at some point a quorum elects a successor. No
// request that begins after that may be proven.

// voterSets is a configuration of the placement group. It is joint if the two sets differ.
type voterSets struct{ outgoing, incoming uint8 }

var voterHistory = func() (all []voterSets) {
	sets := []uint8{0b0000111, 0b0011001, 0b1111001, 0b0011111, 0b1100001}
	for i, s := range sets {
		if i > 0 {
			all = append(all, voterSets{sets[i-1], s})
		}
		all = append(all, voterSets{s, s})
	}
	return all
}()

func (c voterSets) quorum(set uint8) bool {
	return 2*bits.OnesCount8(set&c.outgoing) > bits.OnesCount8(c.outgoing) &&
		2*bits.OnesCount8(set&c.incoming) > bits.OnesCount8(c.incoming)
}

type voterWorld struct {
	rng *rand.Rand
	// unprovenJoint breaks the rule that the sequencer proves its own responses in a joint configuration.
	unprovenJoint      bool
	committed, applied int   // indexes of voterHistory; applied is the sequencer's
	promised           uint8 // replicas that have voted for the successor
	x                  *Exchanger
	requests           []Request
	proofs             []*vouch.Proof
	proven             int
	violation          string
}

func (w *voterWorld) Worthwhile(*vouch.Authority, bool) bool { return true }

func (w *voterWorld) Enlist(a *vouch.Authority) *vouch.Proof {
	w.proofs = append(w.proofs, vouch.NewProof(a))
	return w.proofs[len(w.proofs)-1]
}

func (w *voterWorld) step() {
	switch w.rng.IntN(12) {
	case 0, 1: // Raft allows one change at a time
		if w.applied < w.committed {
			w.applied++
		} else if w.promised == 0 && w.committed < len(voterHistory)-1 {
			w.committed++
		}
	case 2: // a candidate may not have applied the last committed change
		set, c := uint8(w.rng.IntN(128)), voterHistory[max(0, w.committed-w.rng.IntN(2))]
		if w.promised == 0 && c.quorum(set) && w.rng.IntN(2) == 0 {
			w.promised = set
		}
	case 3, 4:
		w.begin()
	case 5, 6:
		w.respond()
	default:
		if n := len(w.proofs); n > 0 {
			p, replica := w.proofs[n-1-w.rng.IntN(min(n, 3))], w.rng.IntN(7)
			p.Promised(ids.ReplicaID(replica), 1+uint64(w.promised>>replica&1))
		}
	}
	for _, d := range w.x.Take(nil) {
		d.Done(d.Result)
	}
}

func (w *voterWorld) begin() {
	if w.x.InFlight() > 0 {
		return
	}
	deposed := w.promised
	w.x.Join(0, exchange.Join{Auth: exchange.Internal, Done: func(r exchange.Result) {
		if r.Err != nil {
			return
		}
		if w.proven++; deposed != 0 {
			w.violation = fmt.Sprintf("a request is proven although %07b had elected a successor before", deposed)
		}
	}})
	if req, ok := w.x.Next(false); ok {
		w.requests = append(w.requests, req)
	}
}

func (w *voterWorld) respond() {
	c := voterHistory[w.applied]
	if len(w.requests) == 0 || w.promised&1 != 0 || c.outgoing != c.incoming && !w.unprovenJoint {
		return
	}
	a := &vouch.Authority{Term: 1}
	for replica := 1; replica < 7; replica++ {
		if c.incoming>>replica&1 != 0 {
			a.Others = append(a.Others, vouch.Voter{Replica: ids.ReplicaID(replica), Node: ids.NodeID(replica)})
		}
	}
	w.x.Receive(1, w.requests[0].Seq, Answer{Epoch: 1, Current: 1, Unproven: a})
	w.requests = w.requests[1:]
}

func runVoters(seed uint64, unprovenJoint bool) *voterWorld {
	w := &voterWorld{rng: rand.New(rand.NewPCG(seed, 9)), unprovenJoint: unprovenJoint, x: NewExchanger(1, 1)}
	w.x.UseProver(w)
	w.x.Open()
	w.x.Receive(1, 0, Answer{Epoch: 1})
	for i := 0; i < 200 && w.violation == ""; i++ {
		w.step()
	}
	return w
}

func testVoterChanges(t *testing.T) {
	proven, broken := 0, 0
	for seed := range longtest.Seeds(*seedsFlag) {
		w := runVoters(seed, false)
		if w.violation != "" {
			t.Fatalf("seed %d: %s", seed, w.violation)
		}
		if proven += w.proven; runVoters(seed, true).violation != "" {
			broken++
		}
	}
	if proven == 0 || broken == 0 {
		t.Fatalf("the schedules do too little: %d requests proven, %d violations without the rule", proven, broken)
	}
}
