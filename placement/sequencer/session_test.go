package sequencer

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// servingPair returns a pair whose first machine serves up to a ceiling.
func servingPair(ceiling ids.Revision) *pair {
	p := newPair(1, 1)
	p.lead(0, 1, true)
	l, _ := p.take(0, 0)
	p.commit(1, l, map[int]float64{0: 0})
	p.commit(1, Command{Ceiling: &Ceiling{Epoch: 1, Ceiling: ceiling}}, map[int]float64{0: 0})
	return p
}

// TestLateOpeningOfDeadProcess: a request of a killed process arrives after requests of the node's next
// process. That can happen if the sequencer's node was paused. The late request must not end the new
// process's session.
func TestLateOpeningOfDeadProcess(t *testing.T) {
	p := servingPair(100)
	open := func(incarnation, n uint64) bool {
		p.m[0].Submit(0, Request{Session: SessionID{2, incarnation, n}}, nil)
		return p.m[0].Flush(0, nil)[0].Answer.Refusal == Served
	}
	if !open(8, 1) {
		t.Fatal("no session for the living")
	}
	if open(7, 5) {
		t.Error("a session for the dead")
	}
	if !open(8, 2) {
		t.Error("the living process gets no session any more")
	}
}

// TestMoreWantedThanOneRequestHolds: while there is no sequencer, a busy node may gather more joins than one
// request may contain. It must split them, or all its requests would be refused.
func TestMoreWantedThanOneRequestHolds(t *testing.T) {
	const joins, want = 300, 4096
	p := servingPair(joins*want + 100)
	x := NewExchanger(2, 1)
	served, last := 0, ids.Revision(0)
	for i := range joins {
		x.Join(0, exchange.Join{Range: ids.RangeID(10 + i), Term: 1, Want: want, Proven: 1, Done: func(r exchange.Result) {
			if r.Err != nil {
				t.Fatalf("join %d: %v", i, r.Err)
			}
			if r.First <= last {
				t.Errorf("join %d got revision %d, an earlier one %d", i, r.First, last)
			}
			served, last = served+1, r.First+want-1
		}})
	}
	exchange := func(req Request) {
		p.m[0].Submit(0, req, nil)
		x.Receive(req.Session.N, req.Seq, p.m[0].Flush(0, nil)[0].Answer)
		for _, d := range x.Take(nil) {
			d.Done(d.Result)
		}
	}
	exchange(x.Open())
	for req, ok := x.Next(false); ok; req, ok = x.Next(false) {
		exchange(req)
	}
	if served != joins {
		t.Errorf("%d of %d joins were served", served, joins)
	}
}
