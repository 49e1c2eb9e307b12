package sequencer

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// leaderNode is a node that leads many ranges and talks directly to a machine.
type leaderNode struct {
	m *Machine
	x *Exchanger
	// submitted sees each request with its answer, and the time that the machine took.
	submitted func(req *Request, a *Answer, took time.Duration)
}

func (n *leaderNode) exchange(req Request) {
	began := time.Now()
	n.m.Submit(0, req, nil)
	a := n.m.Flush(0, nil)[0].Answer
	n.submitted(&req, &a, time.Since(began))
	n.x.Receive(req.Session.N, req.Seq, a)
}

// confirmAll joins once for each range, and returns how many joins succeeded.
func (n *leaderNode) confirmAll(ranges int, term uint64) (confirmed int) {
	for r := range ranges {
		n.x.Join(0, exchange.Join{Range: ids.RangeID(10 + r), Term: term, Proven: 1, Auth: exchange.Internal})
	}
	for req, ok := n.x.Next(false); ok; req, ok = n.x.Next(false) {
		n.exchange(req)
	}
	for _, d := range n.x.Take(nil) {
		if d.Result.Err == nil {
			confirmed++
		}
	}
	return confirmed
}

// loseAllRanges has one node register all ranges, lose its session, register them again, and lose them to another.
func loseAllRanges(t testing.TB, ranges int, submitted func(*Request, *Answer, time.Duration)) (loser *leaderNode) {
	m := servingPair(100).m[0]
	loser, winner := &leaderNode{m, NewExchanger(2, 1), submitted}, &leaderNode{m, NewExchanger(3, 1), submitted}
	for i, n := range []*leaderNode{loser, loser, winner} {
		n.exchange(n.x.Open())
		if got := n.confirmAll(ranges, uint64(1+i/2)); got != ranges {
			t.Fatalf("round %d: %d of %d ranges were confirmed", i, got, ranges)
		}
	}
	if got := loser.confirmAll(ranges, 1); got != 0 {
		t.Fatalf("%d superseded leaders were confirmed", got)
	}
	return loser
}

func TestBulkRegistration(t *testing.T) {
	const ranges = 10 * registrationsMax
	var standings int
	loser := loseAllRanges(t, ranges, func(req *Request, a *Answer, _ time.Duration) {
		if len(req.Registrations) > registrationsMax {
			t.Errorf("a request has %d registrations", len(req.Registrations))
		}
		standings = len(a.Standings)
	})
	if standings != ranges {
		t.Errorf("the node learned of %d of its %d superseded registrations", standings, ranges)
	}
	if loser.confirmAll(1, 3) != 1 || standings != 0 {
		t.Errorf("failed to register a later term, or %d acknowledged standings were repeated", standings)
	}
}

// Earlier releases put any number of registrations into one request. Their session must survive if all are rejected.
func TestUnslicedRegistrations(t *testing.T) {
	const ranges = 10 * registrationsMax
	m := loseAllRanges(t, ranges, func(*Request, *Answer, time.Duration) {}).m
	req := Request{Session: SessionID{2, 2, 1}}
	m.Submit(0, req, nil)
	req.Seq, req.Epoch = 1, 1
	for r := range ranges {
		req.Registrations = append(req.Registrations, Registration{Range: ids.RangeID(10 + r), Term: 1})
	}
	m.Submit(0, req, nil)
	if a := m.Flush(0, nil)[1].Answer; a.Refusal != Served || len(a.Standings) != ranges {
		t.Errorf("refusal %d with %d standings, expected none and %d", a.Refusal, len(a.Standings), ranges)
	}
}

// BenchmarkLongestHold reports the longest time for which one request occupies the machine, with 100,000 ranges on
// one node. Each request counts with its fastest run, which removes the pauses of a busy machine.
func BenchmarkLongestHold(b *testing.B) {
	var holds []time.Duration
	for b.Loop() {
		i := 0
		loseAllRanges(b, 100_000, func(_ *Request, _ *Answer, took time.Duration) {
			if i == len(holds) {
				holds = append(holds, took)
			}
			holds[i] = min(holds[i], took)
			i++
		})
	}
	b.ReportMetric(float64(slices.Max(holds).Microseconds()), "µs/longest-hold")
}
