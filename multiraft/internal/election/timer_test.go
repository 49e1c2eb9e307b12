package election

import (
	"slices"
	"testing"
)

// ticksWhen returns the ticks from 1 to n at which tick reports true.
func ticksWhen(n int, tick func() bool) (at []int) {
	for i := 1; i <= n; i++ {
		if tick() {
			at = append(at, i)
		}
	}
	return at
}

func TestCampaignsAreBounded(t *testing.T) {
	var timer Timer
	timer.Schedule(2)
	got := ticksWhen(100, func() bool {
		_, campaign := timer.TickWithoutLeader(false, 10)
		if campaign {
			timer.Campaigned()
		}
		return campaign
	})
	if want := []int{2, 5, 8, 11, 14}; !slices.Equal(got, want) {
		t.Errorf("campaigns at ticks %v, want %v", got, want)
	}
}

func TestFollowerAsksBeforeItsTimeout(t *testing.T) {
	var timer Timer
	for range 2 {
		if got := ticksWhen(9, timer.TickWithLeader); !slices.Equal(got, []int{5, 8}) {
			t.Errorf("asks at ticks %v, want 5 and 8", got)
		}
		timer.Heard()
	}
}

func TestOnlyLearnersKeepSearching(t *testing.T) {
	for learner, want := range map[bool][]int{false: {1}, true: {1, 10, 20}} {
		var timer Timer
		got := ticksWhen(25, func() bool {
			search, _ := timer.TickWithoutLeader(learner, 10)
			timer.Search()
			return search
		})
		if !slices.Equal(got, want) {
			t.Errorf("learner %v: searches at ticks %v, want %v", learner, got, want)
		}
	}
}

func TestPauseLastsAsLongAsTheWrite(t *testing.T) {
	for write, want := range map[int]int{4: 4, 100: 30} {
		var timer Timer
		during := ticksWhen(write, func() bool { return timer.Paused(false, true, 10) })
		after := ticksWhen(100, func() bool { return timer.Paused(false, false, 10) })
		if len(during) != write || len(after) != want {
			t.Errorf("a write of %d ticks paused %d during it and %d after it, want %d after it", write, len(during), len(after), want)
		}
	}
}
