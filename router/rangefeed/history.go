package rangefeed

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/watch"
)

// resolveAgain is the pause before a leader is asked again about a transaction that is not decided yet.
const resolveAgain = 10 * time.Millisecond

// Versions is VersionsOf for backups, which need neither hints nor previous versions.
func (s *Source) Versions(
	ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
	fn func(*watch.Event) bool,
) error {
	return s.VersionsOf(ctx, watch.RangeRead{Range: d, Span: span, Index: index}, from, to, false, fn)
}

// History calls fn for all versions in (floor, to] of the part of span that lies in the range, and for the
// last version of each key at or below floor, until fn returns false. The order, the state that is read and
// the errors are those of Versions.
func (s *Source) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64,
	fn func(*watch.Event) bool,
) error {
	return s.versions(ctx, d, rangegroup.Past{
		Range: d.ID, Generation: d.Generation, Index: index, Span: span.Intersect(d.Span),
		From: floor, To: to, Base: true,
	}, fn)
}

// Resolved waits until all versions of a range at or below a revision are final. A replica that has applied
// the returned index has them.
func (s *Source) Resolved(
	ctx context.Context, d *ids.Descriptor, at ids.Revision,
) (index uint64, err error) {
	for {
		claims := make(chan watch.Claim, 1)
		s.Resolve([]*ids.Descriptor{d}, func(c watch.Claim) { claims <- c })
		select {
		case c := <-claims:
			if c.Err != nil || c.Revision >= at {
				return c.Index, c.Err
			}
		case <-ctx.Done():
			return 0, ctx.Err()
		}
		if !clock.Sleep(ctx, resolveAgain) {
			return 0, ctx.Err()
		}
	}
}
