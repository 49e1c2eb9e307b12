package admin

import (
	"cmp"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// lookUp returns at least the ranges that overlap the spans, sorted by ID.
func (s *Service) lookUp(ctx context.Context, spans ...ids.Span) ([]*ids.Descriptor, error) {
	dir, ok := s.deps.Directory.(optional.IndexedDirectory)
	if !ok {
		return s.deps.Directory.Descriptors(ctx)
	}
	ds, err := dir.Lookup(ctx, spans)
	slices.SortFunc(ds, func(a, b *ids.Descriptor) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(b.Generation, a.Generation))
	})
	return slices.CompactFunc(ds, func(a, b *ids.Descriptor) bool { return a.ID == b.ID }), err
}

// lookUpID returns at least the range with an ID, if the directory has it, and its neighbours.
func (s *Service) lookUpID(ctx context.Context, id ids.RangeID) ([]*ids.Descriptor, error) {
	dir, ok := s.deps.Directory.(optional.IndexedDirectory)
	if !ok {
		return s.deps.Directory.Descriptors(ctx)
	}
	switch d, err := dir.Range(ctx, id); {
	case d == nil:
		return nil, err
	case d.Span.Empty(): // the placement group
		return []*ids.Descriptor{d}, nil
	default:
		return s.lookUp(ctx, ids.Span{Start: d.Span.Start, End: ids.Next(d.Span.End)})
	}
}
