package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// replicaOn returns a replica of a range with voters on nodes 1 to 3. keys is its span, as in "a-m".
func replicaOn(node ids.NodeID, id ids.RangeID, keys string, generation ids.Generation, term, index uint64) *Replica {
	start, end, _ := strings.Cut(keys, "-")
	d := &ids.Descriptor{
		ID: id, Generation: generation, Span: ids.Span{Start: ids.UserKey([]byte(start)), End: ids.UserKey([]byte(end))},
		Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 3}},
	}
	return &Replica{
		Node: node, ID: ids.ReplicaID(node), Desc: d, Voters: []uint64{1, 2, 3},
		Last: storage.EntryID{Term: term, Index: index}, Applied: index,
	}
}

func TestPlan(t *testing.T) {
	r := replicaOn
	for name, tc := range map[string]struct {
		replicas []*Replica
		want     string // range:keys@survivor
	}{
		"term before index": {[]*Replica{r(1, 3, "a-z", 1, 6, 90), r(2, 3, "a-z", 1, 7, 20)}, "3:a-z@2"},
		"then index":        {[]*Replica{r(1, 3, "a-z", 1, 7, 20), r(2, 3, "a-z", 1, 7, 21)}, "3:a-z@2"},
		"then the lowest":   {[]*Replica{r(2, 3, "a-z", 1, 7, 20), r(1, 3, "a-z", 1, 7, 20)}, "3:a-z@1"},
		"missed a split":    {[]*Replica{r(1, 3, "a-z", 1, 7, 20), r(2, 4, "m-z", 2, 6, 11)}, "3:a-m@1 4:m-z@2"},
		"missed a merge":    {[]*Replica{r(1, 3, "a-z", 4, 7, 20), r(2, 4, "m-z", 3, 6, 11)}, "3:a-z@1"},
		"uncommitted split before a healthy range": {
			[]*Replica{r(1, 5, "f-z", 9, 7, 20), r(2, 4, "m-z", 2, 6, 11), r(3, 4, "m-z", 2, 6, 11)}, "5:f-m@1 4:m-z@2",
		},
		"uncommitted split at a healthy range": {
			[]*Replica{r(1, 5, "m-z", 9, 7, 20), r(2, 4, "m-z", 2, 6, 11), r(3, 4, "m-z", 2, 6, 11)}, "4:m-z@2",
		},
		"uncommitted split within a healthy range": {
			[]*Replica{r(1, 5, "p-z", 9, 7, 20), r(2, 4, "m-z", 2, 6, 11), r(3, 4, "m-z", 2, 6, 11)}, "4:m-z@2",
		},
	} {
		p := NewPlan(tc.replicas)
		var got []string
		for _, g := range p.Ranges {
			d := p.Rebuilt(g)
			got = append(got, fmt.Sprintf("%d:%s-%s@%d", d.ID, ids.EtcdKey(d.Span.Start), ids.EtcdKey(d.Span.End), d.Replicas[0].Node))
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: got %v, want %s", name, got, tc.want)
		}
		if len(p.Gaps) != 3 { // the system space, and both ends of the user space
			t.Errorf("%s: gaps %v", name, p.Gaps)
		}
	}
}

// TestRebuiltOutranksDirectory: a recovered range absorbed range 4 and split again, and the survivor missed both.
func TestRebuiltOutranksDirectory(t *testing.T) {
	p := NewPlan([]*Replica{replicaOn(1, 4, "m-z", 2, 7, 20)})
	successor := replicaOn(2, 5, "m-z", skip+9, 7, 20).Desc
	p.Ranges[0].outrank([]*ids.Descriptor{successor})
	if d := p.Rebuilt(p.Ranges[0]); !d.Outlives(successor) {
		t.Errorf("%v does not displace %v", d, successor)
	}
}

func TestJointQuorum(t *testing.T) {
	r := replicaOn(1, 3, "a-z", 1, 7, 20)
	r.Desc.Replicas = append(r.Desc.Replicas, ids.ReplicaDesc{Node: 4, Replica: 4})
	r.Voters, r.Outgoing = []uint64{1, 2, 4}, []uint64{1, 2, 3}
	g := NewPlan([]*Replica{r}).Ranges[0]
	for other, want := range map[ids.NodeID]bool{2: true, 3: false, 4: false} {
		if got := g.Quorum(func(n ids.NodeID) bool { return n == 1 || n == other }); got != want {
			t.Errorf("nodes 1 and %d: %v", other, got)
		}
	}
}

