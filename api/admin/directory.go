package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// rangeFinder finds ranges by key or ID. The directory is updated asynchronously, so the node's range cache may have
// a newer descriptor.
type rangeFinder struct {
	dir   Directory
	cache rangeCache
}

// rangeCache is implemented by *router.Client.
type rangeCache interface {
	Learn(ds ...*ids.Descriptor)
	RangeOf(ctx context.Context, key []byte) (*ids.Descriptor, error)
}

// lookUp returns at least the ranges that overlap the spans, sorted by ID.
func (f *rangeFinder) lookUp(ctx context.Context, spans ...ids.Span) ([]*ids.Descriptor, error) {
	ds, err := f.dir.Lookup(ctx, spans)
	slices.SortFunc(ds, func(a, b *ids.Descriptor) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(b.Generation, a.Generation))
	})
	return slices.CompactFunc(ds, func(a, b *ids.Descriptor) bool { return a.ID == b.ID }), err
}

// lookUpID returns at least the range with an ID, if the directory has it, and its neighbours.
func (f *rangeFinder) lookUpID(ctx context.Context, id ids.RangeID) ([]*ids.Descriptor, error) {
	switch d, err := f.dir.Range(ctx, id); {
	case d == nil:
		return nil, err
	case d.Span.Empty(): // the placement group
		return []*ids.Descriptor{d}, nil
	default:
		return f.lookUp(ctx, ids.Span{Start: d.Span.Start, End: ids.Next(d.Span.End)})
	}
}

// refresh updates this node's cached routes to a span from the directory.
func (f *rangeFinder) refresh(ctx context.Context, span ids.Span) error {
	ds, err := f.lookUp(ctx, span)
	if err == nil {
		f.cache.Learn(ds...)
	}
	return err
}

// rangeAt returns the range that holds an addressed key. It uses the newest descriptor that the directory or
// this node has.
func (f *rangeFinder) rangeAt(ctx context.Context, key []byte) (*ids.Descriptor, error) {
	if err := f.refresh(ctx, ids.Span{Start: key, End: ids.Next(key)}); err != nil {
		return nil, err
	}
	return f.cache.RangeOf(ctx, key)
}

// rangeByID is rangeAt for a range ID.
func (f *rangeFinder) rangeByID(ctx context.Context, id uint64) (*ids.Descriptor, error) {
	ds, err := f.lookUpID(ctx, ids.RangeID(id))
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(ds, func(d *ids.Descriptor) bool { return uint64(d.ID) == id && !d.Span.Empty() })
	if i < 0 {
		return nil, errNoRange(id)
	}
	f.cache.Learn(ds...)
	d, err := f.cache.RangeOf(ctx, ds[i].Span.Start)
	if err == nil && uint64(d.ID) != id {
		err = errNoRange(id) // it was merged into a neighbor
	}
	return d, err
}

func errNoRange(id uint64) error {
	return status.Errorf(codes.NotFound, "pontoon: there is no range %d", id)
}

// knownWithin is how long a change waits to appear in the directory, which is updated asynchronously. After that, it
// is reported as successful anyway.
const knownWithin = 2 * time.Second

// waitKnown waits until the directory has the ranges that resulted from a change, so that the next lookup on any node
// shows them.
func (f *rangeFinder) waitKnown(ctx context.Context, after []*ids.Descriptor) {
	ctx, cancel := context.WithTimeout(ctx, knownWithin)
	defer cancel()
	var spans []ids.Span
	for _, d := range after {
		spans = append(spans, d.Span)
	}
	for {
		ds, err := f.lookUp(ctx, spans...)
		missing := slices.ContainsFunc(after, func(d *ids.Descriptor) bool {
			return !slices.ContainsFunc(ds, func(k *ids.Descriptor) bool { return k.ID == d.ID && k.Generation >= d.Generation })
		})
		if err == nil && !missing || !clock.Sleep(ctx, 10*time.Millisecond) {
			return
		}
	}
}
