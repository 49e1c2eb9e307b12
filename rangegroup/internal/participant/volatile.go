package participant

import (
	"slices"

	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
)

// Volatile locks exist only in the leader's memory, so taking and releasing them needs no log entry. Like other locks,
// they keep the range's bounds from changing, and never expire without the anchor's decision. But a new leader does not
// have them, and the attempt must then abort:
//
//   - In the anchor's range, Commit and Finish find no token.
//   - In a range that is only read, the sequencer finds that the leader has a successor. See exchange.Holder.

// makeVolatile keeps the locks of a Prepare out of the log.
func (s *Step) makeVolatile(anchor []byte) {
	// Readers need not wait for it, because its writes here get their revision in the pipeline, as a put does.
	s.prepares.volatile, s.prepares.spans = true, nil
	s.Entry = false
	s.NamesHolder = !slices.ContainsFunc(s.prepares.Locks, func(l locktable.Lock) bool { return l.Span.Contains(anchor) })
}

// logged reports whether a transaction, which may be nil, has a lock record.
func (h *preparedTxn) logged() bool { return h != nil && !h.volatile }

// Lapse makes a Commit or Finish with Holders abort its attempt when it is evaluated again.
func (s *Step) Lapse() {
	if len(s.Holders) > 0 {
		s.request.aborted = true
	}
}
