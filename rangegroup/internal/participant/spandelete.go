package participant

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// A transaction may delete spans without listing their keys, of which there may be millions. A replica does nothing
// else for its range while it applies an entry, so such a deletion takes several entries, each of which deletes a
// small piece:
//
//	Resolve ──► piece ──applied──► piece ──applied──► … ──► last piece, other writes, release of locks
//
// The locks stay until the last piece is applied, so no reader sees the span half empty. If the leader changes, the
// Resolve is sent to the new one, which resumes at the first key that is still live.
//
// Claims mark these locks as Deleting, so that the watchers of other keys need not wait for them.

// leaseCoverSpans is the number of spans by which claims describe the keys of a large revocation.
const leaseCoverSpans = 64

// spanDeletion is the progress of a transaction's span deletions.
type spanDeletion struct {
	driver  *Request             // the Resolve that is evaluated once for each piece
	waiting []*Request           // other Resolves of the attempt
	left    []storage.SpanDelete // what remains of the spans
	spans   []ids.Span           // they cover all that the transaction has yet to write here
	sizer   pieceSizer
	paced   bool // it has been charged to the node's DeletionPacer
	warm    bool // the keys of the next piece were just read into the cache

	// uncounted are the spans that have yet to be counted and moved to left. The count of the first resumes at next,
	// and has found live keys so far.
	uncounted []storage.SpanDelete
	next      []byte
	live      int64
}

// running reports whether the deletion is in progress, and will complete without another Resolve.
func (d *spanDeletion) running() bool { return d != nil && (d.driver != nil || len(d.waiting) > 0) }

// beginSpanDeletion starts or resumes the deletions of a committed transaction.
func (p *Participant) beginSpanDeletion(h *preparedTxn, deletes []storage.SpanDelete) {
	h.spanDeletion = &spanDeletion{uncounted: deletes, spans: h.spans}
	h.commitAfter = max(h.commitAfter, deletes[0].At-1)
	if name := h.record.Revoke; name != nil {
		// The lease's keys were applied before its Prepare, and its lock keeps further ones from being attached.
		keys := p.Leases.KeysOf(name.Id, name.Incarnation).Applied()
		h.Only, h.spanDeletion.spans = keys, keys.Cover(leaseCoverSpans)
	}
}

// evaluateSpanDeletion evaluates the next piece of a deletion. It returns nil if the piece has to wait for its turn,
// or if another Resolve of the attempt drives the deletion.
func (p *Participant) evaluateSpanDeletion(
	state *overlay.State, r *Request, h *preparedTxn, writes []eval.Write, deletes []storage.SpanDelete,
) *Step {
	r.drives = true
	if h.spanDeletion == nil {
		p.beginSpanDeletion(h, deletes)
	}
	d := h.spanDeletion
	if d.driver == nil {
		d.driver = r
	}
	if d.driver != r {
		d.waiting = append(d.waiting, r)
		return nil
	}
	if !d.warm && p.warmDeletion(h) {
		d.driver, d.waiting = nil, slices.Insert(d.waiting, 0, r)
		return nil
	}
	d.sizer.began, d.warm = p.Clock.Now(), false
	var s *Step
	err := p.countSpanDeletion(state, h)
	switch {
	case err != nil:
	case len(d.uncounted) > 0:
		p.pauseDeletion(h, r, p.Clock.Now().Sub(d.sizer.began))
	case !d.paced && p.Node.Limits().DeletionPause > 0 && d.exceeds(p.Node.Limits().DeletionPiece):
		p.pauseDeletion(h, r, firstPieceWork) // staggers the ranges of a wide deletion
	case len(d.left) > 0 && d.left[0].Lease != 0:
		s = p.deleteLeaseKeys(h)
	default:
		s, err = p.deleteSpans(state, h, writes)
	}
	d.sizer.evaluated = p.Clock.Now()
	if err != nil {
		p.finish(r, nil, err)
		p.replaceDriver(r)
	}
	return s
}

