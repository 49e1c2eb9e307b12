package adopt

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// heartbeat is how often the record of an idle adoption is written.
const heartbeat = time.Second

// step catches up with the source's current revision, and copies or compares one page.
func (s *session) step(ctx context.Context) error {
	interrupted := func(err error) bool {
		return errors.Is(err, errWatchBroken) || errors.Is(err, rpctypes.ErrGRPCFutureRev)
	}
	err := persistWhile(ctx, interrupted, func() error { return s.tryStep(ctx) })
	switch {
	case compacted(err):
		return s.skipGap(ctx, "the source has compacted changes that were not copied yet")
	case errors.Is(err, errLongGap):
		return s.skipGap(ctx, err.Error())
	}
	return err
}

func (s *session) tryStep(ctx context.Context) (err error) {
	began, before, p := time.Now(), s.rec, &page{}
	if s.events.watch == nil && s.rec.From.Snapshot == "" {
		if err := s.watchSource(ctx); err != nil {
			return err
		}
	}
	if s.rec.Phase == Following || s.scan.done {
		p.header, err = s.src.header(ctx, 0)
	} else {
		p, err = s.src.page(ctx, s.spans, s.scan.cursor)
	}
	if err != nil {
		return err
	}
	if err := s.checkSource(ctx, p.header); err != nil {
		return err
	}
	if hasNews := len(p.kvs) > 0 || p.header.Revision > s.events.revision; hasNews && s.rec.From.Snapshot == "" {
		if err := s.rec.checkNotAdopting(ctx, s.src); err != nil {
			return err
		}
	}
	read := time.Now()
	if err := s.catchUp(ctx, p.header.Revision); err != nil {
		return err
	}
	s.backlog = time.Since(read)
	for _, kv := range p.kvs {
		s.note(kv)
	}
	if s.rec.Phase == Copying {
		err = s.copy(ctx, p)
	} else {
		err = s.compare(ctx, p)
	}
	if err != nil {
		return err
	}
	if s.rec.Error = ""; s.rec.Phase != Copying && !s.rec.Partial() {
		s.rec.CaughtUp = began
		if err := s.reveal(ctx); err != nil {
			return err
		}
	}
	if s.rec.Phase != before.Phase || s.rec.Previous != before.Previous || time.Since(s.rec.Updated) >= heartbeat {
		if err := s.commit(ctx); err != nil {
			return err
		}
	}
	s.adopter.Progress(s.rec)
	return s.adopter.pace(ctx, began, p.bytes+p.wasted)
}

// beginCopy starts over at the first key. trusted is the source's revision of a copy that has been whole, or 0.
func (s *session) beginCopy(ctx context.Context, why string, trusted int64) error {
	s.rec.Phase, s.rec.Problem, s.rec.Compared = Copying, why, Point{}
	s.rec.Trusted = trusted
	if trusted == 0 {
		s.rec.Reordering, s.rec.Rewriting = false, false
	}
	s.rewind()
	s.events.close()
	s.audit.close()
	return s.commit(ctx)
}

// rewind forgets how far the scan of a copy has come.
func (s *session) rewind() {
	s.rec.Cursor, s.rec.Keys = nil, 0
	s.scan = position{}
	s.queue.clear()
	s.recheck = nil
	s.settled = s.rec.settled()
}

// overwrite starts a copy that trusts no key of the destination.
func (s *session) overwrite(ctx context.Context, why string) error {
	s.rec.Whole, s.rec.Replayed = Point{}, 0
	s.rec.InOrder, s.rec.Rebasing = true, 0
	return s.beginCopy(ctx, why, 0)
}

// atFirstKey reports whether a copy has not passed any key, and so needs no events.
func (s *session) atFirstKey() bool { return s.rec.Phase == Copying && !s.scan.passed(nil) }

func (s *session) adopts(key []byte) bool {
	return slices.ContainsFunc(s.spans, func(span gate.Span) bool { return span.Contains(key) })
}

// note takes a key that the source has shown, in a page or an event.
func (s *session) note(kv *mvccpb.KeyValue) {
	s.leases.note(kv)
	if s.recheck != nil {
		s.recheck.newest.note(kv)
	}
	if s.historyAccepted() {
		s.rec.Witness.note(kv)
	}
}

