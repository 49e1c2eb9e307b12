package claimfile

import (
	"reflect"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

func span(from, to string) ids.Span { return ids.Span{Start: []byte(from), End: []byte(to)} }

var sample = []Claim{{3, 4, 5, span("a", "m"), 900, 7}, {8, 9, 10, span("m", "z"), 11, 12}}

func TestTornFileIsIgnored(t *testing.T) {
	data := (&File{1, 2, 3, sample}).encode()
	for i := range data {
		flipped := slices.Clone(data)
		flipped[i] ^= 1
		for _, torn := range [][]byte{data[:i], flipped, make([]byte, i)} {
			if f, ok := decode(torn); ok {
				t.Errorf("%x is read as %+v", torn, f)
			}
		}
	}
}

func TestRecentStartsKeepTheirFiles(t *testing.T) {
	fs := vfs.NewMem()
	var want []File
	for n := uint64(1); n < 2*filesKept; n++ {
		r := Recorder{FS: fs, Dir: "/", Incarnation: n}
		for i := range uint64(2) { // the second version is shorter
			if err := r.write(n+i, sample[i:]); err != nil {
				t.Fatal(err)
			}
		}
		want = append(want, File{n, n, n + 1, sample[1:]})
	}
	if got, err := Read(fs, "/"); err != nil || !reflect.DeepEqual(got, want[len(want)-filesKept:]) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestSplitKeepsClaim(t *testing.T) {
	f := File{Claims: sample}
	if c := f.best(Claim{Span: span("f", "m"), Revision: 7}); c.Revision != 900 {
		t.Errorf("after a split: %+v", c)
	}
	if c := f.best(Claim{Span: span("a", "z"), Revision: 12}); c.Revision != 12 {
		t.Errorf("after a merge: %+v", c)
	}
}

// No request succeeds here, so the counts are upper limits.
func TestFollowersAskOncePerPeriod(t *testing.T) {
	const idle, busy, leaderless, added = 1, 2, 3, 4
	const periods = 4
	var f followers
	asked := map[ids.RangeID]int{}
	for current := range ids.Revision((1 + periods) * followerRounds) {
		replicas := []rangegroup.Status{
			{Descriptor: &ids.Descriptor{ID: idle}, Leader: 1},
			{Descriptor: &ids.Descriptor{ID: busy}, Leader: 1, Resolved: current},
			{Descriptor: &ids.Descriptor{ID: leaderless}},
		}
		if current > periods*followerRounds {
			replicas = append(replicas, rangegroup.Status{Descriptor: &ids.Descriptor{ID: added}, Leader: 1})
		}
		for _, d := range f.due(replicas, current+1) {
			asked[d.ID]++
		}
	}
	if want := (map[ids.RangeID]int{idle: periods, added: 1}); !reflect.DeepEqual(asked, want) {
		t.Errorf("requests by range: %v, want %v", asked, want)
	}
}
