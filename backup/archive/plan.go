package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Point is a revision at which the archive can be read.
type Point struct {
	Revision ids.Revision
	// Floor is the compaction floor: earlier revisions cannot be read from the same pieces.
	Floor ids.Revision
	// Leases are those that may have existed at the revision. It may lack one that ended before the next
	// backup was complete, if the cluster had forgotten it by then.
	Leases []Lease
	Bytes  int64 // total size of the pieces
	// Time is when the revision is known to have been current; zero if that was not recorded.
	Time time.Time
	// StateTime is the time of the backup that provides users and settings, which have no revisions.
	StateTime time.Time
	// Gaps is nil unless the point is of an incomplete backup. The missing keys read as if they did not exist.
	Gaps *Gaps

	// records is Leases, but has an ID once for each namespace that it was listed in, newest first.
	records []Lease

	layers []layer   // newest first
	top    *Manifest // the newest backup of the layers
	// surviving has all leases that still have keys in layers[survivingFrom:]. nil means unknown.
	surviving     map[int64]bool
	survivingFrom int
	// suspect says that reading is likely to fail: a backup is marked as corrupt, or is for other recipients.
	suspect bool
	// state provides users and settings. If it cannot be read, stateErr says why; keys can still be restored.
	state    *Manifest
	stateErr error
	// next is the backup after state, if the point is at state's revision but was chosen by a later time, which is asked.
	// Users change without a new revision.
	next  *Manifest
	asked time.Time
}

// layer is what one backup contributes: parts of its pieces, in key order.
type layer []part

type part struct {
	piece    Piece
	revision ids.Revision // of the piece's backup
	span     ids.Span
}

// GoneError says that an archive cannot show a revision.
type GoneError struct {
	Revision, Oldest, Newest ids.Revision // the latter are 0 if there is no backup
}

func (e *GoneError) Error() string {
	if e.Newest == 0 {
		return "the location has no backups: check its name and that it is mounted, or run `pontoon backup create`"
	}
	return fmt.Sprintf("revision %d is not in the backups, which cover revisions %d to %d",
		e.Revision, e.Oldest, e.Newest)
}

// Point finds the pieces needed to read a span at a revision, and verifies that they have all of its history. Revision
// 0 means the newest backup.
//
// Of several backups of a revision it takes the first, so that later backups do not change the result.
func (a *Archive) Point(ctx context.Context, span ids.Span, at ids.Revision) (*Point, error) {
	l, err := a.list(ctx)
	switch {
	case err != nil:
		return nil, err
	case l.lost != nil && (at == 0 || firstAt(l.refs, at) == len(l.refs)):
		return nil, l.lost
	case len(l.refs) == 0:
		return nil, &GoneError{Revision: at}
	case at < 0 || at > l.newest.Revision:
		return nil, &GoneError{Revision: at, Oldest: l.refs[0].Revision, Newest: l.newest.Revision}
	case at > 0:
		return a.pointOf(ctx, l.refs, span, at)
	}
	m, err := a.Manifest(ctx, l.newest)
	if err != nil {
		return nil, err
	}
	p, err := a.search(ctx, l.refs, l.newest, span, m.Revision, m.sameHistory)
	if err != nil {
		return nil, err
	}
	p.Time, p.state, p.StateTime = m.Time, m, m.Time
	return p, nil
}

// pointOf is Point for a revision that is not above the last backup.
func (a *Archive) pointOf(ctx context.Context, refs []Ref, span ids.Span, at ids.Revision) (*Point, error) {
	i := firstAt(refs, at)
	first, firstErr := a.Manifest(ctx, refs[i])
	before, beforeErr := first, firstErr // the last backup up to the revision
	if refs[i].Revision > at {
		if before, beforeErr = nil, nil; i > 0 {
			before, beforeErr = a.Manifest(ctx, refs[i-1])
		}
	}
	for _, err := range []error{firstErr, beforeErr} {
		if err != nil && !isDamaged(err) {
			return nil, err
		}
	}
	p, err := a.search(ctx, refs, refs[i], span, at, func(m *Manifest) bool {
		return m.Revision == at || m.sameHistory(cmp.Or(first, before))
	})
	switch {
	case err != nil:
		return nil, err
	case p.top.Revision == at:
		p.Time = p.top.Time
		a.setState(p, nil)
	case beforeErr != nil:
		p.stateErr = beforeErr
	default:
		a.setState(p, before)
	}
	return p, nil
}

