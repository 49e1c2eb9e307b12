package sequencer

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// allocRig is a sequencer at revision 50 with an auth fence of 3, and one node, which leads range 7 in term 2.
type allocRig struct {
	*Machine
	x *Exchanger
}

func newAllocRig() allocRig {
	r := allocRig{NewMachine(Config{Node: 1, LeaseDuration: modelD, Quorum: true}, 0, State{}, Fresh{}), NewExchanger(1, 1)}
	r.Changed(true, 1)
	r.Applied(0, 1, nil, State{Epoch: 4, Ceiling: 50, Released: true}, Fresh{AuthRevision: 3})
	r.tick() // the lease
	r.tick() // a ceiling
	r.send(r.x.Open())
	r.exchange(exchange.Join{Range: 7, Term: 2})
	return r
}

func (r allocRig) tick() {
	for _, c := range r.Tick(0) {
		s := r.state
		s.Apply(c)
		r.Applied(0, 1, c.Lease, s, r.fresh)
	}
}

func (r allocRig) prove() []Reply {
	n, _ := r.BeginProof()
	r.Proven(n)
	return r.Flush(0, nil)
}

func (r allocRig) send(req Request) {
	r.Submit(0, req, nil)
	r.x.Receive(req.Session.N, req.Seq, r.prove()[0].Answer)
}

// exchange returns the results in the order of the joins.
func (r allocRig) exchange(joins ...exchange.Join) []exchange.Result {
	results := make([]exchange.Result, len(joins))
	for i, j := range joins {
		j.Auth, j.Proven, j.Done = exchange.Internal, r.x.Known(), func(got exchange.Result) { results[i] = got }
		r.x.Join(0, j)
	}
	req, _ := r.x.Next(false)
	r.send(req)
	for _, d := range r.x.Take(nil) {
		d.Done(d.Result)
	}
	return results
}

// Revisions depend on holders in the same way for ranges and for the placement group. A failed check skips none.
func TestHolders(t *testing.T) {
	for holder, want := range map[exchange.Holder]error{
		{Range: 7, Term: 2, Epoch: 5}: nil,
		{Range: 7, Term: 1, Epoch: 5}: exchange.ErrLapsed,
		{Range: 7, Term: 2, Epoch: 4}: exchange.ErrLapsed,
		{Range: 8, Term: 2, Epoch: 5}: exchange.ErrLapsed,
	} {
		r, holders, next := newAllocRig(), []exchange.Holder{holder}, ids.Revision(51)
		if want == nil {
			next += 3
		}
		got := r.exchange(exchange.Join{Holders: holders}, exchange.Join{Want: 3, Holders: holders}, exchange.Join{Want: 1})
		if got[0].Err != want || got[1].Err != want || got[2].First != next || got[2].Epoch != 5 || r.counter != next {
			t.Errorf("%+v: got %+v at counter %d, want error %v and then revision %d", holder, got, r.counter, want, next)
		}
		if _, err := r.Allocate(exchange.Condition{Wanted: 1, Holders: holders}, 3); err != want {
			t.Errorf("%+v: Allocate returns %v, want %v", holder, err, want)
		}
	}
}

func TestAllocate(t *testing.T) {
	r, many := newAllocRig(), exchange.Condition{Wanted: 5000}
	if _, err := r.Allocate(many, 2); !errors.As(err, new(*ids.AuthOldError)) {
		t.Errorf("below the auth fence: %v", err)
	}
	if _, err := r.Allocate(many, 3); err != exchange.ErrCeiling {
		t.Errorf("above the ceiling: %v", err)
	}
	r.tick()
	if current, err := r.Allocate(many, 3); current != 50 || err != nil {
		t.Errorf("after the ceiling has risen: revision %d, error %v", current, err)
	}
	if a := r.exchange(exchange.Join{WantsActivity: true})[0].Activity; a.Barrier != 5050 {
		t.Errorf("nodes count as quiet from revision %d, although any may apply 5050", a.Barrier)
	}
}

// Allocate overtakes an answer that waits for its proof. A handover must not reissue the allocated revision, and waits so
// that it does not skip those of the answer.
func TestAllocateBeforeRelease(t *testing.T) {
	for _, waits := range []bool{false, true} {
		r, one := newAllocRig(), exchange.Condition{Wanted: 1}
		r.x.Join(0, exchange.Join{Want: 10, Auth: exchange.Internal})
		req, _ := r.x.Next(false)
		r.Submit(0, req, nil)
		if _, err := r.Allocate(one, 3); err != nil || r.Drain() {
			t.Fatalf("error %v, or drained with an overtaken answer", err)
		}
		if _, err := r.Allocate(one, 3); err == nil {
			t.Error("allocated while draining")
		}
		if waits && (len(r.prove()) != 1 || !r.Drain()) {
			t.Error("not drained after the proof")
		}
		if c, _ := r.Release(); c.Release.Counter != 61 {
			t.Errorf("released at %d, want 61", c.Release.Counter)
		}
	}
}
