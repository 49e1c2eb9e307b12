package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// A transaction may delete spans without naming their keys, even if these are millions. While a replica
// applies an entry, it does nothing else for its range. So such a deletion takes several entries, each of
// which deletes a small part:
//
//	Resolve ──► part ──applied──► part ──applied──► … ──► last part, other writes, end of locks
//
// The locks stay until the last part is applied, so no reader sees the span half empty. If the leader
// changes, the Resolve is sent to the new one. That continues where the applied entries end, because the keys
// that they deleted do not live any more.

const (
	// spanDeletionPieceDefault is how many keys one entry deletes: some milliseconds of work.
	spanDeletionPieceDefault = 1024
	// The parts of all deletions on a node take turns, with a pause after each, so that other work gets done
	// in between. A turn also ends after spanDeletionTurn, because the part may have been lost with its
	// leader.
	spanDeletionTurn = 100 * time.Millisecond
	// spanDeletionSmall is the number of keys up to which a deletion needs no turn.
	spanDeletionSmall = 64
	spanDeletionWait  = 2 * time.Millisecond // at least, before the next attempt to get a turn
	// spanDeletionPauseDefault leaves most of the time to other work.
	spanDeletionPauseDefault = 1.5
)

// spanDeletion is a deletion of spans under way.
type spanDeletion struct {
	driver  *Proposal            // the Resolve that passes the pipeline once for each part
	waiting []*Proposal          // other Resolves of the attempt
	left    []storage.SpanDelete // Limit is the number of keys that still live in the span
	began   time.Time            // of the part under way

	// uncounted are the spans that have yet to be counted and moved to left. Of the first, live keys were
	// found before next.
	uncounted []storage.SpanDelete
	next      []byte
	live      int64
}

// evaluateSpanDeletion evaluates the next part of a deletion. It returns false if the part has to wait for
// its turn, or if another Resolve of the attempt drives the deletion.
func (pl *Pipeline) evaluateSpanDeletion(
	env *eval.Env, it *item, h *preparedTxn, writes []eval.Write, deletes []storage.SpanDelete,
) (admit bool) {
	d := h.spanDeletion
	if d == nil {
		d = &spanDeletion{driver: it.p, uncounted: deletes}
		h.spanDeletion = d
	}
	if d.driver == nil {
		d.driver = it.p
	}
	if d.driver != it.p {
		d.waiting = append(d.waiting, it.p)
		return false
	}
	if err := pl.countSpanDeletion(env.State.(*pipelineState), h); err != nil {
		pl.finish(it.p, nil, err)
		pl.driverGone(it.p)
		return false
	}
	if len(d.uncounted) > 0 {
		pl.rest(h, it.p)
		return false
	}
	left := int64(0)
	for i := range d.left {
		left += d.left[i].Limit
	}
	if left > spanDeletionSmall && !pl.deps.takeSpanDeletionTurn() {
		pl.rest(h, it.p)
		return false
	}
	d.began = pl.deps.Now()
	if left > 0 && d.left[0].Lease != 0 {
		deleteLeaseKeys(pl, it, h)
		return true
	}
	if left <= pl.deps.DeletionPiece {
		it.result = eval.Result{Writes: writes}
		it.step = &step{reply: &pontoonpb.ResolveReply{}, entry: true, ends: h, deletes: slices.Clone(d.left), drops: pl.revokesHere(h)}
		for i := range it.step.deletes {
			it.step.deletes[i].Limit = 0
		}
		return true
	}
	piece := d.left[0]
	piece.Limit = min(piece.Limit, pl.deps.DeletionPiece)
	it.step = &step{entry: true, spanDeletions: h, deletes: []storage.SpanDelete{piece}}
	return true
}

// countSpanDeletion counts the keys that a deletion still concerns. A new leader needs their exact number to
// continue the ordinals of the events. One call scans no more keys than a part deletes, and the next continues.
func (pl *Pipeline) countSpanDeletion(s *pipelineState, h *preparedTxn) error {
	d := h.spanDeletion
	for room := pl.deps.DeletionPiece; len(d.uncounted) > 0 && room > 0; {
		del := &d.uncounted[0]
		switch {
		case del.Lease != 0:
			d.live = keysOf(pl, del.Lease, del.Incarnation).in(del.Span).Count()
		case !h.inherited && del.Limit > 0:
			d.live = del.Limit // the coordinator has counted them under the locks, and none was deleted since
		default:
			rest := del.Span
			if d.next != nil {
				rest.Start = d.next
			}
			head, keys, err := s.head(rest, room)
			if err != nil {
				return err
			}
			n, err := s.count(head, false)
			if err != nil {
				return err
			}
			room, d.live = room-keys, d.live+n
			if !head.Covers(rest) {
				if d.next = head.End; d.live == 0 {
					del.Span.Start = head.End // so that replicas need not step over what is deleted already
				}
				return nil
			}
		}
		del.Op += uint32(max(0, del.Limit-d.live)) // keys that an earlier leader's entries have deleted
		if del.Limit = d.live; d.live > 0 {
			d.left = append(d.left, *del)
		}
		d.uncounted, d.next, d.live = d.uncounted[1:], nil, 0
	}
	return nil
}

