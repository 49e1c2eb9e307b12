package sequencer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// This file is the part of the model in which nodes prove the sequencer's responses themselves.
//
// Splits and lease timers appear as what they rest on: once a leader counts as registered, no older leader of
// its range is confirmed for a later request. A cross-range transaction appears as a Prepare, whose bound must
// cover the leader's claims, and a later write in any range, whose revision must exceed that bound.

// unprovenRules switch off the rules for unproven responses. Each comment has the rule.
type unprovenRules struct {
	oldVouch          bool // a vouch is read after the request began
	sequencerAssumed  bool // the sequencer reads its own promise, of which its Machine may not know yet
	readsUnproven     bool // a read waits for its proof
	writesUnproven    bool // a write is appended after its proof
	registersUnproven bool // a leader counts as registered only after a proof
	provenBound       bool // a Prepare's bound includes unproven responses
	noLowCheck        bool // an unproven revision is checked against its bound before it is used
}

// modelProver hands its proofs to the scheduler, which polls the voters.
type modelProver struct {
	w      *world
	proofs []*vouch.Proof
	last   *vouch.Proof
}

// Worthwhile mixes both kinds of exchanges within a session.
func (p *modelProver) Worthwhile(*vouch.Authority, bool) bool { return p.w.rng.IntN(8) > 0 }

func (p *modelProver) Enlist(a *vouch.Authority) *vouch.Proof {
	if p.w.lane.oldVouch && a.Equal(p.last.Authority()) && p.last.State() == vouch.Proven {
		return p.last
	}
	p.last = vouch.NewProof(a)
	p.proofs = append(p.proofs, p.last)
	return p.last
}

// poll lets each pending proof of node n reach one voter, with some luck.
func (w *world) poll(n int) {
	if !w.lane.askers || !w.up(n) {
		return
	}
	p := w.nodes[n].prover
	for _, proof := range p.proofs {
		v := proof.Authority().Others[w.rng.IntN(2)]
		switch at := int(v.Node - 1); {
		case w.rng.IntN(50) == 0:
			proof.Fail()
		case at == n || w.talk(n, at):
			proof.Promised(v.Replica, w.groups[0].reps[at].term)
		}
	}
	p.proofs = slices.DeleteFunc(p.proofs, func(p *vouch.Proof) bool { return p.State() != vouch.Pending })
	w.deliver(n)
}

// vouched returns the authority of node n's sequencer, if its replica vouches for it.
func (w *world) vouched(n int) *vouch.Authority {
	a := &vouch.Authority{Term: w.nodes[n].m.term}
	if w.groups[0].reps[n].term != a.Term && !w.lane.sequencerAssumed {
		return nil
	}
	for o := range 3 {
		if o != n {
			a.Others = append(a.Others, vouch.Voter{Replica: ids.ReplicaID(o + 1), Node: ids.NodeID(o + 1)})
		}
	}
	return a
}

// tell informs a Machine of a term that its replica has already promised.
func (w *world) tell(n int) {
	if nd := w.nodes[n]; nd.untold {
		nd.untold = false
		nd.m.Changed(false, w.groups[0].reps[n].term)
	}
}

// prepare locks keys for a transaction. The next write is its Commit.
func (w *world) prepare(r *replica) {
	l := r.l
	if l == nil || !l.registered || !w.up(r.node) {
		return
	}
	if w.bound = w.nodes[r.node].x.Current(); w.lane.provenBound {
		w.bound = l.provenCurrent
	}
	if w.bound < l.claimed {
		w.fail("g%d: a Prepare's bound %d is below the claim %d", r.group, w.bound, l.claimed)
	}
}

// offerProof completes a join that is about to be made. Half of the reads are proven by their reader's node.
func (w *world) offerProof(r *replica, o *op, j *exchange.Join) {
	l, write := r.l, j.Want > 0
	j.Proof, o.registered = exchange.ParallelProof, w.groups[r.group].registered
	if write {
		o.bound, w.bound = w.bound, 0
	} else if reader := w.nodes[w.rng.IntN(3)]; reader.x.Authority() != nil && l.registered && w.rng.IntN(2) == 0 {
		j.Proof, o.reader, o.offered = exchange.NoProof, reader.prover, reader.prover.Enlist(reader.x.Authority())
	}
	j.Done = func(res exchange.Result) {
		if res.Err != nil {
			w.joined(r, l, got{o, write, res})
			return
		}
		w.tr("g%d n%d: op%d gets current %d first %d, proof state %d", r.group, r.node, o.id, res.Current, res.First, res.Proof.State())
		if write {
			w.give(res.First)
		}
		l.inbox = append(l.inbox, got{o, write, res})
	}
}

