package adopt

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
	read := time.Now()
	if err := s.catchUp(ctx, p.header.Revision); err != nil {
		return err
	}
	s.backlog = time.Since(read)
	for _, kv := range p.kvs {
		s.rec.Witness.note(kv)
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
	}
	if s.rec.Phase != before.Phase || s.rec.Previous != before.Previous || time.Since(s.rec.Updated) >= heartbeat {
		if err := s.commit(ctx); err != nil {
			return err
		}
	}
	s.adopter.Progress(s.rec)
	return s.adopter.pace(ctx, began, p.bytes+p.wasted)
}

// beginCopy starts over at the first key. Keys that are already correct are not written again, unless they are ordered
// and were created after the trusted revision.
func (s *session) beginCopy(ctx context.Context, why string, trusted int64) error {
	s.rec.Phase, s.rec.Problem, s.rec.Cursor, s.rec.Keys, s.rec.Compared = Copying, why, nil, 0, Point{}
	s.rec.Trusted, s.scan, s.queue = trusted, position{}, creationQueue{}
	s.events.close()
	s.audit.close()
	return s.commit(ctx)
}

// atFirstKey reports whether a copy has not passed any key, and so needs no events.
func (s *session) atFirstKey() bool { return s.rec.Phase == Copying && !s.scan.passed(nil) }

func (s *session) adopts(key []byte) bool {
	return slices.ContainsFunc(s.spans, func(span gate.Span) bool { return span.Contains(key) })
}

// catchUp applies the source's changes up to a revision. Of several changes to a key, it writes only the last.
func (s *session) catchUp(ctx context.Context, target int64) error {
	copying := s.rec.Phase == Copying
	if s.atFirstKey() {
		s.events.reset(target)
		s.rec.Witness = Witness{} // the skipped events may have changed it
		return nil
	}
	for more := true; more; more = s.events.revision < target {
		from := s.events.revision
		events, err := s.nextEvents(ctx, target)
		if err != nil {
			return err
		}
		last := map[string]*mvccpb.KeyValue{}
		for _, e := range events {
			s.rec.Witness.note(e.Kv)
			if key := e.Kv.Key; s.adopts(key) && (!copying || s.scan.passed(key)) {
				if last[string(key)] = e.Kv; e.Type == mvccpb.DELETE {
					last[string(key)] = nil
				}
				s.changes++
				s.noteChange(key, size(e.Kv))
			}
		}
		if err := s.apply(ctx, last, from); err != nil {
			return err
		}
		if copying {
			continue
		}
		if err := s.createQueued(ctx, len(s.queue.kvs)); err != nil {
			return err
		}
		if s.checkpoint(); len(last) > 0 { // stored before the next read, which fails if the source is lost
			if err := s.commit(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// apply writes keys as of s.events.revision; nil deletes one. Ordered keys that were created after the given revision
// are queued instead.
func (s *session) apply(ctx context.Context, kvs map[string]*mvccpb.KeyValue, createdAfter int64) error {
	var ops []*pb.RequestOp
	var leases []int64
	for _, key := range slices.Sorted(maps.Keys(kvs)) {
		kv, queued := kvs[key], s.queue.remove(key)
		if kv == nil {
			ops = append(ops, deleteOp(s.dst.key([]byte(key)), nil))
			continue
		}
		if err := s.rec.checkKey(kv); err != nil {
			return err
		}
		if !ordered(kv) || !queued && kv.CreateRevision <= createdAfter {
			ops = append(ops, putOp(s.dst.key(kv.Key), kv.Value, kv.Lease))
		} else if err := s.queue.add(kv); err != nil {
			return err
		}
		leases = append(leases, kv.Lease)
		s.leases.touch(kv.Lease)
	}
	if err := s.holdLeases(ctx, leases); err != nil || len(kvs) == 0 {
		return err
	}
	if err := s.checkClosed(ctx); err != nil {
		return err
	}
	if !s.rec.Partial() { // a forced cut returns to this revision, and the stored one may be long compacted
		s.rec.Whole.Destination = max(s.revision, s.created)
	}
	s.rec.Ahead = max(s.rec.Ahead, s.events.revision)
	return s.write(ctx, ops)
}

// copy makes the destination equal to a page. After the last page, it creates the queued keys, a few in each step so
// that the watch does not fall behind.
func (s *session) copy(ctx context.Context, p *page) error {
	if s.scan.done {
		if err := s.checkClosed(ctx); err != nil {
			return err
		}
		if err := s.createQueued(ctx, pageKeysMax/4+s.queue.added); err != nil || len(s.queue.kvs) > 0 {
			return err
		}
		s.rec.Ahead = s.events.revision
		s.beginComparison()
		s.checkpoint()
		return nil
	}
	if err := s.claim(ctx, p.Span); err != nil {
		return err
	}
	var lost *mvccpb.KeyValue // putting it back would rank it last
	keep := func(want, have *mvccpb.KeyValue) bool {
		trusted := want.GetCreateRevision() <= s.rec.Trusted
		if have == nil && trusted {
			lost = want
		}
		return same(want, have) && (trusted || !ordered(want))
	}
	err := s.diff(ctx, p, keep, func(kvs map[string]*mvccpb.KeyValue) error {
		if lost != nil {
			return s.differs(ctx, string(lost.Key))
		}
		return s.apply(ctx, kvs, s.rec.Trusted)
	})
	if err != nil {
		return err
	}
	s.queue.added = 0
	if s.advance(p); !s.scan.done && len(s.queue.kvs) == 0 { // a crash loses the queue
		s.rec.Applied, s.rec.Cursor = s.events.revision, s.scan.cursor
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
		s.rec.Whole = Point{s.rec.Applied, max(s.revision, s.created)}
	}
}
