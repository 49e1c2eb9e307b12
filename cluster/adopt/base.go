package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func checkBase(base int64) error {
	if base > gate.RevisionMax {
		return errors.New("the source's revision is too high to adopt: migrate it in place")
	}
	return nil
}

// raise skips the destination's revisions up to a base.
func (s *session) raise(ctx context.Context, base int64) error {
	return persist(ctx, func() error {
		h, err := s.dst.header(ctx, 0)
		if err != nil || h.Revision >= base {
			return err
		}
		err = s.dst.set(ctx, gate.RevisionSetting, strconv.AppendInt(nil, base, 10))
		return cmp.Or(err, status.Error(codes.Unavailable, "the destination has not raised its revision"))
	})
}

// BaseAtCut returns Base, or a higher one if the source has come close to it, as by a jump of its own.
func (r *Record) BaseAtCut() int64 {
	if r.Clone || r.Highest+jump.Adoption/2 < r.Base {
		return r.Base
	}
	return jump.Base(r.Highest)
}

// JumpWarning says what a jump to a revision means for the destination's backups.
func JumpWarning(base int64) string {
	text := fmt.Sprintf("This cluster's revision will skip to %d, which cannot be undone.", base)
	if restoresPass := base+jump.Adoption < jump.Past(0, time.Now()); restoresPass {
		return text
	}
	return text + fmt.Sprintf("\nWarning: take a new backup afterwards. Restoring an older one needs --bump-revision %d.", jump.BumpPast(base))
}

// rebase moves a complete copy above BaseAtCut, by putting its keys again. That waits for the cut, because two clusters
// with standbys of each other would otherwise jump forever.
func (s *session) rebase(ctx context.Context) error {
	base := s.rec.BaseAtCut()
	if base == s.rec.Base && s.rec.Rebasing == 0 {
		return nil
	}
	if err := checkBase(base); err != nil {
		return err
	}
	s.adopter.Notice(fmt.Sprintf("%s: rewriting all keys, because the source has reached revision %d. %s", s.rec.Name, s.rec.Highest, JumpWarning(base)))
	if err := s.raise(ctx, base); err != nil {
		return err
	}
	raised := time.Now()
	if err := s.rewriteAll(ctx, base); err != nil {
		return err
	}
	s.rec.Base, s.rec.Raised, s.rec.Rebasing = base, raised, 0
	if s.rec.Phase != Copying {
		s.beginComparison()
	}
	return s.commit(ctx)
}

// rewriteAll puts the keys again, until all are above a base. It takes a second pass if the base has risen since an
// interrupted one began.
func (s *session) rewriteAll(ctx context.Context, base int64) error {
	for {
		if s.rec.Rebasing == 0 {
			if err := s.commit(ctx); err != nil {
				return err
			}
			s.rec.Rebasing = s.revision
		}
		if err := s.rewriteRest(ctx, base); err != nil || s.rec.Rebasing >= base {
			return err
		}
		s.rec.Rebasing = 0
	}
}

// rewriteRest puts the keys that the current pass has not reached, in the order of their mod revisions. All that it has
// reached rank before them, so it can resume without any history.
func (s *session) rewriteRest(ctx context.Context, base int64) error {
	var queue changeQueue
	defer queue.clear()
	err := s.dst.with(sampled).scan(ctx, s.spans, func(p *page) error {
		for _, kv := range p.kvs {
			reached := kv.ModRevision > s.rec.Rebasing
			if reached || kv.ModRevision > base && !s.rec.ordered(kv) {
				continue
			}
			if err := queue.add(change{revision: kv.ModRevision, kind: update, kv: kv}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for queue.length > 0 {
		changes, _, err := queue.take(pageKeysMax)
		if err != nil {
			return err
		}
		if err := s.checkClosed(ctx); err != nil {
			return err
		}
		if err := s.replay(ctx, changes); err != nil {
			return err
		}
	}
	return nil
}
