package pace

import (
	"testing"
	"time"
)

func TestCrowd(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name            string
		roundTrip, took time.Duration
		before, now     int
		want            int
	}{
		{"few requests", ms / 10, 500 * ms, 4, 4, 32},
		{"many requests", ms / 10, ms, 4, 200, 1},
		{"clients about to come back", ms / 10, ms, 200, 4, 1},
		{"slow network", 20 * ms, 80 * ms, 200, 200, distantInFlight},
		{"overload on a slow network", 20 * ms, 500 * ms, 200, 200, 1},
	} {
		crowd := Crowd{Meter: &Meter{}, Size: 128}
		crowd.Meter.Observe(2, c.roundTrip)
		for range 10 {
			crowd.Returned(c.took, c.before)
		}
		if got := crowd.Limit(c.now); got != c.want {
			t.Errorf("%s: limit %d, want %d", c.name, got, c.want)
		}
	}
}
