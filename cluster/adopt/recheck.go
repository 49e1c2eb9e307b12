package adopt

import (
	"cmp"
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// After a gap in the watch, a whole copy is compared with all keys of the source. Without its history, a source that has
// lost keys in a restore can look exactly like one that has deleted them. So a recopy proceeds in this order:
//
//  1. It opens a watch, and asks the source to prove that it has lost no put. That comes first, because the source may
//     compact the proof during the scan. The result holds while the watch lasts.
//  2. It scans all keys, and queues their changes. It writes none, so the copy stays whole.
//  3. It stops if keys are missing without that proof. Otherwise it writes the queue.
//
// After a proof, the record follows the watch, so that another interruption needs only the history since then.

// recheck is what steps 1 and 2 have found.
type recheck struct {
	proven  bool
	newest  Witness // of the scan
	missing missingKeys

	permanent bool // the copy has a key without a lease
	survivors bool // the source has a key that it has had since the copy was whole
}

// recopying reports whether a whole copy is being brought up to date by a scan.
func (r *Record) recopying() bool { return r.Phase == Copying && r.Trusted != 0 }

// historyAccepted reports whether what the source shows is known to continue the copy.
func (s *session) historyAccepted() bool { return s.recheck == nil || s.recheck.proven }

// skipGap copies all keys again, instead of applying the changes that the copy lacks.
func (s *session) skipGap(ctx context.Context, why string) error {
	s.adopter.Notice(s.rec.Name + ": checking all keys again, because " + why)
	s.changes++
	if s.rec.Phase != Copying {
		s.rec.Trusted = s.rec.Whole.Source
		s.rec.WitnessKept = true
	}
	return s.beginCopy(ctx, why, s.rec.Trusted)
}

// beginRecheck is step 1.
func (s *session) beginRecheck(ctx context.Context) error {
	s.rewind()
	h, err := s.src.header(ctx, 0)
	if err != nil {
		return err
	}
	if err := s.checkSource(ctx, h); err != nil {
		return err
	}
	s.events.reset(h.Revision)
	if _, err := s.nextEvents(ctx, h.Revision); err != nil {
		return err
	}
	proven, err := s.provesNoLoss(ctx)
	if err != nil {
		s.events.close()
		return err
	}
	s.recheck = &recheck{proven: proven}
	if !proven {
		return nil
	}
	if _, err := s.nextEvents(ctx, h.Revision); err != nil { // the proof must be from the source that is being watched
		return err
	}
	s.rec.Witness.Until = s.rec.Witness.lastSeen(s.rec.Applied) // it may have changed in the gap
	s.rec.Applied = h.Revision
	return s.commit(ctx)
}

// provesNoLoss reports whether the source still has all puts that the copy has.
func (s *session) provesNoLoss(ctx context.Context) (bool, error) {
	found, err := s.findWitness(ctx, s.rec.Applied)
	if err != nil || !s.rec.WitnessKept {
		return false, err
	}
	if w := s.rec.Witness; found && w.Revision >= w.Missed {
		return true, nil
	}
	// The witness may have been deleted and compacted long ago. A source that has all history since the last event is then
	// trusted like one whose watch resumes, unless it had other keys than the copy.
	theirs, err := s.src.count(ctx, s.spans, s.rec.Applied)
	if compacted(err) {
		return false, nil
	}
	if err != nil || s.rec.Applied != s.rec.Whole.Source || s.rec.Partial() {
		return err == nil, err
	}
	ours, err := s.dst.count(ctx, s.spans, 0)
	return err == nil && theirs == ours, err
}

// count takes a key of either side, or of both. It does nothing outside a recheck.
func (c *recheck) count(want, have *mvccpb.KeyValue, trusted int64) {
	if c == nil {
		return
	}
	if have != nil && have.Lease == 0 {
		c.permanent = true
	}
	if want == nil {
		c.missing.add(have)
	} else if want.CreateRevision <= trusted {
		c.survivors = true
	}
}

// missingKeys describes the keys that only the copy has.
type missingKeys struct {
	count     int
	permanent int    // those without a lease
	first     string // of the permanent ones
}

func (m *missingKeys) add(kv *mvccpb.KeyValue) {
	if m.count++; kv.Lease != 0 {
		return
	}
	if m.permanent++; m.permanent == 1 || string(kv.Key) < m.first {
		m.first = string(kv.Key)
	}
}

// finishRecheck is step 3.
func (s *session) finishRecheck(ctx context.Context) error {
	if !s.recheck.proven {
		if err := s.checkDeletions(ctx, s.recheck); err != nil {
			return err
		}
	}
	s.rec.Witness, s.rec.WitnessKept = s.recheck.newest, true
	s.rec.Applied = s.events.revision
	s.recheck = nil
	return nil
}

// checkDeletions decides whether to delete keys that the source may have lost. Keys with leases are expected to disappear.
// The stop is stored, because what the source writes meanwhile can hide the evidence from the next scan.
func (s *session) checkDeletions(ctx context.Context, c *recheck) error {
	if err := s.checkClosed(ctx); err != nil { // or the source would be blamed for the writes of clients
		return err
	}
	m := c.missing
	switch {
	case c.permanent && !c.survivors:
		return s.diverged(ctx, "it has lost all keys of revision %d", s.rec.Trusted)
	case m.permanent > 0 && !s.adopter.AcceptDeletions:
		s.rec.Unexplained = fmt.Sprintf("the source lacks %s of the copy, such as %.100q, and its history cannot rule out a restore",
			humanize.GroupedCount(m.permanent, "key"), s.rec.Prefix+m.first)
		s.rec.Diverged = s.rec.Unexplained
		return cmp.Or(s.commit(ctx), s.rec.checkHistory())
	case m.count > 0:
		s.adopter.Notice(fmt.Sprintf("%s: deleting %s (%d with leases) that the source has deleted, or lost in a restore; "+
			"revision %d of the copy has them until it is compacted",
			s.rec.Name, humanize.GroupedCount(m.count, "key"), m.count-m.permanent, s.revision))
	}
	return nil
}
