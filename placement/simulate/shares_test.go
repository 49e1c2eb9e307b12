package simulate

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestLoopEmptyRanges: when nodes join, both they and the old ones end up with data, and not only with the empty ranges
// that an operator has split off.
func TestLoopEmptyRanges(t *testing.T) {
	for _, c := range []struct{ empty, full, mibEach, joining int }{
		{41, 1, 620, 3}, {41, 1, 3000, 3}, {10, 1, 560, 3}, {400, 1, 900, 3}, {41, 1, 620, 1}, {80, 1, 1500, 6},
		{41, 4, 150, 3}, {300, 60, 10, 3},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			eachSeed(t, func(t *testing.T, seed uint64) {
				s := prepareLoop(t, seed, "nodes: [{count: 3}]", fmt.Sprintf("ranges: {count: %d, size: 64}", c.empty+c.full), "duration: 1m")
				for i := range s.cluster.Ranges {
					s.cluster.Ranges[i].Kept = true
				}
				first := s.rng.IntN(c.empty + 1)
				for _, r := range userRanges(s)[first : first+c.full] {
					s.shardOf(&r).segments[0].size = float64(c.mibEach * mib)
				}
				s.addNodes(&NodeGroup{Count: c.joining})
				copied := rest(t, s).CopiedBytes
				needed := float64(3*c.full*c.mibEach*mib*c.joining) / float64(3+c.joining)
				atMost(t, "share that a node lacks", 1-leastShare(s), 0.5)
				atMost(t, "bytes copied per byte of the new nodes' share", copied/needed, 1.5)
			})
		})
	}
}

// TestLoopWaveringDataMovesNothing: the data grows and shrinks by 2%, near the share from which bytes are balanced.
func TestLoopWaveringDataMovesNothing(t *testing.T) {
	for _, c := range []struct{ empty, full, nodes int }{{41, 4, 6}, {100, 8, 5}} {
		for _, shareMiB := range []float64{64, 128, 192, 254} {
			t.Run(fmt.Sprintf("%+v,%v", c, shareMiB), func(t *testing.T) {
				s := prepareLoop(t, 1, "nodes: [{count: 3}]", fmt.Sprintf("ranges: {count: %d, size: 64}", c.empty+c.full), "duration: 1m")
				for i := range s.cluster.Ranges {
					s.cluster.Ranges[i].Kept = true
				}
				for _, r := range userRanges(s)[5 : 5+c.full] {
					s.shardOf(&r).segments[0].size = shareMiB * mib * float64(c.nodes) / 3 / float64(c.full)
				}
				s.addNodes(&NodeGroup{Count: c.nodes - 3})
				waver := func() (copies float64) {
					for _, factor := range []float64{1.02, 1 / 1.02} {
						copies += float64(rest(t, s).Copies)
						scaleData(s, func(*segment) float64 { return factor })
					}
					return copies
				}
				waver()
				waver()
				atMost(t, "copies in the third cycle", waver(), 0)
			})
		}
	}
}

// fills returns the used share of the fullest disk, and of all disks together.
func fills(s *simulation) (fullest, mean float64) {
	var used, capacity float64
	for _, n := range s.cluster.Nodes {
		fullest = max(fullest, float64(n.DataBytes)/float64(n.CapacityBytes))
		used += float64(n.DataBytes)
		capacity += float64(n.CapacityBytes)
	}
	return fullest, used / capacity
}

// TestLoopSmallDisksFillEvenly: no node passes freeMin while the cluster is less than three quarters full. After that, a
// rolling restart under light load copies nothing.
func TestLoopSmallDisksFillEvenly(t *testing.T) {
	clusters := []string{
		"{count: 5, capacity: 8GiB}", "{count: 4, capacity: 8GiB}, {count: 2, capacity: 16GiB}",
		"{count: 4, capacity: 4GiB}", "{count: 7, capacity: 10GiB}", zoned(9, 4, "32GiB"),
	}
	for _, nodes := range longtest.Pick(clusters[:2], clusters) {
		for _, growth := range []string{"uniform", "skewed", "rising"} {
			t.Run(nodes+","+growth, func(t *testing.T) {
				eachSeed(t, func(t *testing.T, seed uint64) { testSmallDisks(t, seed, nodes, growth) })
			})
		}
	}
}

func testSmallDisks(t *testing.T, seed uint64, nodes, growth string) {
	s := prepareLoop(t, seed, list("nodes", nodes), "data: [{directories: 16, size: 1MiB, writes: 20}]", "duration: 1m", "planEvery: 10s")
	rng := rand.New(rand.NewPCG(seed, 1))
	total := 0.0
	for _, n := range s.cluster.Nodes {
		total += float64(n.CapacityBytes)
	}
	step := total / 3 / 500
	for fullest, mean := fills(s); mean < 0.75; fullest, mean = fills(s) {
		if fullest > 1-s.cluster.Settings.Effective().FreeMin {
			t.Fatalf("a disk is %.0f%% full, and the cluster only %.0f%%", 100*fullest, 100*mean)
		}
		dirs := s.workload.dirs
		switch growth {
		case "uniform":
			growDirectory(s, dirs[rng.IntN(len(dirs))], step)
		case "skewed":
			growDirectory(s, dirs[min(int(2*rng.ExpFloat64())+3, len(dirs)-1)], step)
		case "rising":
			last := s.shardOf(&s.cluster.Ranges[len(s.cluster.Ranges)-1])
			last.segments[len(last.segments)-1].size += step
		}
		s.runFor(t.Context(), Duration(time.Minute))
	}
	a := s.result.Activity
	t.Logf("%d ranges, %.1f bytes copied per byte stored", len(userRanges(s)), a.CopiedBytes/(0.75*total))
	atMost(t, "bytes copied per byte stored", a.CopiedBytes/(0.75*total), 1.5)

	rest(t, s)
	s.resetActivity()
	for i := range s.cluster.Nodes {
		s.stop([]int{i}, Duration(time.Minute))
		s.runFor(t.Context(), Duration(2*time.Minute))
	}
	atMost(t, "copies during a rolling restart", float64(s.result.Activity.Copies), 0)
}

// growDirectory adds bytes evenly over a directory's keys.
func growDirectory(s *simulation, dir *directory, bytes float64) {
	for _, r := range userRanges(s) {
		h := s.shardOf(&r)
		for i := range h.segments {
			if g := &h.segments[i]; g.dir == dir {
				g.size += bytes * g.share
			}
		}
	}
}
