package participant

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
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

const (
	// The pieces of all deletions on a node take turns, with a pause after each for other work. A turn times out after
	// spanDeletionTurn, because its piece may have been lost with its leader.
	spanDeletionTurn = 100 * time.Millisecond
	spanDeletionWait = 2 * time.Millisecond // the least wait before the next attempt to get a turn
)

// spanDeletionSmall is the number of keys up to which a deletion needs no turn.
var spanDeletionSmall = threshold.New("participant.spanDeletionSmall", 64, 3)

// spanDeletion is the progress of a transaction's span deletions.
type spanDeletion struct {
	driver  *Request             // the Resolve that is evaluated once for each piece
	waiting []*Request           // other Resolves of the attempt
	left    []storage.SpanDelete // Limit is the number of keys that still live in the span
	began   time.Time            // when the current piece was evaluated

	// uncounted are the spans that have yet to be counted and moved to left. The count of the first resumes at next,
	// and has found live keys so far.
	uncounted []storage.SpanDelete
	next      []byte
	live      int64
}

// evaluateSpanDeletion evaluates the next piece of a deletion. It returns nil if the piece has to wait for its turn,
// or if another Resolve of the attempt drives the deletion.
func (p *Participant) evaluateSpanDeletion(
	state *overlay.State, r *Request, h *preparedTxn, writes []eval.Write, deletes []storage.SpanDelete,
) *Step {
	r.drives = true
	d := h.spanDeletion
	if d == nil {
		d = &spanDeletion{driver: r, uncounted: deletes}
		h.spanDeletion = d
	}
	if d.driver == nil {
		d.driver = r
	}
	if d.driver != r {
		d.waiting = append(d.waiting, r)
		return nil
	}
	if err := p.countSpanDeletion(state, h); err != nil {
		p.finish(r, nil, err)
		p.replaceDriver(r)
		return nil
	}
	if len(d.uncounted) > 0 {
		p.pauseDeletion(h, r)
		return nil
	}
	left := int64(0)
	for i := range d.left {
		left += d.left[i].Limit
	}
	if left > int64(spanDeletionSmall.Get()) && !p.takeDeletionTurn() {
		p.pauseDeletion(h, r)
		return nil
	}
	d.began = p.Clock.Now()
	if left > 0 && d.left[0].Lease != 0 {
		return p.deleteLeaseKeys(h)
	}
	if left <= p.Node.Limits().DeletionPiece {
		s := &Step{Reply: &pontoonpb.ResolveReply{}, Entry: true, ends: h, Deletes: slices.Clone(d.left), drops: p.revokesHere(h)}
		s.Result.Writes = writes
		for i := range s.Deletes {
			s.Deletes[i].Limit = 0
		}
		return s
	}
	piece := d.left[0]
	piece.Limit = min(piece.Limit, p.Node.Limits().DeletionPiece)
	return &Step{Entry: true, continues: h, Deletes: []storage.SpanDelete{piece}}
}

// deleteLeaseKeys evaluates the next piece of a revocation that takes several entries. The entry names the keys, so
// that replicas need not search the span for them.
func (p *Participant) deleteLeaseKeys(h *preparedTxn) *Step {
	left := h.spanDeletion.left[0]
	keys, more := p.Leases.KeysOf(left.Lease, left.Incarnation).In(left.Span).Page(int(p.Node.Limits().DeletionPiece), leasePieceBytes)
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

// Partial reports whether the step deletes only one piece, so that its Resolve gets no response from this entry.
func (s *Step) Partial() bool { return s.continues != nil }

// countSpanDeletion counts the keys that are left to delete. A new leader needs the exact number to continue the order
// of the events within the revision. One call scans no more keys than a piece deletes, and the next call resumes.
func (p *Participant) countSpanDeletion(s *overlay.State, h *preparedTxn) error {
	d := h.spanDeletion
	for room := p.Node.Limits().DeletionPiece; len(d.uncounted) > 0 && room > 0; {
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
			head, keys, err := s.Head(rest, room)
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

// DeletionPacer makes the pieces of all deletions on a node take turns. The zero value is ready to use.
type DeletionPacer struct {
	pausedUntil atomic.Int64 // on the monotonic clock: the end of the pause after the last piece
	takenUntil  atomic.Int64 // until this time, one deletion has the node's turn
}

// Release frees the turn, whichever deletion has it. Call it when a piece may have been lost.
func (d *DeletionPacer) Release() { d.takenUntil.Store(0) }

// takeDeletionTurn takes the turn for a piece, and reports whether it was free.
func (p *Participant) takeDeletionTurn() bool {
	if p.Node.Limits().DeletionPause == 0 {
		return true
	}
	now := int64(p.Clock.Monotonic())
	until := p.Deletions.takenUntil.Load()
	return until <= now && p.Deletions.takenUntil.CompareAndSwap(until, now+int64(spanDeletionTurn))
}

// pauseDeletion pauses a deletion until the node's next turn may be free.
func (p *Participant) pauseDeletion(h *preparedTxn, driver *Request) {
	h.spanDeletion.driver = nil
	h.spanDeletion.waiting = slices.Insert(h.spanDeletion.waiting, 0, driver)
	if p.Node.Limits().DeletionPause == 0 {
		p.driveSpanDeletion(h)
		return
	}
	wait := max(time.Duration(p.Deletions.pausedUntil.Load())-p.Clock.Monotonic(), spanDeletionWait)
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
		done = []storage.SpanDeleted{*s.named}
		p.locks.Wake() // its lock no longer covers these keys
	}
	h := s.continues
	if h == nil || len(done) == 0 {
		p.Deletions.Release()
		return
	}
	d := h.spanDeletion
	took := min(p.Clock.Now().Sub(d.began), spanDeletionTurn)
	if s.named != nil {
		took = 0 // no pause: replicas need not scan for such a piece, and watchers wait for the last one
	}
	until := int64(p.Clock.Monotonic()) + int64(p.Node.Limits().DeletionPause*float64(took))
	p.Deletions.pausedUntil.Store(until)
	p.Deletions.takenUntil.Store(until)
	first := &d.left[0]
	first.Span.Start, first.Op, first.Limit = done[0].Next, first.Op+uint32(done[0].Keys), first.Limit-done[0].Keys
	if first.Limit <= 0 || first.Span.Empty() || done[0].Keys == 0 {
		d.left = d.left[1:]
	}
	p.pauseDeletion(h, s.request)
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
