package claimfile

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

func span(from, to string) ids.Span { return ids.Span{Start: []byte(from), End: []byte(to)} }

var sample = []Claim{{3, 4, 5, span("a", "m"), 900, 7}, {8, 9, 10, span("m", "z"), 11, 12}}

// A power failure may leave any prefix of a write, or garbage. Read then returns one of the last two versions.
func TestTornFileIsIgnored(t *testing.T) {
	older := File{Incarnation: 1, Claims: sample, Fences: []Fence{{1, 5}}, serial: 1}
	newer := File{Incarnation: 1, Claims: sample[1:], Fences: []Fence{{1, 6}, {2, 11}}, serial: 2}
	data := newer.encode()
	for i := range data {
		flipped := slices.Clone(data)
		flipped[i] ^= 1
		for _, torn := range [][]byte{data[:i], flipped, make([]byte, i)} {
			fs := vfs.NewMem()
			out, err := fs.Create(paths(fs, "/", 1)[1], vfs.WriteCategoryUnspecified)
			if err != nil {
				t.Fatal(err)
			}
			_, err = out.Write(slices.Clone(torn))
			if err = errors.Join(err, out.Close(), older.Write(fs, "/")); err != nil {
				t.Fatal(err)
			}
			if got, err := Read(fs, "/"); err != nil || !reflect.DeepEqual(got, []File{older}) {
				t.Errorf("%x is read as %+v, %v", torn, got, err)
			}
		}
	}
}

func TestFileOfEarlierRelease(t *testing.T) {
	want := File{Incarnation: 1, FirstEpoch: 2, LastEpoch: 3, Claims: sample}
	first, _ := cutBlock(want.encode())
	if got, ok := decode(appendBlock(nil, first)); !ok || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v", got, ok)
	}
}

func TestRecentStartsKeepTheirFiles(t *testing.T) {
	const writes = 3
	fs := vfs.NewCrashableMem()
	var want []File
	for n := uint64(1); n < 2*filesKept; n++ {
		r := Recorder{FS: fs, Dir: "/", Incarnation: n}
		for i := range uint64(writes) {
			r.file.Claims = sample[i/2:] // the last version is shorter
			if err := r.write(n + i); err != nil {
				t.Fatal(err)
			}
		}
		want = append(want, File{Incarnation: n, FirstEpoch: n, LastEpoch: n + writes - 1, Claims: sample[1:], serial: writes})
	}
	fs = fs.CrashClone(vfs.CrashCloneCfg{})
	if got, err := Read(fs, "/"); err != nil || !reflect.DeepEqual(got, want[len(want)-filesKept:]) {
		t.Errorf("%+v, %v", got, err)
	}
	if names, err := fs.List("/"); err != nil || len(names) != 2*filesKept {
		t.Errorf("%v, %v", names, err)
	}
}

func TestFencesAreBounded(t *testing.T) {
	var f File
	const last = 10 * fencesMax
	for i := range uint64(last + 1) {
		f.addFence(Fence{Version: i, Revision: ids.Revision(2 * i)})
		f.addFence(Fence{Version: i, Revision: ids.Revision(2*i + 1)})
	}
	if n := len(f.Fences); n > fencesMax || f.Fences[0] != (Fence{0, 1}) || f.Fences[n-2] != (Fence{last - 1, 2*last - 1}) {
		t.Errorf("%v", f.Fences)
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
		for _, d := range f.due(replicas, current+1, false) {
			asked[d.ID]++
		}
	}
	if want := (map[ids.RangeID]int{idle: periods, added: 1}); !reflect.DeepEqual(asked, want) {
		t.Errorf("requests by range: %v, want %v", asked, want)
	}
}

// The first response may be below a lock. A replica that has reached the revision never asks.
func TestNodeWithEveryRangeAsksTwice(t *testing.T) {
	const current = 5
	replicas := []rangegroup.Status{
		{Descriptor: &ids.Descriptor{ID: 1}, Leader: 1, Resolved: current - 1},
		{Descriptor: &ids.Descriptor{ID: 2}, Leader: 1, Resolved: current},
	}
	var f followers
	var requests []int
	for range 4 {
		requests = append(requests, len(f.due(replicas, current, true)))
	}
	if want := []int{1, 1, 0, 0}; !slices.Equal(requests, want) {
		t.Errorf("requests by round: %v, want %v", requests, want)
	}
}

func TestFenceIsRequestedOncePerWrite(t *testing.T) {
	replicas := []rangegroup.Status{
		{Descriptor: &ids.Descriptor{ID: 1}, Leader: 1, MaxRevision: 7},
		{Descriptor: &ids.Descriptor{ID: 2}, Leader: 1, MaxRevision: 6},
	}
	var f followers
	got := []*ids.Descriptor{f.unfenced(replicas, 7), f.unfenced(replicas, 5), f.unfenced(replicas, 5)}
	if want := []*ids.Descriptor{nil, replicas[0].Descriptor, nil}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
