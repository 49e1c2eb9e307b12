package sequencer

// WantsRead reports whether responses are waiting for a proof of leadership.
//
// Deprecated: use WantsProof.
func (m *Machine) WantsRead() bool { return m.WantsProof() }

// BeginRead numbers a proof that begins after this call.
//
// Deprecated: use BeginProof.
func (m *Machine) BeginRead() uint64 {
	n, _ := m.BeginProof()
	return n
}

// ReadConfirmed releases the responses computed before proof n began. It ignores proofs that have not begun.
//
// Deprecated: use Proven.
func (m *Machine) ReadConfirmed(n uint64) {
	if n <= m.proofs.begun {
		m.Proven(n)
	}
}

// ReadFailed abandons the latest proof.
//
// Deprecated: use ProofFailed.
func (m *Machine) ReadFailed() { m.ProofFailed(m.proofs.begun) }
