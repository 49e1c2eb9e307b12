package pace

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// caller has requests at a rate, and sends all that wait in one call.
type caller struct {
	rate     float64
	deaf     bool // it ignores the interval
	waiting  bool
	sent     time.Time
	interval time.Duration
}

// drive runs callers for a second. It returns the rate of calls and the longest interval in its second half.
func drive(g *Governor, now *time.Time, callers []caller) (rate int, longest time.Duration) {
	const step, steps = 20 * time.Microsecond, 50_000
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range steps {
		*now = now.Add(step)
		for n := range callers {
			c := &callers[n]
			c.waiting = c.waiting || rng.Float64() < c.rate*step.Seconds()
			if !c.waiting || !c.deaf && now.Sub(c.sent) < c.interval {
				continue
			}
			c.waiting, c.sent, c.interval = false, *now, g.Observe(ids.NodeID(n), *now)
			if i >= steps/2 {
				rate, longest = rate+2, max(longest, c.interval)
			}
		}
	}
	return rate, longest
}

func TestGovernor(t *testing.T) {
	const limit = 16_000
	some := func(n int, c caller) []caller { return slices.Repeat([]caller{c}, n) }
	for _, c := range []struct {
		name        string
		callers     []caller
		least, most int
		longest     time.Duration
	}{
		{"light", some(100, caller{rate: 100}), 9_000, 11_000, 0},
		{"uniform", some(100, caller{rate: 1000}), 15_000, 17_000, 100 * time.Second / limit},
		{"skewed", append(some(97, caller{rate: 50}), some(3, caller{rate: 30_000})...), 15_000, 17_000, time.Millisecond},
		{"deaf", append(some(9, caller{rate: 1000}), caller{rate: 30_000, deaf: true}), 35_000, 40_000, 10 * time.Second / limit},
	} {
		t.Run(c.name, func(t *testing.T) {
			g, now := &Governor{Limit: limit}, time.Unix(1, 0)
			if rate, longest := drive(g, &now, c.callers); rate < c.least || rate > c.most || longest > c.longest {
				t.Errorf("%d calls/s with intervals up to %v, expected %d to %d and %v", rate, longest, c.least, c.most, c.longest)
			}
			if _, longest := drive(g, &now, some(10, caller{rate: 10})); longest != 0 {
				t.Errorf("the interval is still %v after the load has ended", longest)
			}
		})
	}
}

func TestThrottle(t *testing.T) {
	for _, c := range []struct {
		interval time.Duration
		inFlight int
		wait     time.Duration
	}{
		{0, 1, 0},
		{5 * time.Millisecond, 0, 5 * time.Millisecond},
		{200 * time.Microsecond, 0, 0},
		{200 * time.Microsecond, 1, 200 * time.Microsecond},
		{time.Hour, 0, throttleMax},
	} {
		synctest.Test(t, func(t *testing.T) {
			woken := make(chan struct{})
			w := Window{Wake: func() { close(woken) }}
			w.Throttle(c.interval)
			w.Sent()
			began := time.Now()
			if w.Throttled(c.inFlight) {
				<-woken
			}
			if took := time.Since(began); took != c.wait || w.Throttled(c.inFlight) {
				t.Errorf("%+v: waited %v", c, took)
			}
		})
	}
}
