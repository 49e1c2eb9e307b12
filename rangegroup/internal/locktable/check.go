package locktable

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// CheckCost estimates the work of Check. A span lock, or a key with many holders, is compared with all other locks.
func (t *Table[R]) CheckCost(holders int) int {
	wide := holders + len(t.held.spans)
	return wide*(wide+len(t.held.points)) + len(t.waiters) + len(t.waiting.points) + len(t.waiting.spans)
}

// Check verifies that the table has exactly the locks of the holders, that no two of them conflict, and that waiters
// are in order and will be woken. granted is true if a granted waiter has yet to be evaluated.
func (t *Table[R]) Check(holders []*Party, granted bool) error {
	var waiters []*Party
	for _, w := range t.waiters {
		waiters = append(waiters, &w.Party)
	}
	if err := checkIndex(&t.held, holders); err != nil {
		return fmt.Errorf("held locks: %w", err)
	}
	if err := checkIndex(&t.waiting, waiters); err != nil {
		return fmt.Errorf("awaited locks: %w", err)
	}
	for _, h := range holders {
		var rival *Party
		if !t.held.find(h, func(o *Party) bool { rival = o; return false }) {
			return fmt.Errorf("attempts %v and %v hold conflicting locks", h.Attempt, rival.Attempt)
		}
	}
	if !slices.IsSortedFunc(waiters, func(a, b *Party) int { return a.Age.Compare(b.Age) }) {
		return errors.New("lock waiters are not ordered by age")
	}
	// A single waiter need not conflict with anything: the locks of a revocation may change after it was granted
	// ahead of that waiter. But some holder, or some granted request, must be left to wake it.
	if len(waiters) > 0 && len(holders) == 0 && !t.freed && !granted {
		return fmt.Errorf("lost wakeup: %d requests wait, but no lock is held or granted", len(waiters))
	}
	return nil
}

// checkIndex checks that an index has as many locks of each party as the party has, each under its own key.
func checkIndex(x *lockIndex, parties []*Party) error {
	missing := make(map[*Party]int, len(parties))
	for _, p := range parties {
		missing[p] = len(p.Locks)
	}
	for _, l := range x.spans {
		missing[l.of]--
	}
	for key, list := range x.points {
		if len(list) == 0 {
			return fmt.Errorf("empty entry for %s", ids.KeyString([]byte(key)))
		}
		for _, l := range list {
			if !l.Span.Single() || string(l.Span.Start) != key {
				return fmt.Errorf("the lock on %v is indexed under %s", l.Span, ids.KeyString([]byte(key)))
			}
			missing[l.of]--
		}
	}
	for p, n := range missing {
		switch {
		case n > 0:
			return fmt.Errorf("%d locks of attempt %v are missing from the index", n, p.Attempt)
		case n < 0:
			return fmt.Errorf("%d locks of attempt %v have leaked", -n, p.Attempt)
		}
	}
	return nil
}
