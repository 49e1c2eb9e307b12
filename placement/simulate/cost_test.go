package simulate

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSaturatedRangeSpreads: within two minutes of joining, the nodes lead similar shares of a load that began in one
// range. It then stays where it is, also when merges become possible, and although its rates are noisy.
func TestSaturatedRangeSpreads(t *testing.T) {
	for _, tc := range []struct {
		nodes, ranges int
		kind          string
	}{{6, 1, "writes"}, {7, 1, "reads"}, {12, 1, "writes"}, {12, 1, "reads"}, {16, 1, "writes"}, {12, 60, "reads"}} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			s := build(parse(t, fmt.Sprintf(`
nodes: [{count: 3, cpus: 0.1}]
ranges: {count: %d, size: 64MiB}
settings: {leaders: auto, splitSize: 128MiB}
events:
  - {at: 1s, load: {ranges: 1, %s: %d}}
  - {at: 1s, add: {count: %d, cpus: 0.1}}`, tc.ranges, tc.kind, 1500*tc.nodes, tc.nodes-3)))
			if err := s.prepare(t.Context()); err != nil {
				t.Fatal(err)
			}
			run := func(d, pause time.Duration) (steps []string) {
				for end := s.cluster.Now + d; s.cluster.Now < end; {
					plan := s.plan()
					for _, step := range plan.Steps {
						steps = append(steps, step.String())
					}
					s.continueMoves(plan, s.cluster.Now+pause)
				}
				return steps
			}
			run(2*time.Minute, time.Second)
			led := map[ids.NodeID]float64{}
			for _, r := range s.cluster.Ranges {
				led[r.Leader] += s.shardOf(&r).cost
			}
			for n, cost := range led {
				if cost > 1.5*1500 {
					t.Errorf("%v leads %.1f times its share: %v", n, cost/1500, led)
				}
			}
			run(15*time.Minute, 10*time.Second)
			for range 20 {
				for i := range s.cluster.Ranges {
					r := &s.cluster.Ranges[i]
					if h := s.shardOf(r); h.cost > 0 {
						s.setLoad(r, h.offered.times(1500*(0.95+0.1*s.rng.Float64())/h.cost), true)
					}
				}
				if steps := run(5*time.Minute, time.Minute); len(steps) > 0 {
					t.Fatalf("steps under a steady load: %q", steps)
				}
			}
		})
	}
}

// TestLoopWriteBoundLeader: three members gain little from spreading their writes over several ranges, as real nodes do. So
// a load that three leaders can serve needs no split.
func TestLoopWriteBoundLeader(t *testing.T) {
	demand := func(settings string) (peak float64, ranges int) {
		s := build(parse(t, `
nodes: [{count: 3, cpus: 2}]
data: [{prefix: /t/, directories: 18, size: 170MiB, writes: 3000}]
duration: 10m
settings: `+settings))
		if err := s.prepare(t.Context()); err != nil {
			t.Fatal(err)
		}
		a := finishLoop(t, s)
		atMost(t, "share of the load not served", a.Unserved, 0)
		return a.MeanDemand, len(userRanges(s))
	}
	whole, ranges := demand("{leaders: auto}")
	divided, _ := demand("{leaders: spread, splitSize: 256MiB}")
	atMost(t, "ranges", float64(ranges), 1)
	atMost(t, "gain from many ranges", whole/divided, 1.15)
}
