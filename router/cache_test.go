package router

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestCacheFollowsRanges: a cache gets the descriptors of splits and merges in any order. It ends with the
// newest ranges, and reports whether it has learnt anything.
func TestCacheFollowsRanges(t *testing.T) {
	desc := func(id ids.RangeID, gen ids.Generation, start, end string) *ids.Descriptor {
		return &ids.Descriptor{ID: id, Generation: gen, Span: ids.UserSpan([]byte(start), []byte(end)),
			Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}}}
	}
	whole, left, right := desc(3, 1, "a", "z"), desc(3, 2, "a", "m"), desc(4, 2, "m", "z")
	frozen, both := desc(4, 3, "m", "z"), desc(3, 4, "a", "z")
	cutLeft, cutRight := desc(3, 5, "a", "m"), desc(5, 5, "m", "z")
	c := newCache(1)
	for i, step := range []struct {
		learn   *ids.Descriptor
		changed bool
		b, n    ids.RangeID // the range that then has these keys; 0: unknown
		before  ids.RangeID // the range that has the keys before m
	}{
		{whole, true, 3, 3, 3},
		{right, true, 0, 4, 0},
		{left, true, 3, 4, 3},
		{frozen, true, 3, 4, 3},
		{both, true, 3, 3, 3},
		{right, false, 3, 3, 3},
		{frozen, false, 3, 3, 3},
		{cutRight, true, 0, 5, 0},
		{frozen, false, 0, 5, 0},
		{cutLeft, true, 3, 5, 3},
		{both, false, 3, 5, 3},
	} {
		if changed := c.learn([]*ids.Descriptor{step.learn}); changed != step.changed {
			t.Errorf("step %d: learnt something: %v", i, changed)
		}
		id := func(r *Route) ids.RangeID {
			if r == nil {
				return 0
			}
			return r.desc.ID
		}
		b, n := id(c.lookup(ids.UserKey([]byte("b")))), id(c.lookup(ids.UserKey([]byte("n"))))
		before := id(c.before(ids.UserKey([]byte("m"))))
		if b != step.b || n != step.n || before != step.before {
			t.Errorf("step %d: b is in %d, n in %d, what is before m in %d; want %+v", i, b, n, before, step)
		}
	}
}
