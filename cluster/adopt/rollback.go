package adopt

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// rollingBack reports whether the copy is being made from the destination's own history.
func (r *Record) rollingBack() bool {
	return r.Phase == Copying && r.Trusted == 0 && r.Whole.Source != 0
}

// rollBack returns a partial copy to its last whole revision, by copying from the destination's own history.
func (s *session) rollBack(ctx context.Context, allowPartial bool) error {
	if err := s.rec.CheckForce(allowPartial); err != nil {
		return err
	}
	if err := s.finishRevoking(ctx); err != nil || !s.rec.Partial() {
		return err
	}
	if allowPartial {
		s.rec.Whole = Point{}
		return nil
	}
	whole := s.rec.Whole
	err := s.copyFromHistory(ctx, whole)
	if compacted(err) {
		return fmt.Errorf("the copy of %s mixes revisions %d to %d, and its history is compacted: %s",
			s.rec.Name, whole.Source, s.rec.Ahead, partialRemedy)
	}
	return err
}

func (s *session) copyFromHistory(ctx context.Context, whole Point) error {
	past := s.dst.with(sampled)
	past.revision = whole.Destination
	intact, err := s.intactUntil(ctx, past)
	if err != nil {
		return err
	}
	s.src = past
	s.events.reset(whole.Source)
	s.rec.Replayed = 0
	if err := s.beginCopy(ctx, "a forced cut has rolled back a partly applied revision", 0); err != nil {
		return err
	}
	s.settled = intact
	err = past.scan(ctx, s.spans, func(p *page) error { return s.copy(ctx, p) })
	for err == nil && s.rec.Phase == Copying {
		err = s.drainQueue(ctx)
	}
	return err
}

// intactUntil returns the revision up to which no write of the past has been replaced. Restoring a key ranks it last, so
// all later writes have to be repeated too, but the earlier ones need not delay a failover.
func (s *session) intactUntil(ctx context.Context, past *store) (revision int64, _ error) {
	revision = past.revision
	lower := func(want, have *mvccpb.KeyValue) bool {
		switch {
		case want == nil:
		case want.CreateRevision != have.GetCreateRevision():
			revision = min(revision, want.CreateRevision-1)
		case want.ModRevision != have.ModRevision:
			revision = min(revision, want.ModRevision-1)
		}
		return true
	}
	err := past.scan(ctx, s.spans, func(p *page) error {
		return s.diff(ctx, p, lower, func(map[string]*mvccpb.KeyValue) error { return nil })
	})
	return revision, err
}
