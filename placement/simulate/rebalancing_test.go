package simulate

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// TestLoopSteady: the noise in the reports of a constant load moves nothing.
//
//longtest:long
func TestLoopSteady(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		data, _ := controlPlanes(seed, 40)
		wantQuiet(t, runLoop(t, seed, list("nodes", zoned(9, 4, "256GiB")), data, length(0, 90*time.Minute)))
	})
}

// TestLoopCompactions: history that comes and goes moves nothing.
//
//longtest:long
func TestLoopCompactions(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		data, _ := controlPlanes(seed, 40)
		wantQuiet(t, runLoop(t, seed, list("nodes", zoned(9, 4, "256GiB")), data, "compactEvery: 5m",
			length(30*time.Minute, 2*time.Hour)))
	})
}

// TestLoopControlPlanes: forty Kubernetes clusters with rollouts leave the nodes nearly idle.
func TestLoopControlPlanes(t *testing.T) {
	longtest.Skip(t)
	eachSeed(t, func(t *testing.T, seed uint64) {
		data, workload := controlPlanes(seed, 40)
		o := runLoop(t, seed, list("nodes", zoned(9, 4, "256GiB")), data, workload, "compactEvery: 5m", length(3*time.Hour, 6*time.Hour))
		wantQuiet(t, o)
		atMost(t, "copies per hour", o.perHour(o.copies()), 5)
	})
}

// TestLoopOneControlPlane: one Kubernetes cluster of 5,000 nodes has few ranges, with very unequal loads.
//
//longtest:long
func TestLoopOneControlPlane(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		data, workload := controlPlanes(seed, 1)
		o := runLoop(t, seed, list("nodes", zoned(6, 4, "256GiB")), data, workload, "compactEvery: 5m", length(3*time.Hour, 12*time.Hour))
		wantQuiet(t, o)
		atMost(t, "copies per hour", o.perHour(o.copies()), 5)
	})
}

// TestLoopLightJobs: jobs multiply the load of a few ranges, but strain no node.
//
//longtest:long
func TestLoopLightJobs(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(9, 4, "256GiB")), list("data", metadata("/", 150, 500, 2500)),
			list("workload", jobs(2000)), length(3*time.Hour, 6*time.Hour))
		wantQuiet(t, o)
		atMost(t, "copies per hour", o.perHour(o.copies()), 15)
		atMost(t, "leader transfers per hour", o.perHour(float64(o.Transfers)), 20)
	})
}

// TestLoopHeavyJobs: each job needs about half of a node, so leaders and replicas have reason to move. It is never
// shortened, because a few coinciding jobs would dominate a shorter run.
func TestLoopHeavyJobs(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(9, 1, "256GiB")), list("data", metadata("/", 150, 5000, 25_000)),
			list("workload", jobs(15_000)), "warmup: 1h", "duration: 3h")
		atMost(t, "times the data is copied per day", o.CopiedPerDay, 2)
		atMost(t, "copies per hour", o.perHour(o.copies()), 40)
		atMost(t, "percent of the load not served", 100*o.Unserved, 1)
		atMost(t, "percent of the time with a saturated node", 100*o.saturatedShare(), 7)
	})
}

// TestLoopHotSpot: twelve adjacent directories get more writes than their three nodes can take.
func TestLoopHotSpot(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(9, 1, "256GiB")),
			list("data", metadata("/a/", 60, 200, 1000), metadata("/b/", 12, 40, 200), metadata("/c/", 78, 260, 1300)),
			"workload: [{prefixes: [/b/], writes: 60000}]", "duration: 30m")
		atMost(t, "seconds with a saturated node", time.Duration(o.Saturated).Seconds(), 120)
		atMost(t, "copies", o.copies(), 60)
	})
}

// TestLoopSmallCPUs: a third of the nodes have a quarter of the CPUs. The cluster as a whole is 40% busy.
//
//longtest:long
func TestLoopSmallCPUs(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(6, 4, "256GiB"), zoned(3, 1, "256GiB")),
			list("data", metadata("/", 150, 45_000, 230_000)), length(0, 30*time.Minute))
		atMost(t, "peak CPU demand", o.PeakDemand, 0.7)
	})
}

// TestLoopLargeDisks: a third of the nodes have disks four times as large, and all disks are nearly empty.
//
//longtest:long
func TestLoopLargeDisks(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(6, 2, "256GiB"), zoned(3, 2, "1TiB")),
			list("data", metadata("/", 150, 100_000, 20_000)), length(0, 30*time.Minute))
		atMost(t, "peak CPU demand", o.PeakDemand, 0.7)
	})
}

// TestLoopNoisyNeighbor: other work, such as serving watchers, takes 70% of one node's CPUs.
//
//longtest:long
func TestLoopNoisyNeighbor(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(9, 2, "256GiB")), list("data", metadata("/", 150, 20_000, 180_000)),
			"events: [{busy: {where: {zone: b, slot: s1}, cpus: 1.4}}]", length(15*time.Minute, 30*time.Minute))
		atMost(t, "peak CPU demand", o.PeakDemand, 0.9)
	})
}

