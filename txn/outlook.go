package txn

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup"
)

// Outlook says, for operators, what happens next to a transaction that holds locks in a range led by this
// node.
func (s *Service) Outlook(h *rangegroup.Held) string {
	left := (stuckAge - h.Age).Round(time.Second)
	const asked = "the anchor range is being queried, and aborts it unless it has committed"
	switch {
	case h.Ending:
		return "it is decided; the locks are released once the decision is applied here"
	case s.cfg.Breakers.Blocks(keySpan(h.Anchor)):
		return "the anchor range is not responding; the locks are held until it does, or is recovered (see `pontoon cluster status`)"
	case s.peers.unreachableFor(h.Attempt.Node) > 0:
		return "its coordinator is unreachable; " + asked
	case left > 0:
		return fmt.Sprintf("its coordinator is being queried; if it has abandoned the transaction, or in %v, %s", left, asked)
	}
	return asked
}