// warmDeletion reports whether the keys that a deletion scans next are cold. If so, it continues when they are cached.
func (p *Participant) warmDeletion(h *preparedTxn) bool {
	d := h.spanDeletion
	keys, _ := d.sizer.limits(p.Node.Limits())
	next := d.left
	if len(d.uncounted) > 0 {
		if next = d.uncounted; h.inherited || next[0].Limit == 0 {
			keys = p.Node.Limits().DeletionPiece << pieceGrowthMax // see countSpanDeletion
		}
	}
	var spans []ids.Span
	for i, del := range next {
		if i == 0 && d.next != nil {
			del.Span.Start = d.next
		}
		if del.Lease == 0 { // the keys of leases are in memory
			spans = append(spans, del.Span)
		}
	}
	return p.Reads.Warm(spans, keys, func() {
		d.warm = true
		p.driveSpanDeletion(h)
	})
}

// exceeds reports whether more than n keys were counted.
func (d *spanDeletion) exceeds(n int64) bool {
	for i := range d.left {
		n -= d.left[i].Limit
	}
	return n < 0
}

// deleteSpans evaluates the next piece of the spans. The leader finds the piece's end, which bounds what replicas and
// feeds scan and hold in memory, even among old tombstones or long keys. The last piece has the other writes.
func (p *Participant) deleteSpans(state *overlay.State, h *preparedTxn, writes []eval.Write) (*Step, error) {
	s := &Step{Entry: true, continues: h}
	keysLeft, bytesLeft := h.spanDeletion.sizer.limits(p.Node.Limits())
	for _, del := range h.spanDeletion.left {
		if keysLeft <= 0 || bytesLeft <= 0 {
			return s, nil
		}
		head, keys, bytes, err := state.Head(del.Span, keysLeft, bytesLeft)
		if err != nil {
			return nil, err
		}
		keysLeft, bytesLeft = keysLeft-keys, bytesLeft-bytes
		s.Deletes = append(s.Deletes, storage.SpanDelete{Span: head, At: del.At, Op: del.Op})
		s.deletedBytes += bytes + int(keys)*pieceKeyOverhead
		if !head.Covers(del.Span) {
			return s, nil
		}
	}
	s.Reply, s.continues, s.ends, s.drops = &pontoonpb.ResolveReply{}, nil, h, p.revokesHere(h)
	s.Result.Writes = writes
	return s, nil
}

// deleteLeaseKeys evaluates the next piece of a revocation that takes several entries. The entry names the keys, so
// that replicas need not search the span for them.
func (p *Participant) deleteLeaseKeys(h *preparedTxn) *Step {
	left := h.spanDeletion.left[0]
	most, bytes := h.spanDeletion.sizer.limits(p.Node.Limits())
	keys, more := p.Leases.KeysOf(left.Lease, left.Incarnation).In(left.Span).Page(int(most), bytes)
	s := &Step{Entry: true, named: &storage.SpanDeleted{Keys: int64(len(keys))}}
	s.Result.Writes = make([]eval.Write, len(keys))
	for i, key := range keys {
		tombstone := storage.Version{Mod: left.At, Tombstone: true, Op: left.Op + uint32(i)}
		s.Result.Writes[i] = eval.Write{Key: key, PrevLease: left.Lease, Version: tombstone}
	}
	if more {
		s.continues, s.named.Next = h, ids.Next(keys[len(keys)-1])
	} else {
		s.Reply, s.ends, s.drops = &pontoonpb.ResolveReply{}, h, p.revokesHere(h)
	}
	return s
}

// Piece reports whether the step is a piece of a large deletion, including the last. Its keys stay locked until it is
// applied.
func (s *Step) Piece() bool { return len(s.Deletes) > 0 || s.named != nil }

// Partial reports whether the step deletes only one piece, so that its Resolve gets no response from this entry.
func (s *Step) Partial() bool { return s.continues != nil }