// workUnproven is work under the rules for unproven responses.
func (w *world) workUnproven(r *replica) bool {
	l := r.l
	g, proof := l.inbox[0], l.inbox[0].res.Proof
	if g.write && g.res.First <= g.op.bound {
		if proof.State() == vouch.Proven || w.lane.noLowCheck {
			w.fail("op%d commits at %d, not above its bound %d", g.op.id, g.res.First, g.op.bound)
			return false
		}
		proof.Fail()
	}
	usable := proof.State() == vouch.Proven || g.write && w.lane.writesUnproven ||
		!g.write && (l.registered || w.lane.registersUnproven)
	if !usable && proof.State() == vouch.Pending {
		return false
	}
	if l.inbox = l.inbox[1:]; !usable || !r.lead || r.term != l.term || l.fenced {
		return true
	}
	group := w.groups[r.group]
	l.registered, group.registered = true, max(group.registered, l.term)
	if proof.State() == vouch.Proven {
		l.provenCurrent = g.res.Current
	} else {
		w.count.unproven++
	}
	if g.write {
		if w.confirmed(l, g) {
			w.tr("g%d n%d appends revision %d at index %d", r.group, r.node, g.res.First, len(r.log)+1)
			w.append(r, put{g.res.First, g.op})
		}
		return true
	}
	l.claimed = max(l.claimed, g.res.Current)
	w.served(group, nil, g.res.Current, len(r.log), "a watcher's claim")
	if a := proof.Authority(); g.op.reader != nil && proof.State() != vouch.Proven {
		if g.res.Proof = g.op.offered; !a.Equal(g.op.offered.Authority()) {
			g.res.Proof = g.op.reader.Enlist(a)
		}
	}
	l.unproven = append(l.unproven, unprovenClaim{g, len(r.log)})
	w.releaseClaims(l)
	return true
}

// unprovenClaim is a claim whose index is fixed, and whose reader waits for the proof.
type unprovenClaim struct {
	got
	index int
}

func (w *world) releaseClaims(l *lead) {
	l.unproven = slices.DeleteFunc(l.unproven, func(c unprovenClaim) bool {
		state := c.res.Proof.State()
		if w.lane.readsUnproven {
			l.claims = append(l.claims, claim{c.op, c.res.Current, c.index, l.term})
			return true
		}
		if state == vouch.Proven && w.confirmed(l, c.got) {
			l.claims = append(l.claims, claim{c.op, c.res.Current, c.index, l.term})
		}
		return state != vouch.Pending
	})
}

// confirmed checks a request that counts as proven, and reports whether it is served.
func (w *world) confirmed(l *lead, g got) bool {
	if l.term < g.op.registered {
		w.fail("op%d is confirmed in term %d, although the leader of term %d may have split the range or expired leases before",
			g.op.id, l.term, g.op.registered)
	}
	return w.permitted(g)
}

// stepUnproven is the scheduler's part for this file.
func (w *world) stepUnproven() {
	n, g := w.rng.IntN(3), w.groups[1+w.rng.IntN(2)]
	switch r := g.reps[w.leader(g)]; w.rng.IntN(24) {
	case 0:
		if !w.stalled(n) {
			w.tell(n)
		}
	case 1, 2:
		w.prepare(r)
	case 3, 4, 5, 6, 7, 8:
		w.poll(n)
		if r.l != nil {
			w.work(r)
			w.releaseClaims(r.l)
		}
	}
}

// depose plays the start that random schedules rarely reach. The sequencer on node 0 has a successor that has
// acknowledged writes, and its Machine does not know. Either its replica has heard nothing, or it has voted
// and node 2 has heard nothing. That lasts for the first steps of the schedule.
func (w *world) depose() {
	w.elect(w.groups[0], 0, 1)
	w.elect(w.groups[1], 0, 2)
	w.elect(w.groups[2], 1, 2)
	for range 2 {
		w.settle(0, 1, 2)
		w.ask(w.groups[1].reps[0], true, nil)
	}
	w.settle(0, 1, 2)
	voter := 2 * w.rng.IntN(2)
	w.unaware, w.unawareUntil = 2-voter, w.event+400
	w.elect(w.groups[0], 1, voter)
	for range 4 {
		w.replicate(w.groups[0], 1, voter)
		w.replicate(w.groups[2], 1, 2)
		w.settle(1)
		w.ask(w.groups[2].reps[1], true, nil)
	}
	for range 2 {
		w.replicate(w.groups[2], 1, 2)
		w.prove(w.groups[2], w.groups[2].reps[1])
	}
}

// muted reports whether depose keeps the placement group's messages from one of two nodes.
func (w *world) muted(g *group, a, b int) bool {
	return g.id == 0 && w.event < w.unawareUntil && (a == w.unaware || b == w.unaware)
}

// stalled reports whether depose keeps node n's Machine from learning anything.
func (w *world) stalled(n int) bool { return n == 0 && w.event < w.unawareUntil }
