package participant

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
)

// Volatile locks exist only in the leader's memory, so taking and releasing them needs no log entry. Like other locks,
// they keep the range's bounds from changing, and never expire without the anchor's decision. But a new leader does not
// have them, and the attempt must then abort:
//
//   - In the anchor's range, Commit and Finish find no token.
//   - In a range that is only read, the sequencer finds that the leader has a successor. See exchange.Holder.

// quorumTrust is how long after a commit a leader assumes that it still has a quorum. A coordinator waits as long before it
// suspects a range.
const quorumTrust = 500 * time.Millisecond

// NoteQuorum reports that an entry of this leader has been committed.
func (p *Participant) NoteQuorum() { p.quorumAt = p.Clock.Now() }

// makeVolatile keeps the locks of a Prepare out of the log.
func (p *Participant) makeVolatile(s *Step, anchor []byte) {
	// Readers need not wait for it, because its writes here get their revision in the pipeline, as a put does.
	s.prepares.volatile, s.prepares.spans = true, nil
	decides := slices.ContainsFunc(s.prepares.Locks, func(l locktable.Lock) bool { return l.Span.Contains(anchor) })
	// A Commit at an anchor without quorum would leave the other ranges' keys locked. An idle leader may not have noticed
	// the loss, so it commits an empty entry first.
	s.Entry, s.NamesHolder = decides && p.Clock.Now().Sub(p.quorumAt) > quorumTrust, !decides
}

// logged reports whether a transaction, which may be nil, has a lock record.
func (h *preparedTxn) logged() bool { return h != nil && !h.volatile }

// Lapse makes a Commit or Finish with Holders abort its attempt when it is evaluated again.
func (s *Step) Lapse() {
	if len(s.Holders) > 0 {
		s.request.aborted = true
	}
}
