package heat

import (
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// BenchmarkCount is what a request costs: it is counted, and one of 32 is noted.
func BenchmarkCount(b *testing.B) {
	var (
		c Counter
		s Sampler
	)
	keys := key("/registry/leases/kube-node-lease/node-0")
	for b.Loop() {
		if _, stands := c.Add(); stands > 0 {
			s.Note(Writes, 3, keys, stands, 1000)
		}
	}
}

// BenchmarkFold is what a busy minute costs at its end.
func BenchmarkFold(b *testing.B) {
	r, now := &Ring{}, int64(start)
	for b.Loop() {
		var s Sampler
		var loads []Load
		for i := range 100 {
			loads = append(loads, Load{Source: ids.RangeID(i), Counts: Counts{1000, 1000, 100_000}})
		}
		for i := range 3 * notesMax {
			keys := key(fmt.Sprintf("/registry/pods/%d/%d", i%100, i))
			s.Note([]int{Writes, Reads, Events}[i%3], ids.RangeID(i%100), keys, 32, 100)
		}
		r.Add(Column{From: now, To: now + minute, Buckets: s.Fold(loads)})
		now += minute
	}
}

// BenchmarkTable is what a table of two weeks costs a node and the node that is asked.
func BenchmarkTable(b *testing.B) {
	rng := random(b)
	r := &Ring{}
	for now := int64(start); now < start+14*day; now += hour {
		var s Sampler
		for range 2000 {
			s.Note(Writes, 3, key(fmt.Sprintf("/registry/pods/%d/%d", rng.IntN(100), rng.IntN(1000))), 1, 1)
		}
		buckets := s.Fold([]Load{{Source: 3, Counts: Counts{1 << 20}}})
		r.Add(Column{From: now, To: now + hour, Buckets: buckets})
	}
	req, err := Complete(&pontoonpb.HeatRequest{FromUnix: start, ToUnix: start + 14*day}, start+15*day)
	if err != nil {
		b.Fatal(err)
	}
	b.Run("answer", func(b *testing.B) {
		for b.Loop() {
			r.Answer(req, heatBytes)
		}
	})
	b.Run("merge", func(b *testing.B) {
		a := r.Answer(req, heatBytes)
		for b.Loop() {
			Merge(req, []*pontoonpb.HeatNode{a, a, a})
		}
	})
}

const heatBytes = 8 << 20 / 3
