package sequencer

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// phase is the state of a machine in its term as leader of the placement group.
//
//	idle ──wait is over──► proposed ──own lease applied──► serving ──Release──► released
//	  ▲                                                       │                    │
//	  └──────────────── the term ends (Changed) ──────────────┴── or Resume ───────┘
type phase uint8

const (
	phaseIdle phase = iota
	phaseProposed
	phaseServing
	phaseReleased
)

// foreign is the last sequencer lease that another node held. That node may serve until the lease's duration d has
// passed on this node's clock since at, when the lease was seen here.
type foreign struct {
	waits bool
	at    time.Duration
	d     time.Duration
}

// ceilingBlock is the smallest step by which the ceiling rises. A busy sequencer reserves about one second's worth of
// revisions.
var ceilingBlock = threshold.New("sequencer.ceilingBlock", 1000, 8)

// If the ceiling has to rise again within ceilingRush, the last step was too small for the load.
// ceilingBlockMax bounds the step, and so the numbers that a crash skips.
const (
	ceilingRush     = 200 * time.Millisecond
	ceilingBlockMax = 1 << 20
)

// ceilingAsk holds the last ceiling that was proposed, and the rate at which revisions are issued.
type ceilingAsk struct {
	asked    ids.Revision // the highest ceiling proposed in this epoch
	at       time.Duration
	issued   int64 // revisions given out since rateAt
	rateAt   time.Duration
	rate     int64        // revisions a second, in the last window
	block    int64        // the step of the last proposal
	demanded ids.Revision // the highest revision that Allocate could not give out
}

// proofs numbers the proofs of leadership, for Config.Quorum. Answers computed now need the next proof that
// begins. A number is never used twice. Otherwise the late success of an abandoned proof would release
// answers that were computed after it had begun.
type proofs struct {
	begun, confirmed uint64
	pending          bool // the last one is under way
}

func (p *proofs) next() uint64 { return p.begun + 1 }

// Applied handles an applied entry of the placement log. It gets the entry's Raft term, the sequencer lease in it (or
// nil), and the state after it.
func (m *Machine) Applied(now time.Duration, term uint64, l *Lease, s State, f Fresh) {
	m.state, m.fresh = s, f
	if m.leading && term == m.term {
		m.complete = true
	}
	if l != nil && l.Holder != m.cfg.Node {
		m.noteForeign(now, State{Epoch: l.Epoch, Holder: l.Holder, Duration: l.Duration})
	}
	if s.Released {
		m.foreign.waits = false
	}
	if l != nil && l.Holder == m.cfg.Node {
		m.ownLease(now, term, l)
	}
	m.run(now)
}

func (m *Machine) noteForeign(now time.Duration, s State) {
	if s.Epoch == 0 || s.Holder == m.cfg.Node || s.Released {
		return
	}
	m.foreign = foreign{waits: true, at: now, d: s.Duration}
}

// ownLease handles a committed sequencer lease of this node. It counts only if the node proposed it in its current term
// as leader. It runs from the moment before it was proposed.
func (m *Machine) ownLease(now time.Duration, term uint64, l *Lease) {
	if m.phase != phaseProposed && m.phase != phaseServing || l.Epoch != m.epoch || term != m.term ||
		m.state.Epoch != m.epoch || m.state.Holder != m.cfg.Node || m.state.Released {
		return
	}
	from := l.ProposedAt
	if m.phase == phaseServing {
		m.leaseFrom = max(m.leaseFrom, from)
		return
	}
	// Everything that older sequencers replicated precedes this entry, so none of them issued a revision above this
	// ceiling.
	m.phase, m.leaseFrom = phaseServing, from
	m.counter = m.state.Ceiling
	m.table, m.activity = newTable(), newActivity(m.counter)
	m.fence.begin(m.fresh.AuthRevision)
	m.ceiling = ceilingAsk{rateAt: now}
	m.proofs.confirmed, m.proofs.pending = m.proofs.begun, false
}

// leaseHolds reports whether no other sequencer can have served before now. Both clocks may be off by 5 %, so the
// holder uses nine tenths of Config.LeaseDuration.
func (m *Machine) leaseHolds(now time.Duration) bool {
	if m.phase != phaseServing {
		return false
	}
	return m.cfg.Quorum || now < m.leaseFrom+m.usable()
}

func (m *Machine) usable() time.Duration {
	return m.cfg.LeaseDuration * 9 / 10
}

// LeaseLeft returns how long the sequencer's lease still holds, or 0 if this node is not the sequencer.
func (m *Machine) LeaseLeft(now time.Duration) time.Duration {
	if m.phase != phaseServing {
		return 0
	}
	return max(0, m.leaseFrom+m.usable()-now)
}

// Tick returns the commands to propose now. now must be taken before they are proposed.
func (m *Machine) Tick(now time.Duration) []Command {
	if !m.leading || !m.complete {
		return nil
	}
	var out []Command
	switch m.phase {
	case phaseIdle:
		if m.foreign.waits && now < m.foreign.at+m.foreign.d {
			return nil
		}
		m.phase, m.epoch, m.counter = phaseProposed, m.state.Epoch+1, m.state.Ceiling
		out = append(out, m.proposeLease(now))
	case phaseProposed:
		// The first proposal may have been dropped, or may still be under way. A second lease for the same
		// epoch does no harm.
		if now >= m.leaseAsked+m.cfg.LeaseDuration/3 {
			out = append(out, m.proposeLease(now))
		}
	case phaseServing:
		if now >= m.leaseAsked+m.cfg.LeaseDuration/3 && !m.cfg.Quorum {
			out = append(out, m.proposeLease(now))
		}
		if c, ok := m.raise(now); ok {
			out = append(out, c)
		}
	}
	return out
}

