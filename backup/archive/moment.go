package archive

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	timeLayout = "2006-01-02 15:04:05Z07:00"
	// futureSlack is how far a point in time may be ahead of this machine's clock.
	futureSlack = 2 * time.Second
)

// At returns the last known revision that was current at a time, and when that was observed. The answer can
// be much older than t, so callers show Moment.Time to the operator. A time in the future is an error.
func (a *Archive) At(ctx context.Context, t time.Time) (Moment, error) {
	l, err := a.list(ctx)
	if err != nil {
		return Moment{}, err
	}
	at, _, err := a.momentAt(ctx, l, t)
	return at, err
}

// PointAt is Point for the revision that At returns. Settings are those of the last backup up to t.
func (a *Archive) PointAt(ctx context.Context, span ids.Span, t time.Time) (*Point, error) {
	l, err := a.list(ctx)
	if err != nil {
		return nil, err
	}
	at, near, err := a.momentAt(ctx, l, t)
	if err != nil {
		return nil, err
	}
	p, err := a.search(ctx, l.refs, near.in.ref(), span, at.Revision, near.in.sameHistory)
	if err != nil {
		return nil, err
	}
	p.Time = at.Time
	a.setState(p, near.before)
	if near.in == near.before && near.before.sameHistory(near.after) {
		p.next, p.asked = near.after, t
	}
	return p, nil
}

// RepeatTime returns a time for which PointAt selects the same point, with the same choice of users.
func (p *Point) RepeatTime() time.Time {
	if p.next != nil {
		return p.asked
	}
	return p.Time
}

// neighbors are the backups around a time.
type neighbors struct {
	in     *Manifest // the one that recorded the moment
	before *Manifest // the last one up to the time, or nil
	after  *Manifest // the first one after it; nil if there is none, or if the time is exactly that of before
}

// momentAt is At, and also returns the backups around t.
func (a *Archive) momentAt(ctx context.Context, l *listing, t time.Time) (at Moment, near neighbors, err error) {
	if l.newest.Revision == 0 {
		return at, near, &GoneError{}
	}
	var in *Manifest
	before, after, err := a.around(ctx, l.refs, t)
	if before != nil {
		if at, in = (Moment{Time: before.Time, Revision: before.Revision}), before; at.Time.Equal(t) {
			return at, neighbors{in: in, before: before}, nil
		}
	}
	switch {
	case err != nil:
	case after == nil && time.Until(t) > futureSlack:
		err = fmt.Errorf("invalid point in time %s: it is in the future", t.Format(timeLayout))
	case after == nil:
		err = l.lost
	case after.Base > 0: // a lost base may have had the moment
		_, err = baseOf(ctx, l.refs, after, a.Manifest)
	}
	if err != nil {
		return Moment{}, near, err
	}
	if after != nil {
		for _, m := range after.Moments {
			if m.Time.After(t) {
				break // if a later revision has an earlier time, a clock was set back
			}
			later := m.Revision > at.Revision || in == before && !after.sameHistory(before)
			if later && m.Time.After(at.Time) {
				at, in = m, after
			}
		}
	}
	if in == nil {
		return at, near, fmt.Errorf("%s is before the first backup, which was made at %s",
			t.Format(timeLayout), after.Time.In(t.Location()).Format(timeLayout))
	}
	return at, neighbors{in: in, before: before, after: after}, nil
}

// around returns the last backup up to a time and the first one after it; either may be nil. It goes by the
// times in the manifests, because copying an archive changes those of the files. If damaged manifests lie
// between the two, it also returns an error.
func (a *Archive) around(ctx context.Context, refs []Ref, t time.Time) (before, after *Manifest, err error) {
	before, after, err = a.bisect(ctx, refs, t)
	if err != nil || len(refs) == 0 {
		return before, after, err
	}
	if wrong, err := a.misdated(ctx, refs, before, after); err != nil || !wrong {
		return before, after, err
	}
	return a.closest(ctx, refs, t)
}

// misdated looks for signs that a wrong clock has misled bisect, without reading all manifests.
func (a *Archive) misdated(ctx context.Context, refs []Ref, before, after *Manifest) (bool, error) {
	for i, r := range refs {
		if i > 0 && walltime.Ahead(refs[i-1].Written, r.Written) ||
			after != nil && compareRefs(r, after.ref()) == 0 && walltime.Ahead(after.Time, r.Written) {
			return true, nil
		}
	}
	var ends [2]*Manifest
	for i, r := range []Ref{refs[0], refs[len(refs)-1]} {
		var err error
		if ends[i], err = a.Manifest(ctx, r); err != nil && !isDamaged(err) {
			return false, err
		}
	}
	reversed := func(a, b *Manifest) bool { return a != nil && b != nil && walltime.Ahead(a.Time, b.Time) }
	return reversed(ends[0], before) || reversed(after, ends[1]), nil
}

// closest is around for backups whose times are out of order. It reads all manifests.
func (a *Archive) closest(ctx context.Context, refs []Ref, t time.Time) (before, after *Manifest, err error) {
	next := 0
	for i, r := range refs {
		m, err := a.Manifest(ctx, r)
		if err != nil && !isDamaged(err) {
			return nil, nil, err
		}
		if err == nil && !m.Time.After(t) && (before == nil || !m.Time.Before(before.Time)) {
			before, next = m, i+1
		}
	}
	if next < len(refs) {
		after, err = a.Manifest(ctx, refs[next])
	}
	return before, after, err
}

// bisect is around for backups whose times are in order.
func (a *Archive) bisect(ctx context.Context, refs []Ref, t time.Time) (before, after *Manifest, err error) {
	for len(refs) > 0 {
		var m *Manifest
		i := 0
		for n := range refs { // from the middle on, the first that can be read
			i = (len(refs)/2 + n) % len(refs)
			if m, err = a.Manifest(ctx, refs[i]); !isDamaged(err) {
				break
			}
		}
		switch {
		case err != nil:
			return before, after, err
		case m.Time.After(t):
			after, refs = m, refs[:i]
		default:
			before, refs = m, refs[i+1:]
		}
	}
	return before, after, nil
}
