package sequencer

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// wantedMax bounds the revisions of one request. It is far more than a node's pipelines can hold.
const wantedMax = 1 << 20

// queueMax limits the requests that wait for a higher ceiling: the most that 4,096 nodes can have in flight.
const queueMax = 4096 * pace.InFlightMax

// Config configures a Machine.
type Config struct {
	Node ids.NodeID
	// LeaseDuration is the duration of the sequencer's leader lease.
	LeaseDuration time.Duration
	// Quorum replaces the clock-based lease with a check by a majority. Answers then wait for a proof of leadership
	// that began after they were computed, or are sent unproven if the requester offers to prove them.
	Quorum bool
}

// Machine is the server half of the protocol, one per replica of the placement group. Its driver
//
//  1. calls Changed when the replica's role or term changes, before any event of the new term,
//  2. calls Applied after each entry of the placement log was applied,
//  3. on the leader, calls Tick at least ten times per LeaseDuration and whenever Hungry returns true, and proposes
//     the commands that Tick returns,
//  4. calls Submit for each request, then Flush with a time taken after Submit returned, and sends the
//     replies.
//
// All times are from one clock, which continues while the machine is suspended. A Machine is not safe for
// concurrent use.
type Machine struct {
	cfg Config

	// These are the last values from Raft.
	leading  bool
	term     uint64
	complete bool // an entry of this leader's term is applied, so state is up to date

	state   State
	fresh   Fresh
	foreign foreign

	// These belong to the epoch that this machine serves or wants to serve. phase says whether they are
	// valid.
	phase      phase
	epoch      uint64
	counter    ids.Revision // the greatest revision given out; never above state.Ceiling
	exposed    ids.Revision // the counter after the last unproven response or Allocate
	allocated  ids.Revision // the counter after the last Allocate
	draining   bool         // see Drain
	leaseFrom  time.Duration
	leaseAsked time.Duration // when a lease was last proposed
	ceiling    ceilingAsk
	table      table
	activity   activity
	fence      fence

	queue    []queued   // requests that wait for the ceiling, in order of arrival
	computed []computed // answers that Flush has not released yet
	proofs   proofs

	stats Stats
}

// Stats counts the work of a machine since it was made.
type Stats struct {
	Exchanges, Revisions, Refused, Ceilings, Leases, Standings uint64
}

type queued struct {
	req Request
	tag any
}

type computed struct {
	Reply
	epoch uint64
	proof uint64 // with Config.Quorum: number of the leadership proof that it waits for
}

// Reply is a finished answer. Tag is the value that Submit got with the request.
type Reply struct {
	Tag    any
	Answer Answer
}

// NewMachine returns the machine of a replica, with the state on its disk. If another node holds the sequencer's lease,
// it is assumed to have just been renewed.
func NewMachine(cfg Config, now time.Duration, s State, f Fresh) *Machine {
	m := &Machine{cfg: cfg, state: s, fresh: f}
	m.noteForeign(now, s)
	return m
}

// Restored replaces the state with that of a snapshot.
func (m *Machine) Restored(now time.Duration, s State, f Fresh) {
	m.state, m.fresh = s, f
	m.noteForeign(now, s)
}

// Changed tells the machine whether its replica leads, and in which term. If either has changed, the epoch
// that it served is over.
func (m *Machine) Changed(leading bool, term uint64) {
	if leading == m.leading && term == m.term {
		return
	}
	if m.leading {
		m.stop(phaseIdle)
	}
	m.leading, m.term, m.complete = leading, term, false
}

// stop ends serving at once. Queued requests and unsent answers become rejections.
func (m *Machine) stop(next phase) {
	m.phase, m.draining = next, false
	m.ceiling = ceilingAsk{}
	for i := range m.computed {
		m.computed[i].Answer = Answer{Refusal: NotSequencer}
	}
	for _, q := range m.queue {
		m.refuse(q.tag, NotSequencer)
	}
	m.queue = m.queue[:0]
	m.table = table{}
}

// Submit accepts a request. Flush returns the reply: at once, after the ceiling was raised, or after a proof
// of leadership.
func (m *Machine) Submit(now time.Duration, req Request, tag any) {
	switch {
	case m.phase != phaseServing:
		m.refuse(tag, NotSequencer)
		return
	case req.Wanted < 0 || req.Wanted > wantedMax || len(m.queue) >= queueMax:
		m.refuse(tag, BadSession)
		return
	}
	m.queue = append(m.queue, queued{req, tag})
	m.run(now)
}

