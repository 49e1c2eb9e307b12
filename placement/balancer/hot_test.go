package balancer

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// firstHotMove plans once a second, with the write rates that rate returns, and returns when the first range is moved
// for its writes. ok is false if none is within two minutes.
func firstHotMove(t *testing.T, rate func(r *Range, at time.Duration) float64) (at time.Duration, ok bool) {
	f := newFarm(t, 1, "---", 54, 3)
	f.join(zonesOf("-", 9))
	f.settle()
	f.Now += time.Hour
	f.HotSince = map[ids.NodeID]time.Duration{}
	for ; at < 2*time.Minute; at, f.Now = at+time.Second, f.Now+time.Second {
		for i := range f.Ranges {
			f.Ranges[i].Writes = rate(&f.Ranges[i], at)
		}
		plan := MakePlan(&f.Cluster)
		for _, m := range plan.Moves {
			if m.Scheduler == Hot {
				return at, true
			}
		}
		if f.HotSince = plan.HotSince; f.HotSince == nil {
			f.HotSince = map[ids.NodeID]time.Duration{}
		}
	}
	return 0, false
}

// onFirstNode returns the rate of a range while those on node 1 have a multiple of the others' writes.
func onFirstNode(r *Range, factor float64) float64 {
	if _, on := r.Desc.On(1); on {
		return 1000 * factor
	}
	return 1000
}

func TestNoisyRatesMoveNoRange(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for name, rate := range map[string]func(*Range, time.Duration) float64{
		"jitter": func(*Range, time.Duration) float64 { return 500 + 1000*random.Float64() },
		"bursts": func(r *Range, at time.Duration) float64 {
			return onFirstNode(r, 1+3*float64(b2i(at%(30*time.Second) < hotAfter/2)))
		},
	} {
		if at, moved := firstHotMove(t, rate); moved {
			t.Errorf("%s: a range was moved after %v", name, at)
		}
	}
}

func TestLastingWritesMoveRanges(t *testing.T) {
	at, moved := firstHotMove(t, func(r *Range, _ time.Duration) float64 { return onFirstNode(r, 4) })
	if !moved || at != hotAfter {
		t.Errorf("moved = %v after %v, want a move after %v", moved, at, hotAfter)
	}
}

func TestSimilarRangesAreNotSwapped(t *testing.T) {
	f := newFarm(t, 1, "---", 54, 3)
	f.join(zonesOf("-", 9))
	f.settle()
	f.Now += time.Hour
	for factor, want := range map[float64]bool{0.95 * hotterBy: false, 1.05 * hotterBy: true} {
		for i := range f.Ranges {
			f.Ranges[i].Writes = onFirstNode(&f.Ranges[i], factor)
		}
		swapped := false
		for _, m := range MakePlan(&f.Cluster).Moves {
			swapped = swapped || strings.Contains(m.Reason, "makes room")
		}
		if swapped != want {
			t.Errorf("ranges with %.2f times the writes: swapped = %v, want %v", factor, swapped, want)
		}
	}
}
