package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestReadTogether: reads share the view only if it has what their claims need. The test writes a key after the view is
// pinned, so only a read with a view of its own finds it.
func TestReadTogether(t *testing.T) {
	for _, test := range []struct {
		name      string
		needed    func(applied uint64) []LogPosition
		republish bool
		shares    bool
	}{
		{"applied", func(i uint64) []LogPosition { return []LogPosition{{3, i}, {77, 1}} }, false, true},
		{"applied later", func(i uint64) []LogPosition { return []LogPosition{{3, i + 1}} }, false, false},
		{"one of two applied later", func(i uint64) []LogPosition { return []LogPosition{{3, i}, {3, i + 1}} }, false, false},
		{"not listed", func(uint64) []LogPosition { return nil }, false, false},
		{"changed since", func(i uint64) []LogPosition { return []LogPosition{{3, i}} }, true, false},
	} {
		w := idleLeader(t)
		w.h.register(w.r).Seal()
		w.h.ReadTogether(test.needed(w.r.applied.Index), func(reader Reader) {
			if reader.(*sharedView).view != nil {
				t.Errorf("%s: a view is pinned before any read", test.name)
			}
			if _, err := reader.Read(t.Context(), 3, span("first", ""), 1, eval.Query{}); err != nil {
				t.Fatal(err)
			}
			w.send(&pb.PutRequest{Key: []byte("late")})
			w.seq.answer(nil, 1)
			w.r.process(w.g)
			w.commitSome(10)
			if test.republish {
				w.r.publish()
			}
			part, err := reader.Read(t.Context(), 3, span("late", ""), w.seq.current, eval.Query{})
			if shares := len(part.KVs) == 0; err != nil || shares != test.shares {
				t.Errorf("%s: read %v, error %v", test.name, part.KVs, err)
			}
		})
	}
}