func (m *Machine) proposeLease(now time.Duration) Command {
	m.leaseAsked = now
	m.stats.Leases++
	d := m.cfg.LeaseDuration
	if m.cfg.Quorum {
		d = 0
	}
	return Command{Lease: &Lease{Epoch: m.epoch, Holder: m.cfg.Node, Duration: d, ProposedAt: now}}
}

// raise asks for a higher ceiling if less than half a block is left above the revisions given out. A ceiling
// that was already asked for counts.
func (m *Machine) raise(now time.Duration) (Command, bool) {
	c := &m.ceiling
	if d := now - c.rateAt; d >= time.Second {
		c.rate = c.issued * int64(time.Second) / int64(d)
		c.issued, c.rateAt = 0, now
	}
	need := m.needed()
	if m.state.Ceiling-need >= m.low() {
		return Command{}, false
	}
	if c.asked > m.state.Ceiling && c.asked >= need && now < c.at+m.cfg.LeaseDuration/3 {
		return Command{}, false // a sufficient ceiling is already proposed
	}
	block := max(int64(ceilingBlock.Get()), c.rate)
	if c.block > 0 && now < c.at+ceilingRush {
		// A burst exceeds the last rate. So the step is doubled until proposals are rare again.
		block = min(max(block, 2*c.block), ceilingBlockMax)
	}
	c.asked, c.at, c.block = need+ids.Revision(block), now, block
	m.stats.Ceilings++
	return Command{Ceiling: &Ceiling{Epoch: m.epoch, Ceiling: c.asked}}, true
}

// low is the number of unused revisions below the ceiling at which it is raised: half of the last step.
func (m *Machine) low() ids.Revision {
	return ids.Revision(max(int64(ceilingBlock.Get()), m.ceiling.block)) / 2
}

func (m *Machine) needed() ids.Revision {
	n := max(m.counter, m.ceiling.demanded)
	for i := range m.queue {
		n += ids.Revision(m.queue[i].req.Wanted)
	}
	return n
}

// Hungry reports whether Tick would raise the ceiling. The driver then calls Tick soon.
func (m *Machine) Hungry() bool {
	return m.phase == phaseServing && (len(m.queue) > 0 || m.state.Ceiling-m.counter < m.low() && m.ceiling.asked <= m.state.Ceiling)
}

// Release ends the epoch permanently. It returns the command that passes the counter to the next sequencer. The next
// epoch begins in another term, or after Resume. ok is false if no epoch is served. Answers that Flush has not returned
// yet become rejections, and the next sequencer reissues their revisions, unless a later answer was sent.
func (m *Machine) Release() (c Command, ok bool) {
	if m.phase != phaseServing {
		return Command{}, false
	}
	// Take back the revisions of unsent answers. Proven answers are sent in the order in which they were computed, so
	// only unproven ones (up to exposed) can have overtaken them.
	for i := range m.computed {
		if a := &m.computed[i].Answer; a.Refusal == Served {
			m.counter = max(a.Current, m.exposed)
			break
		}
	}
	m.stop(phaseReleased)
	return Command{Release: &Release{Epoch: m.epoch, Counter: m.counter}}, true
}

// Resume lets a machine that has released its epoch take the next one. It is called if the machine still
// leads, because the transfer to another node has failed. The old epoch is never served again.
func (m *Machine) Resume() {
	if m.phase == phaseReleased {
		m.phase = phaseIdle
	}
}

// WantsProof reports whether answers wait for a proof of leadership and none is under way. It is always false
// without Config.Quorum.
func (m *Machine) WantsProof() bool {
	return m.cfg.Quorum && m.phase == phaseServing && !m.proofs.pending && len(m.computed) > 0
}

// ProofsAhead returns the number of proofs in flight if an answer is waiting that none of them covers, and 0
// otherwise. On a slow network the driver then begins another proof, although WantsProof is false.
func (m *Machine) ProofsAhead() int {
	if n := len(m.computed); !m.proofs.pending || n == 0 || m.computed[n-1].proof <= m.proofs.begun {
		return 0
	}
	return int(m.proofs.begun - m.proofs.confirmed)
}

// BeginProof numbers a proof that begins after this call. The driver asks a majority of the placement group
// whether this replica still leads in the returned term. It then calls Proven or ProofFailed. The proof
// covers all answers that were computed before this call.
func (m *Machine) BeginProof() (n, term uint64) {
	m.proofs.begun++
	m.proofs.pending = true
	return m.proofs.begun, m.term
}

// Proven releases the answers that were computed before proof n began.
func (m *Machine) Proven(n uint64) {
	m.proofs.confirmed = max(m.proofs.confirmed, n)
	m.ProofFailed(n)
}

// ProofFailed handles the failure of proof n. The next one may begin.
func (m *Machine) ProofFailed(n uint64) { m.proofs.pending = m.proofs.pending && n != m.proofs.begun }
