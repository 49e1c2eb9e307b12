package pipeline

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// checkPipeline checks the overlay and the lock table between two calls of the owner. Large ones are sampled.
func checkPipeline(pl *Pipeline) (err error) {
	size := len(pl.overlay.keys)
	for _, s := range pl.batches {
		size += len(s.items)
	}
	if invariants.Sample(size) {
		err = checkOverlay(&pl.overlay, pl.batches)
	}
	if t := pl.txns; err == nil && t != nil && invariants.Sample(lockCheckCost(t)) {
		err = checkLocks(t, pl.queue)
	}
	if err != nil {
		return fmt.Errorf("range %d: %w", pl.id, err)
	}
	return nil
}

// checkOverlay checks that the overlay holds the last write of each key in the batches, and nothing else.
func checkOverlay(o *overlay, batches []*batch) error {
	seen, size := map[*overlaid]bool{}, 0
	for _, s := range slices.Backward(batches) {
		for i := len(s.items) - 1; i >= 0; i-- {
			it := &s.items[i]
			for j := len(it.result.Writes) - 1; j >= 0; j-- {
				w := &it.result.Writes[j]
				e := o.keys[string(w.Key)]
				switch {
				case s.appended && (eval.IsPending(w.Version.Mod) || eval.IsPending(w.Version.Create)):
					return fmt.Errorf("the appended write of %s has a provisional revision", ids.KeyString(w.Key))
				case e == nil:
					return fmt.Errorf("the overlay lacks the unapplied write of %s", ids.KeyString(w.Key))
				case seen[e]: // overwritten by a later write
				case e.seq != it.seq || !sameVersion(&e.version, &w.Version):
					return fmt.Errorf("the overlay's version of %s (mutation %d) differs from its last write (mutation %d)",
						ids.KeyString(w.Key), e.seq, it.seq)
				default:
					seen[e] = true
					size += len(w.Key) + len(w.Version.Value)
				}
			}
		}
	}
	switch {
	case len(seen) != len(o.keys):
		return fmt.Errorf("the overlay has %d keys that no batch writes", len(o.keys)-len(seen))
	case size != o.bytes:
		return fmt.Errorf("the overlay counts %d bytes, but holds %d", o.bytes, size)
	}
	return nil
}

// sameVersion compares what evaluation reads of two versions.
func sameVersion(a, b *storage.Version) bool {
	return a.Mod == b.Mod && a.Create == b.Create && a.Version == b.Version && a.Lease == b.Lease &&
		a.Tombstone == b.Tombstone && bytes.Equal(a.Value, b.Value)
}

// lockCheckCost estimates the work of checkLocks. A span lock, or a key with many holders, is compared with all
// other locks.
func lockCheckCost(t *txnTable) int {
	l := &t.locks
	wide := len(t.prepared) + len(l.held.spans)
	return wide*(wide+len(l.held.points)) + len(l.waiters) + len(l.waiting.points) + len(l.waiting.spans)
}

// checkLocks checks that the lock table matches the prepared transactions, that no two of them conflict, and that
// waiters are in order and will be woken.
func checkLocks(t *txnTable, queue []*Proposal) error {
	l := &t.locks
	var holders, waiters []*party
	for _, h := range t.prepared {
		holders = append(holders, &h.party)
	}
	for _, w := range l.waiters {
		waiters = append(waiters, &w.party)
	}
	if err := checkIndex(&l.held, holders); err != nil {
		return fmt.Errorf("held locks: %w", err)
	}
	if err := checkIndex(&l.waiting, waiters); err != nil {
		return fmt.Errorf("awaited locks: %w", err)
	}
	for _, h := range holders {
		var rival *party
		if !l.held.find(h, func(o *party) bool { rival = o; return false }) {
			return fmt.Errorf("attempts %v and %v hold conflicting locks", h.attempt, rival.attempt)
		}
	}
	if !slices.IsSortedFunc(waiters, func(a, b *party) int { return a.age.Compare(b.age) }) {
		return errors.New("lock waiters are not ordered by age")
	}
	// A single waiter need not conflict with anything: the locks of a revocation may change after it was granted
	// ahead of that waiter. But some holder, or some granted request, must be left to wake it.
	granted := func(p *Proposal) bool { return p.waiter != nil }
	if len(waiters) > 0 && len(holders) == 0 && !l.freed && !slices.ContainsFunc(queue, granted) {
		return fmt.Errorf("lost wakeup: %d requests wait, but no lock is held or granted", len(waiters))
	}
	return nil
}

// checkIndex checks that an index has as many locks of each party as the party has, each under its own key.
func checkIndex(x *lockIndex, parties []*party) error {
	missing := make(map[*party]int, len(parties))
	for _, p := range parties {
		missing[p] = len(p.locks)
	}
	for _, l := range x.spans {
		missing[l.of]--
	}
	for key, list := range x.points {
		if len(list) == 0 {
			return fmt.Errorf("empty entry for %s", ids.KeyString([]byte(key)))
		}
		for _, l := range list {
			if !l.span.Single() || string(l.span.Start) != key {
				return fmt.Errorf("the lock on %v is indexed under %s", l.span, ids.KeyString([]byte(key)))
			}
			missing[l.of]--
		}
	}
	for p, n := range missing {
		switch {
		case n > 0:
			return fmt.Errorf("%d locks of attempt %v are missing from the index", n, p.attempt)
		case n < 0:
			return fmt.Errorf("%d locks of attempt %v have leaked", -n, p.attempt)
		}
	}
	return nil
}
