package adopt

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// changedMax limits the keys that are remembered for another comparison. Beyond it, all keys are compared.
const changedMax = 1 << 20

func same(a, b *mvccpb.KeyValue) bool {
	return (a == nil) == (b == nil) && a.GetLease() == b.GetLease() && bytes.Equal(a.GetValue(), b.GetValue())
}

// diff reports the keys of a page's span that are not equal in the destination, with nil for those that the page lacks.
func (s *session) diff(
	ctx context.Context, p *page, equal func(want, have *mvccpb.KeyValue) bool, report func(map[string]*mvccpb.KeyValue) error,
) error {
	rest := p.kvs
	return s.dst.scan(ctx, []gate.Span{p.Span}, func(have *page) error {
		want, got := map[string]*mvccpb.KeyValue{}, map[string]*mvccpb.KeyValue{}
		for ; len(rest) > 0 && have.Contains(rest[0].Key); rest = rest[1:] {
			want[string(rest[0].Key)] = rest[0]
		}
		for _, kv := range have.kvs {
			key := string(kv.Key)
			if got[key] = kv; want[key] == nil {
				want[key] = nil
			}
		}
		maps.DeleteFunc(want, func(key string, kv *mvccpb.KeyValue) bool { return equal(kv, got[key]) })
		if len(want) == 0 {
			return nil
		}
		return report(want)
	})
}

func firstKey(kvs map[string]*mvccpb.KeyValue) string {
	return slices.Min(slices.Collect(maps.Keys(kvs)))
}

// beginComparison starts a comparison of all keys.
func (s *session) beginComparison() {
	s.rec.Phase, s.rec.Cursor, s.rec.Keys, s.rec.Compared, s.scan = Comparing, nil, 0, Point{}, position{}
	clear(s.changed)
}

func (s *session) noteChange(key []byte, size int64) {
	if s.rec.Phase != Copying && len(s.changed) < changedMax && s.adopts(key) {
		s.changed[string(key)] = size
	}
}

// identical reports whether the last step has found the copy identical to the source.
func (s *session) identical() bool {
	return s.rec.Phase == Following && s.rec.Compared == Point{s.events.revision, s.audit.revision}
}

// compare compares the page, if there is one, and the keys that have changed on either side.
func (s *session) compare(ctx context.Context, p *page) error {
	if err := s.auditDestination(ctx); compacted(err) || len(s.changed) == changedMax {
		s.beginComparison()
		return nil
	} else if err != nil {
		return err
	}
	if s.rec.Phase == Comparing && !s.scan.done {
		err := s.diff(ctx, p, same, func(kvs map[string]*mvccpb.KeyValue) error {
			return s.differs(ctx, firstKey(kvs))
		})
		if err != nil {
			return err
		}
		s.advance(p)
	}
	err := s.compareChanged(ctx)
	switch {
	case compacted(err): // the next step compares the rest at a newer revision
		return nil
	case err == nil && (s.rec.Phase == Following || s.scan.done):
		s.rec.Phase, s.rec.Total, s.rec.Problem = Following, s.rec.Keys, ""
		s.rec.Compared = Point{s.events.revision, s.audit.revision}
		s.checkpoint()
	}
	return err
}

// auditDestination notes the keys that anyone has changed in the destination. Closing the prefix does not stop the
// revocation of a lease, for example.
func (s *session) auditDestination(ctx context.Context) error {
	h, err := s.dst.header(ctx, 0)
	if err != nil {
		return err
	}
	if s.rec.Phase == Comparing && !s.scan.passed(nil) {
		s.audit.reset(h.Revision)
	}
	for s.audit.revision < h.Revision {
		var events []*mvccpb.Event
		err := persist(ctx, func() (err error) { events, err = s.audit.next(ctx, h.Revision); return err })
		if err != nil {
			return err
		}
		for _, e := range events {
			if _, known := s.changed[string(e.Kv.Key)]; !known {
				s.noteChange(e.Kv.Key, pageBytes/blindValues)
			}
		}
	}
	return nil
}

// compareChanged compares the changed keys, about a page at a time.
func (s *session) compareChanged(ctx context.Context) error {
	for keys := slices.Sorted(maps.Keys(s.changed)); len(keys) > 0; {
		n := 0
		for total := int64(0); n < min(len(keys), pageKeysMax) && total < s.src.roundBytes; n++ {
			total += s.changed[keys[n]]
		}
		if err := s.compareKeys(ctx, keys[:n]); err != nil {
			return err
		}
		keys = keys[n:]
	}
	return nil
}

func (s *session) compareKeys(ctx context.Context, keys []string) error {
	want, err := s.src.get(ctx, keys, s.events.revision)
	if err != nil {
		return err
	}
	have, err := s.dst.get(ctx, keys, 0)
	if err != nil {
		return err
	}
	for i, key := range keys {
		if !same(want[i], have[i]) {
			return s.differs(ctx, key)
		}
		delete(s.changed, key)
	}
	return nil
}

// differs records a difference, and returns the error that ends the command: somebody should find out its cause.
func (s *session) differs(ctx context.Context, key string) error {
	if err := s.checkClosed(ctx); err != nil {
		return err
	}
	if s.rec.Phase != Copying { // the source may have been replaced during this step
		if _, err := s.nextEvents(ctx, s.events.revision); err != nil {
			return err
		}
	}
	problem := fmt.Sprintf("the key %.200q differs from the source at revision %d", s.rec.As+key, s.events.revision)
	if s.rec.Whole.Source != 0 { // the copy may be all that is left of that key
		return s.diverged(ctx, "%s, unless somebody has changed the copy or revoked a lease there", problem)
	}
	if err := s.overwrite(ctx, problem); err != nil {
		return err
	}
	return fmt.Errorf("%s: check who else writes it and whether the source was restored, and run pontoon adopt start %s to overwrite the copy",
		problem, s.rec.Name)
}