// catchUp applies or queues the source's changes up to a revision.
func (s *session) catchUp(ctx context.Context, target int64) error {
	copying := s.rec.Phase == Copying
	if s.atFirstKey() && !s.rec.recopying() {
		s.events.reset(target)
		s.rec.Witness = Witness{} // the skipped events may have changed it
		return nil
	}
	for more := true; more; more = s.events.revision < target {
		events, err := s.nextEvents(ctx, target)
		if err != nil {
			return err
		}
		var changes []change
		for _, e := range events {
			s.note(e.Kv)
			if key := e.Kv.Key; s.adopts(key) && (!copying || s.scan.passed(key)) {
				changes = append(changes, changeOf(e))
				s.changes++
				s.noteChange(key, size(e.Kv))
			}
		}
		changes = condense(changes)
		if copying {
			if err := s.enqueueEvents(ctx, changes); err != nil {
				return err
			}
			continue
		}
		if err := s.admit(ctx, changes); err != nil {
			return err
		}
		if err := s.apply(ctx, changes); err != nil {
			return err
		}
		if s.checkpoint(); len(changes) > 0 { // stored before the next read, which fails if the source is lost
			if err := s.commit(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// admit checks the keys of changes, and holds their leases.
func (s *session) admit(ctx context.Context, changes []change) error {
	var leases []int64
	for _, c := range changes {
		if c.kind == deletion {
			continue
		}
		if err := s.rec.checkKey(c.kv); err != nil {
			return err
		}
		leases = append(leases, c.kv.Lease)
		s.leases.touch(c.kv.Lease)
	}
	return s.holdLeases(ctx, leases)
}

// apply writes admitted changes, none of which is newer than s.events.revision.
func (s *session) apply(ctx context.Context, changes []change) error {
	if len(changes) == 0 {
		return nil
	}
	if s.rec.Phase == Copying && !s.hidden {
		if err := s.checkSourceTenant(ctx); err != nil { // a copy that stops for this reason must stay readable
			return err
		}
		if err := s.hide(ctx); err != nil {
			return err
		}
	}
	if err := s.checkClosed(ctx); err != nil {
		return err
	}
	if !s.rec.Partial() { // a forced cut returns to this revision, and the stored one may be long compacted
		s.rec.Whole.Destination = max(s.revision, s.lastStep)
	}
	s.rec.Ahead = max(s.rec.Ahead, s.events.revision)
	s.rec.Rewriting = s.rec.Reordering
	return s.replay(ctx, changes)
}

// enqueue admits the changes of a copy, and queues those that have to wait for the end of its scan. In a recopy that is
// all of them, so that the copy stays whole until the source has passed the checks.
func (s *session) enqueue(ctx context.Context, changes []change, waits func(change) bool) error {
	if err := s.admit(ctx, changes); err != nil {
		return err
	}
	var now []change
	for _, c := range changes {
		if !s.rec.recopying() && !waits(c) {
			now = append(now, c)
		} else if err := s.queue.add(c); err != nil {
			return err
		}
	}
	return s.apply(ctx, now)
}

// enqueueEvents is enqueue for keys that the scan has passed, whose changes must not overtake queued ones.
func (s *session) enqueueEvents(ctx context.Context, changes []change) error {
	if s.rec.recopying() && s.historyAccepted() {
		s.rec.Applied = s.events.revision
	}
	wait := s.queue.length > 0 || slices.ContainsFunc(changes, s.rec.ranks)
	return s.enqueue(ctx, changes, func(change) bool { return wait })
}

// copy makes the destination equal to a page, or queues the changes for that. After the last page, it writes the queue.
func (s *session) copy(ctx context.Context, p *page) error {
	if s.scan.done {
		return s.drainQueue(ctx)
	}
	if err := s.claim(ctx, p.Span); err != nil {
		return err
	}
	var changes []change
	var wrong *mvccpb.KeyValue // lacks a settled change; writing that now would rank it last
	present := s.settled       // the copy has the changes up to this revision, in any order
	if !s.rec.Rewriting {
		present = max(present, s.rec.Trusted)
	}
	keep := func(want, have *mvccpb.KeyValue) bool {
		s.recheck.count(want, have, s.rec.Trusted)
		switch {
		case want == nil:
			changes = append(changes, deletionOf(have.Key, s.events.revision))
		case have == nil && want.CreateRevision <= present, want.ModRevision <= present && !same(want, have):
			wrong = want
		case !same(want, have) || want.ModRevision > s.settled && s.rec.ordered(want):
			changes = append(changes, s.rec.changesAfter(want, s.settled)...)
		default:
			return true
		}
		return false
	}
	err := s.diff(ctx, p, keep, func(map[string]*mvccpb.KeyValue) error {
		if wrong != nil {
			return s.differs(ctx, string(wrong.Key))
		}
		found := changes
		changes = nil
		slices.SortStableFunc(found, func(a, b change) int { return bytes.Compare(a.kv.Key, b.kv.Key) })
		return s.enqueue(ctx, found, s.rec.ranks)
	})
	if err != nil {
		return err
	}
	s.queue.added = 0
	s.advance(p)
	if s.scan.done && s.recheck != nil {
		return s.finishRecheck(ctx)
	}
	resumable := s.queue.length == 0 && s.rec.Whole.Source == 0 && s.rec.Replayed == 0 // a crash loses the queue
	if resumable && !s.scan.done {
		s.rec.Applied, s.rec.Cursor = s.events.revision, s.scan.cursor
	}
	return nil
}

// drainQueue writes as many changes as the step has queued and some more, so that the queue shrinks but the watch does
// not fall behind. It completes the copy once none is left.
func (s *session) drainQueue(ctx context.Context) error {
	began := time.Now()
	if err := s.applyQueued(ctx, s.queue.added); err != nil {
		return err
	}
	s.queue.added = 0
	s.backlog += time.Since(began)
	if err := s.applyQueued(ctx, pageKeysMax/4); err != nil || s.queue.length > 0 {
		return err
	}
	s.rec.Ahead, s.rec.Replayed = s.events.revision, 0
	s.rec.InOrder = s.rec.InOrder || s.rec.Reordering
	s.rec.Reordering, s.rec.Rewriting = false, false
	s.beginComparison()
	s.checkpoint()
	return s.reveal(ctx)
}

func (s *session) applyQueued(ctx context.Context, n int) error {
	for n > 0 && s.queue.length > 0 {
		changes, through, err := s.queue.take(n)
		if err != nil {
			return err
		}
		s.rec.Cursor = nil // resuming there would replay events that are older than the settled keys after it
		if err := s.apply(ctx, changes); err != nil {
			return err
		}
		if !s.rec.rollingBack() { // whose revisions are the destination's
			s.rec.Replayed = max(s.rec.Replayed, through)
		}
		n -= len(changes)
	}
	return nil
}

// claim checks that the part of a span that no copy has reached is still empty. A node that is cut off from the placement
// leader learns late that the prefix is closed, and a write that it has acknowledged must not be overwritten silently.
func (s *session) claim(ctx context.Context, span gate.Span) error {
	if s.rec.Covered || !span.EndsAfter(s.rec.Unwritten) {
		return nil
	}
	if span.Contains(s.rec.Unwritten) {
		span.Start = s.rec.Unwritten
	}
	have, err := s.dst.page(ctx, []gate.Span{span}, nil)
	if err != nil {
		return err
	}
	if s.rec.Unwritten, s.rec.Covered = span.End, len(span.End) == 0; len(have.kvs) > 0 {
		return s.differs(ctx, string(have.kvs[0].Key))
	}
	return nil
}

func (s *session) advance(p *page) {
	s.scan = position{cursor: p.End, done: len(p.End) == 0}
	s.rec.Keys += int64(len(p.kvs))
}

// checkpoint notes that all keys have all changes that the feed has returned.
func (s *session) checkpoint() {
	if s.rec.Applied = s.events.revision; s.rec.Applied >= s.rec.Ahead {
		s.rec.Whole = Point{s.rec.Applied, max(s.revision, s.lastStep)}
	}
}