// takeSpanDeletionTurn takes the turn for a part, and reports whether it was free.
func (d *Deps) takeSpanDeletionTurn() bool {
	if d.DeletionPause == 0 {
		return true
	}
	now := int64(d.Clock.Now())
	until := d.deletingUntil.Load()
	return until <= now && d.deletingUntil.CompareAndSwap(until, now+int64(spanDeletionTurn))
}

// rest makes a deletion wait until its node may get the turn again.
func (pl *Pipeline) rest(h *preparedTxn, driver *Proposal) {
	h.spanDeletion.driver = nil
	h.spanDeletion.waiting = slices.Insert(h.spanDeletion.waiting, 0, driver)
	if pl.deps.DeletionPause == 0 {
		pl.driveSpanDeletion(h)
		return
	}
	wait := max(time.Duration(pl.deps.spanDeletionRest.Load())-pl.deps.Clock.Now(), spanDeletionWait)
	pl.deps.After(wait, func() { pl.post(func() { pl.driveSpanDeletion(h) }) })
}

// driveSpanDeletion makes the first Resolve that waits for a deletion drive it.
func (pl *Pipeline) driveSpanDeletion(h *preparedTxn) {
	d := h.spanDeletion
	if pl.txns == nil || pl.txns.prepared[h.attempt] != h || d == nil || d.driver != nil || len(d.waiting) == 0 {
		return
	}
	d.driver = d.waiting[0]
	d.waiting = d.waiting[1:]
	d.driver.Arrived = pl.deps.Now()
	pl.queue = append(pl.queue, d.driver)
}

// drainedBy records what an item's entry has deleted, and continues with the rest.
func (pl *Pipeline) drainedBy(it *item) {
	if len(it.step.deletes) == 0 && it.step.named == nil {
		return
	}
	n := min(len(it.step.deletes), len(pl.deleted))
	done := pl.deleted[:n]
	pl.deleted = pl.deleted[n:]
	for i := range done {
		pl.leases.deleted(done[i].Detached)
	}
	if it.step.named != nil {
		done = []storage.SpanDeleted{*it.step.named}
		pl.txns.locks.freed = true // its lock no longer covers these keys
		pl.settle()
	}
	h := it.step.spanDeletions
	if h == nil || len(done) == 0 {
		pl.deps.deletingUntil.Store(0)
		return
	}
	d := h.spanDeletion
	took := min(pl.deps.Now().Sub(d.began), spanDeletionTurn)
	if it.step.named != nil {
		took = 0 // no pause: replicas need not scan for such a part, and watchers wait for the last one
	}
	until := int64(pl.deps.Clock.Now()) + int64(pl.deps.DeletionPause*float64(took))
	pl.deps.spanDeletionRest.Store(until)
	pl.deps.deletingUntil.Store(until)
	first := &d.left[0]
	first.Span.Start, first.Op, first.Limit = done[0].Next, first.Op+uint32(done[0].Keys), first.Limit-done[0].Keys
	if first.Limit <= 0 || first.Span.Empty() || done[0].Keys == 0 {
		d.left = d.left[1:]
	}
	pl.rest(h, it.p)
}

// driverGone lets another Resolve drive a deletion, if its driver was answered before the end.
func (pl *Pipeline) driverGone(p *Proposal) {
	if pl.txns == nil {
		return
	}
	for _, h := range pl.txns.prepared {
		if h.spanDeletion != nil && h.spanDeletion.driver == p {
			h.spanDeletion.driver = nil
			pl.driveSpanDeletion(h)
		}
	}
}

// finishStep answers a step. A Resolve that has deleted only a part has not ended.
func (pl *Pipeline) finishStep(it *item) {
	st := it.step
	if st.spanDeletions != nil {
		return
	}
	pl.records.renewed(st.renews)
	pl.finish(it.p, st.reply, nil)
	if h := st.ends; h != nil && h.spanDeletion != nil {
		for _, p := range h.spanDeletion.waiting {
			pl.finish(p, &pontoonpb.ResolveReply{}, nil)
		}
		h.spanDeletion.waiting = nil
	}
}

// abandonSpanDeletions refuses the Resolves in a batch whose deletion has not ended when the leader's term
// ends. They have to be sent to the next leader.
func (pl *Pipeline) abandonSpanDeletions(s *batch) {
	if !s.steps {
		return
	}
	pl.deps.deletingUntil.Store(0) // whichever deletion had the turn
	s.items = slices.DeleteFunc(s.items, func(it item) bool {
		if it.step == nil || it.step.spanDeletions == nil {
			return false
		}
		pl.finish(it.p, nil, pl.owner.NotLeader())
		return true
	})
}

// abandonWaiting does the same for the Resolves that wait for the end of the deletion.
func (pl *Pipeline) abandonWaiting(h *preparedTxn, why error) {
	if h.spanDeletion == nil {
		return
	}
	for _, p := range h.spanDeletion.waiting {
		pl.finish(p, nil, why)
	}
	h.spanDeletion.waiting = nil
}