// TestLoopPauses: one small prefix needs three nodes, and its clients pause for ten seconds every ten minutes.
func TestLoopPauses(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(9, 1, "256GiB")), "data: [{size: 40MiB, valueSize: 200, writes: 15000, reads: 60000}]",
			"workload: [{every: 10m, for: 10s, factor: 0}]", longtest.Pick("duration: 90m", "duration: 6h"))
		atMost(t, "merges", float64(o.Merges), 0)
	})
}

// TestLoopBursts: every ten minutes, the load of all ranges rises sixfold for a minute.
func TestLoopBursts(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, "nodes: [{count: 5, cpus: 1, capacity: 256GiB}]", list("data", metadata("/", 150, 1500, 6000)),
			"workload: [{every: 10m, for: 1m, factor: 6}]", longtest.Pick("duration: 30m", "duration: 2h"))
		atMost(t, "leader policy changes", float64(o.LeaderPolicies), 2)
	})
}

// TestLoopQueue: 1 MiB/s goes to rising keys, and is deleted two hours later.
func TestLoopQueue(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		o := runLoop(t, seed, list("nodes", zoned(9, 4, "256GiB")),
			list("data", metadata("/a/", 60, 200, 1000), "{prefix: /queue/, writes: 1024, valueSize: 1KiB, retention: 2h}"),
			"planEvery: 4s", "warmup: 2h", longtest.Pick("duration: 2h", "duration: 6h"))
		written := 3 * mib * time.Duration(o.Period).Seconds()
		atMost(t, "bytes copied per byte written to a replica", o.CopiedBytes/written, 3)
	})
}

// TestLoopRestarts: a rolling restart, and then a node that is unfit to lead for ten minutes.
func TestLoopRestarts(t *testing.T) {
	events := []string{"{at: 30m, slow: {where: {zone: b, slot: s1}, for: 10m}}"}
	for i := range 9 {
		events = append(events, fmt.Sprintf("{at: %dm, lose: {where: {zone: %c, slot: s%d}, for: 1m}}", 2*i, 'a'+i%3, i/3))
	}
	eachSeed(t, func(t *testing.T, seed uint64) {
		data, _ := controlPlanes(seed, 40)
		wantQuiet(t, runLoop(t, seed, list("nodes", zoned(9, 4, "256GiB")), data, list("events", events...),
			longtest.Pick("duration: 1h", "duration: 2h")))
	})
}

// TestLoopResize compares the bytes that a change of the nodes copies with those that it must copy.
func TestLoopResize(t *testing.T) {
	for _, zones := range []bool{true, false} {
		for _, size := range longtest.Pick([]int{6, 9}, []int{6, 9, 15, 30}) {
			nodes := fmt.Sprintf("{count: %d, capacity: 256GiB}", size)
			if zones {
				nodes = zoned(size, 4, "256GiB")
			}
			t.Run(fmt.Sprintf("nodes=%d,zones=%v", size, zones), func(t *testing.T) {
				eachSeed(t, func(t *testing.T, seed uint64) {
					testResize(t, prepareLoop(t, seed, list("nodes", nodes), list("data", metadata("/", 25*size, 500, 2500)), "duration: 6m"))
				})
			})
		}
	}
}

func testResize(t *testing.T, s *simulation) {
	held := func(i int) float64 { return float64(s.cluster.Nodes[i].DataBytes) }
	settle := func() (copied float64) {
		if rested, err := s.settle(t.Context(), s.continueMoves); !rested {
			t.Fatalf("the cluster did not come to rest (error: %v)", err)
		}
		defer s.resetActivity()
		return s.result.Activity.CopiedBytes
	}
	check := func(change string, copied, needed, most float64) {
		t.Logf("%s: %.2f times the minimum", change, copied/needed)
		atMost(t, change+": bytes copied per byte needed", copied/needed, most)
	}

	one := s.Nodes[0]
	one.Count = 1
	s.addNodes(&one)
	copied := settle()
	check("add a node", copied, held(len(s.cluster.Nodes)-1), 2)

	needed := held(3)
	s.cluster.Nodes[3].State = balancer.Leaving
	most := 2.0
	if len(s.cluster.Nodes) > 30 && len(one.Labels) == 0 {
		most = 2.5 // all nodes take a part of its replicas, and the budget of node pairs makes them pass these on in chains
	}
	check("remove a node", settle(), needed, most)
	s.cluster.Nodes[3].State = balancer.Gone

	needed = held(4)
	s.stop([]int{4}, s.Duration)
	s.runFor(t.Context(), s.Duration)
	check("a node is down for six minutes", settle(), needed, 2)
}
