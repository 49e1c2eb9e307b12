package sequencer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
)

// This file lets the requesting node, instead of the sequencer, prove that the sequencer was not deposed. That saves a
// round trip. See package vouch.

// Prover collects proofs for an Exchanger. *vouch.Prover implements it and documents the methods.
type Prover interface {
	Worthwhile(a *vouch.Authority, probe bool) bool
	Enlist(a *vouch.Authority) *vouch.Proof
}

// UseProver makes requests offer to prove their responses. The driver then has to call Take again whenever a
// proof that LastProof returned has ended.
func (x *Exchanger) UseProver(p Prover) { x.prover = p }

// Authority returns the sequencer's term and the placement voters that the next unproven response is expected to name,
// or nil.
func (x *Exchanger) Authority() *vouch.Authority { return x.authority }

// LastProof returns the proof of the response that Receive got last.
func (x *Exchanger) LastProof() *vouch.Proof { return x.lastProof }

// ProveNext makes the next exchange prove the sequencer's leadership even if none of its requests needs that. Otherwise
// a node that only serves claims to others would not notice that its sequencer is deposed.
func (x *Exchanger) ProveNext() { x.proveNext = true }

// offer decides whether this node or the sequencer proves the sequencer's leadership for an exchange. If this node
// does, the proof runs while the exchange is in flight. All range leaders' requests have been added, so every vouch is
// read after they began.
func (x *Exchanger) offer(e *roundTrip, req *Request, keepAlive bool) {
	if x.prover == nil || !x.prover.Worthwhile(x.authority, keepAlive) {
		return
	}
	e.offered, req.OffersProof = true, true
	e.needsProof = keepAlive || x.proveNext || slices.ContainsFunc(e.joins, func(j exchange.Join) bool { return j.Proof != exchange.NoProof })
	x.proveNext = false
	if e.needsProof && x.authority != nil {
		e.proof = x.prover.Enlist(x.authority)
	}
}

// attachProof sets the proof of an exchange whose response has arrived.
func (x *Exchanger) attachProof(e *roundTrip) {
	a := e.answer.Unproven
	if e.offered && !a.Equal(x.authority) {
		x.authority = a
	}
	switch {
	case a == nil:
		e.proof = nil
	case !e.offered: // protocol violation: unproven although this node did not offer a proof
		e.proof = vouch.NewProof(a)
		e.proof.Fail()
	case !e.needsProof:
		e.proof = vouch.Skip(a)
	case !a.Equal(e.proof.Authority()):
		e.proof = x.prover.Enlist(a) // vouches count only for the term and the voters of the response
	}
	x.lastProof = e.proof
}

// emit queues a result for Take.
func (x *Exchanger) emit(j *exchange.Join, r exchange.Result) {
	if j.Proof == exchange.AwaitProof && (r.Proof != nil || len(x.unproven) > 0) {
		x.unproven = append(x.unproven, Delivery{j.Done, r})
		return
	}
	x.out = append(x.out, Delivery{j.Done, r})
}

// releaseProven moves the results whose proofs have ended to the output, in order.
func (x *Exchanger) releaseProven() {
	n := 0
	for ; n < len(x.unproven) && x.unproven[n].Result.Proof.State() != vouch.Pending; n++ {
		d := x.unproven[n]
		if r := d.Result; r.Proof.State() != vouch.Proven {
			d.Result = exchange.Result{Err: exchange.ErrSessionLost, Session: r.Session, Current: r.Current, Floor: r.Floor}
		}
		d.Result.Proof = nil
		x.out = append(x.out, d)
	}
	x.unproven = slices.Delete(x.unproven, 0, n)
}
