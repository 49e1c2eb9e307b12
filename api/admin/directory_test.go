package admin

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// lateDirectory has generation 2 of its range from a point in time on.
type lateDirectory struct {
	Directory
	from time.Time
}

func (l lateDirectory) Lookup(context.Context, []ids.Span) ([]*ids.Descriptor, error) {
	d := &ids.Descriptor{ID: ids.FirstUserRange, Generation: 2}
	if time.Now().Before(l.from) {
		d.Generation = 1
	}
	return descs{d}, nil
}

// TestWaitKnown: a split is answered when the directory has the new range.
func TestWaitKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		f := rangeFinder{dir: lateDirectory{from: begun.Add(50 * time.Millisecond)}}
		f.waitKnown(t.Context(), descs{{ID: ids.FirstUserRange, Generation: 2}})
		if took := time.Since(begun); took < 40*time.Millisecond || took >= knownWithin {
			t.Errorf("waited %v for something that came after 50 ms", took)
		}
	})
}

type fixedDirectory descs

func (d fixedDirectory) Descriptors(context.Context) ([]*ids.Descriptor, error) { return d, nil }

func (d fixedDirectory) Lookup(context.Context, []ids.Span) ([]*ids.Descriptor, error) {
	return slices.Clone(d), nil
}

func (d fixedDirectory) Range(_ context.Context, id ids.RangeID) (*ids.Descriptor, error) {
	for _, r := range d {
		if r.ID == id {
			return r, nil
		}
	}
	return nil, nil
}

// newerCache has one range for all keys, which is newer than anything in the directory.
type newerCache struct{ *ids.Descriptor }

func (newerCache) Learn(...*ids.Descriptor) {}

func (c newerCache) RangeOf(context.Context, []byte) (*ids.Descriptor, error) {
	return c.Descriptor, nil
}

// The directory has yet to record that range 4 was merged into range 3.
func TestRangeByIDAfterMerge(t *testing.T) {
	a, m, z := []byte("a"), []byte("m"), []byte("z")
	merged := &ids.Descriptor{ID: 3, Generation: 2, Span: ids.UserSpan(a, z)}
	f := rangeFinder{cache: newerCache{merged}, dir: fixedDirectory{
		{ID: ids.PlacementRange},
		{ID: 3, Generation: 1, Span: ids.UserSpan(a, m)},
		{ID: 4, Generation: 1, Span: ids.UserSpan(m, z)},
	}}
	if d, err := f.rangeByID(t.Context(), 3); d != merged || err != nil {
		t.Errorf("range 3 is %v, error %v", d, err)
	}
	for _, id := range []uint64{uint64(ids.PlacementRange), 4, 5} {
		if _, err := f.rangeByID(t.Context(), id); status.Code(err) != codes.NotFound {
			t.Errorf("range %d: error %v, want NotFound", id, err)
		}
	}
}