// setState chooses the backup that provides users and settings. That is before, the last backup up to the
// point, unless it is nil, of another history, or for other recipients.
func (a *Archive) setState(p *Point, before *Manifest) {
	p.state = before
	if before == nil || compareRefs(p.top.ref(), before.ref()) > 0 &&
		(!p.top.sameHistory(before) || !a.canDecrypt(before) && a.canDecrypt(p.top)) {
		p.state = p.top
	}
	p.StateTime = p.state.Time
}

// search returns the point from the chain of first, or of another backup that accept allows.
//
// The first backup that has the revision may be unusable: its chain may be broken or encrypted for a lost key, or the
// revision may have been compacted before it was made. Another one can have the same history.
func (a *Archive) search(
	ctx context.Context, refs []Ref, first Ref, span ids.Span, at ids.Revision, accept func(*Manifest) bool,
) (*Point, error) {
	marked, err := a.refs(ctx, corruptDir)
	if err != nil {
		return nil, err
	}
	tops := []Ref{first}
	for _, r := range refs[firstAt(refs, at):] {
		if r.Base < at && compareRefs(r, first) != 0 { // the chain of a later increment leads through one of these anyway
			tops = append(tops, r)
		}
	}
	var why error
	var suspect *Point
	for i, top := range tops {
		p, err := a.point(ctx, refs, marked, top, span, at)
		switch {
		case err != nil && !isDamaged(err) && !isLocked(err) && !errors.As(err, new(*GoneError)):
			return nil, err
		case err != nil:
			why = cmp.Or(why, err)
		case i > 0 && !accept(p.top):
		case !p.suspect:
			return p, nil
		default:
			suspect = cmp.Or(suspect, p)
		}
	}
	if suspect != nil {
		return suspect, nil // the bad file may not be needed, and reading it gives the best error
	}
	return nil, why
}

// point is Point with the chain of one backup.
func (a *Archive) point(
	ctx context.Context, refs, marked []Ref, top Ref, span ids.Span, at ids.Revision,
) (*Point, error) {
	p := &Point{Revision: at}
	open := []ids.Span{span} // keys whose history needs older backups
	var locked error
	err := a.chain(ctx, refs, top, func(m *Manifest) (more bool) {
		if m.locked() {
			locked = a.errLocked(m)
			return false
		}
		p.top = cmp.Or(p.top, m)
		if !p.suspect && hasRef(marked, m.ref()) {
			p.suspect = !a.markedRestorable(ctx, m.ref())
		}
		p.addLeases(m)
		p.Floor = max(p.Floor, min(m.TenantDeleted, at)) // see deleted.go
		var l layer
		l, open = m.cover(open)
		for _, part := range l {
			p.Floor = max(p.Floor, part.piece.Floor)
			p.Bytes += part.piece.Size
		}
		p.layers = append(p.layers, l)
		return len(open) > 0
	})
	if err = cmp.Or(err, locked); err != nil {
		return nil, err
	}
	if p.Floor > at {
		return nil, &GoneError{Revision: at, Oldest: p.Floor, Newest: refs[len(refs)-1].Revision}
	}
	p.suspect, p.Gaps = p.suspect || !a.canDecrypt(p.top), p.top.Gaps
	p.Leases = slices.Concat(p.revokedLater(), p.Leases) // first, because their IDs may have been granted again
	slices.SortStableFunc(p.Leases, func(a, b Lease) int { return cmp.Compare(a.ID, b.ID) })
	p.records = slices.CompactFunc(slices.Clone(p.Leases), func(a, b Lease) bool {
		return a.ID == b.ID && a.Owner.Namespace == b.Owner.Namespace
	})
	p.Leases = slices.CompactFunc(p.Leases, func(a, b Lease) bool { return a.ID == b.ID })
	return p, nil
}

// cover returns the parts of the pieces that lie in spans, which are in key order. rest are the spans for
// which the base is needed, too.
func (m *Manifest) cover(spans []ids.Span) (l layer, rest []ids.Span) {
	i := 0
	for _, s := range spans {
		for i > 0 && bytes.Compare(m.Pieces[i-1].End, s.Start) > 0 {
			i--
		}
		for ; i < len(m.Pieces) && bytes.Compare(m.Pieces[i].Start, s.End) < 0; i++ {
			p := &m.Pieces[i]
			both := p.span().Intersect(s)
			if both.Empty() {
				continue
			}
			if p.Name != "" || p.From == 0 {
				l = append(l, part{piece: *p, revision: m.Revision, span: both}) // a copy, so that the manifest can be freed
			}
			if p.From == 0 {
				continue
			}
			if n := len(rest); n > 0 && bytes.Equal(rest[n-1].End, both.Start) {
				rest[n-1].End = both.End
			} else {
				rest = append(rest, both)
			}
		}
	}
	return l, rest
}