// run computes the answers that the ceiling allows, in order of arrival.
func (m *Machine) run(now time.Duration) {
	n := 0
	for n < len(m.queue) && m.phase == phaseServing {
		q := &m.queue[n]
		if m.counter+ids.Revision(q.req.Wanted) > m.state.Ceiling {
			break
		}
		m.compute(now, q)
		n++
	}
	if n == len(m.queue) {
		clear(m.queue)
		m.queue = m.queue[:0]
	} else if n > 0 {
		m.queue = append(m.queue[:0], m.queue[n:]...)
	}
}

// compute computes one answer atomically. It records the request's registrations, then reads the superseded ones
// together with the current revision, and then allocates the new revisions.
func (m *Machine) compute(now time.Duration, q *queued) {
	s, ok := m.table.admit(&q.req, m.epoch)
	if !ok {
		m.refuse(q.tag, BadSession)
		return
	}
	for _, r := range q.req.Registrations {
		m.table.register(s, r)
		m.activity.registered(m.counter)
	}
	m.fence.raise(now, m.fresh.AuthRevision, &m.table)
	a := Answer{
		AuthFence: m.fence.version,
		AuthOld:   q.req.Seq > 0 && q.req.AuthLeast < m.fence.version,
		Epoch:     m.epoch,
		Current:   m.counter,
		Standings: s.standings(&q.req),
		Fresh:     m.fresh,
	}
	if q.req.Seq == 0 {
		a.Term = m.term
	}
	if q.req.WantsActivity {
		a.Activity = m.activity.read(m.counter)
	}
	// AuthPromise applies only to later exchanges, so it is recorded after this one was checked against the fence.
	s.promised = max(s.promised, q.req.AuthPromise)
	m.stats.Exchanges++
	for _, c := range q.req.Conditions {
		lapsed := m.lapsed(c.Holders)
		if a.Lapsed = append(a.Lapsed, lapsed); lapsed {
			q.req.Wanted = max(0, q.req.Wanted-c.Wanted)
		}
	}
	if !a.AuthOld {
		m.issue(&q.req)
	}
	m.stats.Standings += uint64(len(a.Standings))
	proof := m.proofs.next()
	if m.leavesProofTo(&q.req) {
		a.Unproven, proof, m.exposed = q.req.Vouched, 0, m.counter
	}
	m.computed = append(m.computed, computed{Reply{q.tag, a}, m.epoch, proof})
}

// issue gives out the revisions that a request wants.
func (m *Machine) issue(req *Request) {
	m.counter += ids.Revision(req.Wanted)
	m.activity.allocated(req, m.counter)
	m.ceiling.issued += req.Wanted
	m.stats.Revisions += uint64(req.Wanted)
}

// lapsed reports whether one of the holders of volatile locks may have a successor.
func (m *Machine) lapsed(holders []exchange.Holder) bool {
	return slices.ContainsFunc(holders, func(h exchange.Holder) bool {
		e := m.table.ranges[h.Range]
		return h.Epoch != m.epoch || e == nil || e.term != h.Term
	})
}

// leavesProofTo reports whether a request gets an unproven response. An opening request never does, so a node
// learns only of proven epochs.
func (m *Machine) leavesProofTo(r *Request) bool {
	return m.cfg.Quorum && r.OffersProof && r.Seq > 0 && r.Vouched != nil && r.Vouched.Term == m.term
}

func (m *Machine) refuse(tag any, why Refusal) {
	m.stats.Refused++
	m.computed = append(m.computed, computed{Reply: Reply{tag, Answer{Refusal: why}}})
}

// Flush appends to out the replies that may be sent. now must be a time taken after they were computed. If the lease
// still holds then, no other sequencer can have served when they were computed. Otherwise Flush returns refusals
// instead.
func (m *Machine) Flush(now time.Duration, out []Reply) []Reply {
	holds := m.leaseHolds(now)
	n := 0
	for i := range m.computed {
		c := &m.computed[i]
		if c.Answer.Refusal == Served && m.cfg.Quorum && m.proofs.confirmed < c.proof {
			m.computed[n] = *c
			n++
			continue
		}
		if c.Answer.Refusal == Served && !holds {
			c.Answer = Answer{Refusal: NotSequencer}
		}
		out = append(out, c.Reply)
	}
	clear(m.computed[n:])
	m.computed = m.computed[:n]
	return out
}

// Serving returns the epoch that this machine serves, and the counter. ok is false if it serves none, as far
// as it knows. Only an answer that passed Flush proves that it does.
func (m *Machine) Serving() (epoch uint64, counter ids.Revision, ok bool) {
	return m.epoch, m.counter, m.phase == phaseServing
}

// Stats returns the counts so far, with the number of sessions and of registered ranges.
func (m *Machine) Stats() (s Stats, sessions, registered int) {
	return m.stats, len(m.table.sessions), len(m.table.ranges)
}