// countSpanDeletion counts the keys that are left to delete. A new leader needs the exact number to continue the order
// of the events within the revision. One call scans about as many keys as the largest piece, and the next resumes.
func (p *Participant) countSpanDeletion(s *overlay.State, h *preparedTxn) error {
	d := h.spanDeletion
	for room := p.Node.Limits().DeletionPiece << pieceGrowthMax; len(d.uncounted) > 0 && room > 0; {
		del := &d.uncounted[0]
		switch {
		case del.Lease != 0:
			d.live = p.Leases.KeysOf(del.Lease, del.Incarnation).In(del.Span).Count()
		case !h.inherited && del.Limit > 0:
			d.live = del.Limit // the coordinator has counted them under the locks, and none was deleted since
		default:
			rest := del.Span
			if d.next != nil {
				rest.Start = d.next
			}
			head, keys, _, err := s.Head(rest, p.Node.Limits().DeletionPiece, pieceBytesMax)
			if err != nil {
				return err
			}
			n, err := s.Count(head, false)
			if err != nil {
				return err
			}
			room, d.live = room-keys, d.live+n
			if !head.Covers(rest) {
				if d.next = head.End; d.live == 0 {
					del.Span.Start = head.End // so that replicas need not step over what is deleted already
				}
				continue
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

// pauseDeletion pauses a deletion that has done some work until its next turn.
func (p *Participant) pauseDeletion(h *preparedTxn, driver *Request, work time.Duration) {
	d, pause := h.spanDeletion, p.Node.Limits().DeletionPause
	d.driver, d.waiting, d.paced = nil, slices.Insert(d.waiting, 0, driver), true
	if pause == 0 {
		p.driveSpanDeletion(h)
		return
	}
	if h.record.Revoke != nil || p.waitingFor(h) > 0 {
		pause = 0 // clients wait for its end, or may: the keys of a lease are often locks
	}
	wait := p.Deletions.charge(p.Clock.Monotonic(), work, pause)
	p.Clock.After(wait, func() { p.Worker.Post(func() { p.driveSpanDeletion(h) }) })
}

// driveSpanDeletion queues the first waiting Resolve as the driver of a deletion that has none.
func (p *Participant) driveSpanDeletion(h *preparedTxn) {
	d := h.spanDeletion
	if p.prepared[h.Attempt] != h || d == nil || d.driver != nil || len(d.waiting) == 0 {
		return
	}
	d.driver = d.waiting[0]
	d.waiting = d.waiting[1:]
	d.driver.Arrived = p.Clock.Now()
	p.Queue.Push(&d.driver.Request)
}

// pieceApplied records what a step's entry has deleted, and continues with the rest.
func (p *Participant) pieceApplied(s *Step, done []storage.SpanDeleted) {
	for i := range done {
		p.Leases.Deleted(done[i].Detached)
	}
	if s.named != nil {
		p.locks.Wake() // its lock no longer covers these keys
	}
	h := s.continues
	if h == nil {
		return
	}
	d := h.spanDeletion
	if s.named != nil {
		d.advance(s.named.Next, s.named.Keys)
	}
	for i := range done {
		d.advance(s.Deletes[i].Span.End, done[i].Keys)
	}
	p.pauseDeletion(h, s.request, d.sizer.applied(p.Clock.Now()))
}

// advance records that some keys of the first span are deleted, which are all below next.
func (d *spanDeletion) advance(next []byte, keys int64) {
	first := &d.left[0]
	if first.Span.Start, first.Op = next, first.Op+uint32(keys); first.Span.Empty() {
		d.left = d.left[1:]
	}
}

// replaceDriver lets another Resolve drive a deletion whose driver has failed.
func (p *Participant) replaceDriver(r *Request) {
	for _, h := range p.prepared {
		if h.spanDeletion != nil && h.spanDeletion.driver == r {
			h.spanDeletion.driver = nil
			p.driveSpanDeletion(h)
		}
	}
}

// finishDeletion responds to the Resolves that wait for the end of the deletion.
func (p *Participant) finishDeletion(h *preparedTxn, resp proto.Message, err error) {
	if h.spanDeletion == nil {
		return
	}
	for _, r := range h.spanDeletion.waiting {
		p.finish(r, resp, err)
	}
	h.spanDeletion.waiting = nil
}