func TestStarved(t *testing.T) {
	only := []*Replica{replicaOn(1, 3, "a-z", 1, 7, 20)}
	for name, tc := range map[string]struct {
		reports map[ids.NodeID]*response
		want    int
	}{
		"a replica is missing": {map[ids.NodeID]*response{1: {Replicas: only}, 2: {}}, 1},
		"a leader can send it": {map[ids.NodeID]*response{1: {Replicas: only, Leads: []ids.RangeID{3}}, 2: {}}, 0},
		"no node is down":      {map[ids.NodeID]*response{1: {Replicas: only}, 2: {}, 3: {}}, 0},
	} {
		if got := (&survey{Plan: NewPlan(only), reports: tc.reports}).starved(); len(got) != tc.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestSurveyRejected(t *testing.T) {
	v := &survey{reports: map[ids.NodeID]*response{}, members: map[ids.NodeID]Member{}}
	v.add(1, &response{Members: []Member{{ID: 1}, {ID: 2}}, Connected: []ids.NodeID{2}})
	err := v.complete(map[ids.NodeID]error{2: errors.New("call was not sent")})
	if want := "is connected to"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestStaleCatalogRejected(t *testing.T) {
	r := &run{survey: &survey{authVersion: 5, reports: map[ids.NodeID]*response{1: {}, 2: {}}}}
	both := []Member{{ID: 1}, {ID: 2}}
	for _, stale := range []*response{{AuthVersion: 4, Members: both}, {AuthVersion: 5, Members: both[:1]}} {
		if err := r.checkCatalog(stale, nil); err == nil || !strings.Contains(err.Error(), "salvage") {
			t.Errorf("%+v: %v", stale, err)
		}
	}
	if err := r.checkCatalog(&response{AuthVersion: 5, Members: both}, nil); err != nil {
		t.Error(err)
	}
}

// TestBallots: a node obeys only the newest recovery, and remembers that and the lost nodes across a restart.
func TestBallots(t *testing.T) {
	e, err := storage.Open(storage.Config{Dir: "/data", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	var fenced []ids.NodeID
	fence := func(_ context.Context, lost []ids.NodeID) error { fenced = lost; return nil }
	for _, tc := range []struct {
		req  request
		want error
	}{
		{request{Step: stepFence, Ballot: 1, Lost: []ids.NodeID{6}}, nil},
		{request{Step: stepFence, Ballot: 1, Lost: []ids.NodeID{5}}, errSuperseded},
		{request{Step: stepFence, Ballot: 2, Lost: []ids.NodeID{7}}, nil},
		{request{Step: stepRebuild, Ballot: 1}, errSuperseded},
		{request{Step: stepRebuild, Ballot: 2}, nil},
	} {
		s := &Service{cfg: Config{Data: e, Fence: fence}}
		if err := s.loadFence(); err != nil {
			t.Fatal(err)
		}
		if err := s.change(t.Context(), &tc.req, &response{}); !errors.Is(err, tc.want) {
			t.Errorf("%+v: %v", tc.req, err)
		}
		if !slices.Contains(fenced, 6) || slices.Contains(fenced, 5) {
			t.Errorf("after %+v: %+v", tc.req, s.fence.Load())
		}
	}
}

// TestPlanAvoidsQuarantined: a quarantined replica survives only if no other one has all its keys.
func TestPlanAvoidsQuarantined(t *testing.T) {
	at := func(node ids.NodeID, generation ids.Generation, end string, quarantined bool) *Replica {
		d := &ids.Descriptor{ID: 3, Generation: generation, Span: ids.Span{Start: ids.UserSpace.Start, End: ids.UserKey([]byte(end))}}
		d.Replicas = []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 3}, {Node: 5, Replica: 5}}
		r := &Replica{Node: node, ID: ids.ReplicaID(node), Desc: d, Quarantined: quarantined}
		r.Last.Index = uint64(node)
		return r
	}
	for name, tc := range map[string]struct {
		replicas []*Replica
		want     ids.NodeID
	}{
		"the best sound one":       {[]*Replica{at(1, 1, "m", false), at(3, 1, "m", true), at(2, 1, "m", false)}, 2},
		"the other missed a merge": {[]*Replica{at(1, 1, "m", false), at(3, 2, "z", true)}, 3},
		"alone":                    {[]*Replica{at(3, 1, "m", true)}, 3},
		"the other was removed":    {[]*Replica{at(4, 1, "m", false), at(5, 2, "m", true)}, 5},
	} {
		g := NewPlan(tc.replicas).Ranges[0]
		if got := g.Survivor.Node; got != tc.want {
			t.Errorf("%s: the survivor is on node %d, want %d", name, got, tc.want)
		}
		if (g.Discarded != nil) == g.Survivor.Quarantined { // the quarantined log is the longest in all cases
			t.Errorf("%s: the plan discards %v", name, g.Discarded)
		}
	}
}
