package overview

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestRows(t *testing.T) {
	s := parseState(t, `n1
n2
n3 silent=41s
range 2 - - n1*
range 3 - /registry/pods/a n1* n2 n3
range 4 /registry/pods/a /registry/pods/k n2* n1
range 5 /registry/pods/k /registry/secrets/a n2* n1
range 6 /registry/secrets/a max n1* n2
set replicas=1`)
	s.Cluster.Ranges[0].Desc.Span = ids.SystemSpan
	for i := range s.Cluster.Ranges {
		s.Cluster.Ranges[i].Writes, s.Cluster.Ranges[i].Bytes = float64(i%3), uint64(100*i)
	}
	for _, tc := range []struct {
		search string
		order  pontoonpb.RangesRequest_Order
		want   string
	}{
		{"", pontoonpb.RangesRequest_KEY, "2 3 4 5 6"},
		{"", pontoonpb.RangesRequest_LOAD, "4 3 6 2 5"},
		{"", pontoonpb.RangesRequest_SIZE, "6 5 4 3 2"},
		{"", pontoonpb.RangesRequest_PROBLEMS, "3"},
		{"5", pontoonpb.RangesRequest_KEY, "5"},
		{"n3", pontoonpb.RangesRequest_KEY, "3"},
		{"pods a", pontoonpb.RangesRequest_KEY, "3 4 6"}, // "… Pods a", "Pods a…k", and the range of that key
		{"leases", pontoonpb.RangesRequest_KEY, "2 6"},
		{"/registry/pods/f", pontoonpb.RangesRequest_KEY, "4"},
		{"/registry/pods/", pontoonpb.RangesRequest_KEY, "3 4 5"},
		{"secrets/", pontoonpb.RangesRequest_KEY, "6"},
		{"zebra", pontoonpb.RangesRequest_KEY, "6"},
		{" zebra", pontoonpb.RangesRequest_KEY, "3"},
		{"77", pontoonpb.RangesRequest_KEY, "6"},
	} {
		var got []string
		after := ""
		for range 10 { // pages of two
			resp, err := Rows(s, &pontoonpb.RangesRequest{Search: tc.search, Order: tc.order, After: after,
				Limit: 2})
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range resp.Ranges {
				got = append(got, fmt.Sprint(r.Range.Id))
			}
			if n := len(strings.Fields(tc.want)); int(resp.Total) != n {
				t.Errorf("%q by %v: %d in all, want %d", tc.search, tc.order, resp.Total, n)
			}
			if after = resp.Next; after == "" {
				break
			}
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%q by %v: %v, want %s", tc.search, tc.order, got, tc.want)
		}
	}
	resp, err := Rows(s, &pontoonpb.RangesRequest{Search: "3"})
	if err != nil || resp.Ranges[0].What != "… Pods a" ||
		resp.Ranges[0].Problem != "has a replica on an unreachable node" {
		t.Errorf("%v, %v", resp, err)
	}
	for _, q := range []*pontoonpb.RangesRequest{{After: "x"}, {After: "1-2-zz"}, {Order: 9}} {
		if _, err := Rows(s, q); err == nil {
			t.Errorf("%v is accepted", q)
		}
	}
}

// An unavailable range has no load, whatever it last reported. A degraded range that still serves keeps its load.
func TestRowsDropStaleLoad(t *testing.T) {
	s := parseState(t, `n1
n2
n3 silent=45s
n4 silent=45s
range 3 - a n1* n3 n4
range 4 a b n3* n1 n2
range 5 b max n1* n2 n3`)
	for i := range s.Cluster.Ranges {
		r := &s.Cluster.Ranges[i]
		r.Writes, r.Reads, r.Cost = 8, 2, 10
	}
	resp, err := Rows(s, &pontoonpb.RangesRequest{Order: pontoonpb.RangesRequest_LOAD})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, r := range resp.Ranges {
		got = append(got, fmt.Sprintf("%d: %v %v %v", r.Range.Id, r.Writes, r.Reads, r.Cost))
	}
	if want := []string{"5: 8 2 10", "3: 0 0 0", "4: 0 0 0"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestFirst compares with a sort of everything.
func TestFirst(t *testing.T) {
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 1000 {
		all := make([]int, rng.IntN(50))
		for i := range all {
			all[i] = rng.IntN(20)
		}
		n := 1 + rng.IntN(10)
		compare := func(a, b int) int { return a - b }
		got := first(slices.Values(all), n, compare)
		slices.Sort(all)
		if want := all[:min(n, len(all))]; !slices.Equal(got, want) {
			t.Fatalf("the first %d: %v, want %v", n, got, want)
		}
	}
}

func manyRanges(n int) *State {
	s := &State{Cluster: &balancer.Cluster{Now: testNow}, Leader: 1}
	for i := range ids.NodeID(10) {
		s.Cluster.Nodes = append(s.Cluster.Nodes, balancer.Node{ID: i + 1, Name: fmt.Sprintf("n%d", i+1),
			Live: i != 9})
		s.Nodes = append(s.Nodes, Node{})
	}
	key := func(i int) []byte {
		return ids.UserKey(fmt.Appendf(nil, "/registry/pods/ns-%03d/pod-%06d", i/1000, i))
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range n {
		d := &ids.Descriptor{ID: ids.RangeID(i + 3), Span: ids.Span{Start: key(i), End: key(i + 1)}}
		r := balancer.Range{
			Desc:   d,
			Leader: ids.NodeID(i%9 + 1),
			Bytes:  rng.Uint64N(64 << 20),
			Writes: 1000 * rng.Float64(),
		}
		for k := range 3 {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: ids.NodeID((i+k)%10 + 1),
				Replica: ids.ReplicaID(k + 1)})
			r.CaughtUp = append(r.CaughtUp, ids.NodeID((i+k)%10+1))
		}
		s.Cluster.Ranges = append(s.Cluster.Ranges, r)
	}
	rng.Shuffle(n, func(i, j int) { // as by id, after many splits
		s.Cluster.Ranges[i], s.Cluster.Ranges[j] = s.Cluster.Ranges[j], s.Cluster.Ranges[i]
	})
	return s
}

// BenchmarkRows lists 100,000 ranges.
func BenchmarkRows(b *testing.B) {
	s := manyRanges(100_000)
	for _, q := range []*pontoonpb.RangesRequest{
		{Order: pontoonpb.RangesRequest_KEY}, {Order: pontoonpb.RangesRequest_LOAD, Limit: rowsMax},
		{Order: pontoonpb.RangesRequest_PROBLEMS}, {Search: "ns-042"},
	} {
		b.Run(fmt.Sprintf("%v %s", q.Order, q.Search), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if resp, err := Rows(s, q); err != nil || len(resp.Ranges) == 0 {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkMake makes the overview of a cluster with 100,000 ranges.
func BenchmarkMake(b *testing.B) {
	s := manyRanges(100_000)
	b.ReportAllocs()
	for b.Loop() {
		s.found = nil
		Make(s, nil)
	}
}
