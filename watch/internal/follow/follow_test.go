package follow

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// countingStream counts its rounds.
type countingStream struct{ watchers, rounds int }

func (s *countingStream) Follow(ids.Revision) int {
	s.rounds++
	return s.watchers
}

// runPeriod lets each stream request progress once. It returns how often the pacer asked for the revision in the
// following minute. The first failures of these calls fail.
func runPeriod(t *testing.T, busy bool, failures int, streams ...*countingStream) (calls int) {
	synctest.Test(t, func(t *testing.T) {
		current := func(context.Context) (ids.Revision, error) {
			calls++
			if calls <= failures {
				return 0, errors.New("no sequencer")
			}
			return ids.Revision(calls), nil
		}
		p := NewPacer(current, func() bool { return busy })
		for _, s := range streams {
			p.Requested(s, s.watchers)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p.Run(ctx)
		if len(p.followers) > 0 {
			t.Errorf("%d streams are left after their period", len(p.followers))
		}
	})
	return calls
}

func TestDemand(t *testing.T) {
	const soon = 100 * time.Millisecond
	type request struct {
		after    time.Duration
		revision ids.Revision
		follows  bool
	}
	for name, requests := range map[string][]request{
		"third revision": {{0, 1, false}, {soon, 2, false}, {soon, 3, true}},
		"repetitions":    {{0, 1, false}, {soon, 1, false}, {soon, 2, false}, {soon, 2, false}, {soon, 2, false}},
		"extension":      {{0, 1, false}, {soon, 2, false}, {soon, 3, true}, {soon, 3, true}, {Period + soon, 4, true}},
		"rare requests":  {{0, 1, false}, {forgetAfter, 2, false}, {forgetAfter, 3, false}, {forgetAfter, 4, false}},
		"new series": {
			{0, 1, false}, {soon, 2, false}, {soon, 3, true}, {forgetAfter, 4, false}, {soon, 5, false}, {soon, 6, true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var d Demand
				for i, r := range requests {
					time.Sleep(r.after)
					if got := d.KeepsAsking(r.revision); got != r.follows {
						t.Errorf("after request %d, following is %v, want %v", i+1, got, r.follows)
					}
				}
			})
		})
	}
}

func TestPace(t *testing.T) {
	for _, c := range []struct {
		name                 string
		streams, watchers    int
		busy                 bool
		roundsMin, roundsMax int
	}{
		{name: "one stream", streams: 1, watchers: 1, roundsMin: 400, roundsMax: 500},
		{name: "one stream on a busy node", streams: 1, watchers: 1, busy: true, roundsMin: 200, roundsMax: 250},
		{name: "many streams", streams: 200, watchers: 1, roundsMin: 15, roundsMax: 20},
		{name: "many streams on a busy node", streams: 200, watchers: 1, busy: true, roundsMin: 1, roundsMax: 2},
		{name: "many watchers", streams: 1, watchers: 200, roundsMin: 15, roundsMax: 20},
		{name: "no watcher accepts notifications", streams: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			var streams []*countingStream
			for range c.streams {
				streams = append(streams, &countingStream{watchers: c.watchers})
			}
			calls := runPeriod(t, c.busy, 0, streams...)
			if calls < c.roundsMin || calls > c.roundsMax {
				t.Errorf("asked for the revision %d times, want %d to %d", calls, c.roundsMin, c.roundsMax)
			}
			for _, s := range streams {
				if s.rounds != calls {
					t.Fatalf("a stream took part in %d of %d rounds", s.rounds, calls)
				}
			}
		})
	}
}

func TestLargeStreamSlowsOnlyItself(t *testing.T) {
	small, large := &countingStream{watchers: 1}, &countingStream{watchers: 100_000}
	runPeriod(t, false, 0, small, large)
	if small.rounds < 350 || large.rounds > 0 {
		t.Errorf("the small stream had %d rounds and the large one %d, want at least 350 and none", small.rounds, large.rounds)
	}
}

func TestRoundsContinueAfterErrors(t *testing.T) {
	const failures = 10
	s := &countingStream{watchers: 1}
	if calls := runPeriod(t, false, failures, s); s.rounds == 0 || s.rounds != calls-failures {
		t.Errorf("%d rounds after %d calls, of which %d failed", s.rounds, calls, failures)
	}
}
