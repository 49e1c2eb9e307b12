package sequencer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Allocate gives out the revisions after current for a transaction that the placement group itself decides. It does not
// prove that this machine is the only sequencer. The caller does that by committing an entry in the same term.
//
// After exchange.ErrCeiling, the next Tick raises the ceiling.
func (m *Machine) Allocate(c exchange.Condition, auth uint64) (current ids.Revision, _ error) {
	switch current = m.counter; {
	case m.phase != phaseServing, m.draining:
		return 0, exchange.ErrNoSequencer
	case auth < m.fence.version:
		return 0, &ids.AuthOldError{Version: m.fence.version}
	case m.lapsed(c.Holders):
		return 0, exchange.ErrLapsed
	case current+ids.Revision(c.Wanted) > m.state.Ceiling:
		m.ceiling.demanded = max(m.ceiling.demanded, current+ids.Revision(c.Wanted))
		return 0, exchange.ErrCeiling
	}
	m.issue(&Request{Wanted: c.Wanted})
	m.exposed, m.allocated = m.counter, m.counter
	return current, nil
}

// Drain makes Allocate fail for the rest of the epoch. It reports whether all answers that Allocate has overtaken were
// sent. Release could not take their revisions back, and would skip them.
func (m *Machine) Drain() (drained bool) {
	m.draining = m.phase == phaseServing
	return !slices.ContainsFunc(m.computed, func(c computed) bool { return c.Answer.Refusal == Served && c.Answer.Current < m.allocated })
}
