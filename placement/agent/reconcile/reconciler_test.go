package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const self ids.NodeID = 1

// fake is a node's replicas and the directory. It records what the reconciler does.
type fake struct {
	local      map[ids.RangeID]Replica
	listed     []*ids.Descriptor
	err        error
	onLookup   func()
	recovering bool

	actions          []string
	passes, lookedUp int
}

func newFake(local ...Replica) (*fake, *Reconciler) {
	f := &fake{local: map[ids.RangeID]Replica{}, onLookup: func() {}}
	for _, own := range local {
		f.local[own.Desc.ID] = own
	}
	return f, New(Config{
		Replicas: f, Directory: f, Learn: func(...*ids.Descriptor) {}, Logger: zap.NewNop(),
		Recovering: func() bool { return f.recovering },
	})
}

func (f *fake) All() []Replica { return slices.Collect(maps.Values(f.local)) }

func (f *fake) Get(id ids.RangeID) (Replica, bool) {
	own, ok := f.local[id]
	return own, ok
}

func (f *fake) Delete(_ ids.RangeID, id ids.ReplicaID) {
	f.actions = append(f.actions, fmt.Sprint("delete ", id))
}

func (f *fake) Outlived(ids.RangeID, *ids.Descriptor) error {
	f.actions = append(f.actions, "outlived")
	return nil
}

func (f *fake) LearnChange(d *ids.Descriptor) {
	if d.Generation > f.local[d.ID].Desc.Generation {
		f.actions = append(f.actions, "learn")
	}
}

func (f *fake) Listing(_ context.Context, theirs uint64) (*pontoonpb.ReplicaListing, error) {
	if f.passes++; f.err != nil {
		return nil, f.err
	}
	var digest inventory.Digest
	l := &pontoonpb.ReplicaListing{}
	for _, d := range f.listed {
		if r, ok := d.On(self); ok {
			if r.Learner {
				r.Replica = 0
			}
			digest.Add(d.ID, d.Generation)
			l.Ranges, l.Generations = append(l.Ranges, uint64(d.ID)), append(l.Generations, uint64(d.Generation))
			l.Voters = append(l.Voters, uint64(r.Replica))
		}
	}
	if uint64(digest) == theirs {
		return &pontoonpb.ReplicaListing{Same: true}, nil
	}
	return l, nil
}

func (f *fake) Lookup(_ context.Context, spans []ids.Span) ([]*ids.Descriptor, error) {
	f.lookedUp += len(spans)
	f.onLookup()
	return slices.DeleteFunc(slices.Clone(f.listed), func(d *ids.Descriptor) bool { return d.ID == ids.PlacementRange }), nil
}

func (f *fake) Range(_ context.Context, id ids.RangeID) (*ids.Descriptor, error) {
	if i := slices.IndexFunc(f.listed, func(d *ids.Descriptor) bool { return d.ID == id }); i >= 0 {
		return f.listed[i], nil
	}
	return nil, nil
}

// desc describes a range with keys such as "a-m". mine is its replica on this node, or 0.
func desc(id ids.RangeID, keys string, generation ids.Generation, mine ids.ReplicaID) *ids.Descriptor {
	start, end, _ := strings.Cut(keys, "-")
	d := &ids.Descriptor{
		ID: id, Span: ids.Span{Start: []byte(start), End: []byte(end)}, Generation: generation,
		Replicas: []ids.ReplicaDesc{{Node: 2, Replica: 2}},
	}
	if mine != 0 {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: self, Replica: mine})
	}
	return d
}

func mustPass(t *testing.T, r *Reconciler) {
	t.Helper()
	if _, err := r.pass(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestPass(t *testing.T) {
	data, group := Replica{Desc: desc(4, "m-z", 5, 7), ID: 7}, Replica{Desc: desc(1, "m-z", 5, 7), ID: 7}
	for _, tc := range []struct {
		name   string
		own    Replica
		listed *ids.Descriptor
		want   string
	}{
		{"current", data, data.Desc, ""},
		{"lagging", data, desc(4, "m-z", 6, 7), "learn"},
		{"removed", data, desc(4, "m-z", 6, 0), "delete 7"},
		{"removed and added again", data, desc(4, "m-z", 8, 9), "delete 7"},
		{"has applied its removal", Replica{Desc: desc(4, "m-z", 6, 0), ID: 7}, desc(4, "m-z", 6, 0), "delete 7"},
		{"stopped but listed", Replica{Desc: data.Desc, ID: 7, Stopped: true}, data.Desc, ""},
		{"directory lacks the addition", data, desc(4, "m-z", 4, 0), ""},
		{"directory lacks the split", data, desc(3, "a-z", 4, 0), ""},
		{"directory has half of the split", data, desc(3, "a-m", 9, 0), ""},
		{"merged away", data, desc(3, "a-z", 7, 0), "outlived"},
		{"merged and split again", data, desc(5, "m-z", 8, 7), "outlived"},
		{"placement replica awaits a quorum", group, desc(1, "", 6, 0), "learn"},
		{"stopped placement replica", Replica{Desc: group.Desc, ID: 7, Stopped: true}, desc(1, "", 6, 0), "delete 7"},
		{"placement replica shares the span of a lease range", group, desc(2, "m-z", 9, 0), ""},
	} {
		f, r := newFake(tc.own)
		f.listed = []*ids.Descriptor{tc.listed}
		mustPass(t, r)
		if got := strings.Join(f.actions, ", "); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

// TestSuccessorStays: during a lookup, the node gets a new replica that the directory does not list yet.
func TestSuccessorStays(t *testing.T) {
	f, r := newFake(Replica{Desc: desc(3, "a-z", 5, 1), ID: 1})
	f.listed = []*ids.Descriptor{desc(3, "a-z", 6, 0)}
	f.onLookup = func() { f.local[3] = Replica{Desc: desc(3, "a-z", 8, 7), ID: 7} }
	if mustPass(t, r); len(f.actions) > 0 || f.lookedUp != 1 {
		t.Errorf("%d lookups led to %q", f.lookedUp, f.actions)
	}
}

// TestRecoveryKeepsFrozenReplica: the directory has a merge that only lost nodes applied. Once a recovery has rebuilt
// the left range, Outlived would delete the last replica of the right one.
func TestRecoveryKeepsFrozenReplica(t *testing.T) {
	right := desc(4, "m-z", 5, 7)
	right.Frozen = &ids.Merge{Left: 3, Generation: 5}
	for _, before := range []bool{false, true} {
		for _, after := range []bool{false, true} {
			f, r := newFake(Replica{Desc: right, ID: 7})
			f.listed, f.recovering = []*ids.Descriptor{desc(3, "a-z", 6, 7)}, before
			f.onLookup = func() { f.recovering = after }
			mustPass(t, r)
			if kept := len(f.actions) == 0; kept != (before || after) {
				t.Errorf("recovering before the lookup: %v, after it: %v: got %q", before, after, f.actions)
			}
		}
	}
}

func TestOnlyDifferencesAreLookedUp(t *testing.T) {
	f, r := newFake()
	for id := ids.RangeID(3); id < 10_003; id++ {
		d := desc(id, fmt.Sprintf("%05d-%05d", id, id+1), 1, 7)
		f.local[id], f.listed = Replica{Desc: d, ID: 7}, append(f.listed, d)
	}
	mustPass(t, r)
	f.listed[0] = desc(3, "00003-00004", 2, 0)
	if mustPass(t, r); f.lookedUp != 1 || !slices.Equal(f.actions, []string{"delete 7"}) {
		t.Errorf("%d lookups led to %q", f.lookedUp, f.actions)
	}
}

func TestFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stopped, voter, learner := desc(3, "a-b", 1, 7), desc(4, "b-c", 1, 8), desc(5, "c-d", 1, 9)
		learner.Replicas[1].Learner = true
		f, r := newFake(Replica{Desc: stopped, ID: 7, Stopped: true})
		f.listed = []*ids.Descriptor{stopped, voter, learner}
		expect := func(when string, directory error, want ...uint64) {
			t.Helper()
			f.err = directory
			_, _ = r.pass(t.Context())
			var got []uint64
			for _, failed := range r.Failed() {
				got = append(got, failed.Replica)
			}
			if !slices.Equal(got, want) || (r.Check() == nil) != (len(want) == 0) {
				t.Errorf("%s: replicas %v have failed (%v), want %v", when, got, r.Check(), want)
			}
			time.Sleep(missingAfter)
		}
		down := errors.New("unreachable")
		expect("without the directory", down, 7)
		expect("at the first absence", nil, 7)
		expect("while the absence is unconfirmed", down, 7)
		expect("once it has lasted", nil, 7, 8)
		f.local = map[ids.RangeID]Replica{4: {Desc: voter, ID: 8}}
		expect("after the repair", down)
	})
}

func TestKicksAreRateLimited(t *testing.T) {
	for mine, want := range map[ids.ReplicaID]int{7: 2, 0: 2 * kickSpeedup} {
		synctest.Test(t, func(t *testing.T) {
			f, r := newFake(Replica{Desc: desc(3, "a-z", 5, 7), ID: 7})
			ctx, cancel := context.WithTimeout(t.Context(), 2*restMin-time.Millisecond)
			defer cancel()
			go func() {
				for ; ctx.Err() == nil; time.Sleep(restMin / 100) {
					r.Observe(desc(3, "a-z", 6, mine))
				}
			}()
			if r.Run(ctx); f.passes != want {
				t.Errorf("descriptors with replica %d caused %d passes, want %d", mine, f.passes, want)
			}
			time.Sleep(restMin)
		})
	}
}
