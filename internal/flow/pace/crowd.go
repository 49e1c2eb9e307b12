package pace

import "time"

const (
	// Calls that take less than distantRoundTrips network round trips are limited by the network, not by load.
	// Waiting for one would only add latency, so distantInFlight of them are allowed.
	distantRoundTrips = 8
	distantInFlight   = 64
)

// Crowd limits the calls in flight of a batching queue, depending on its load. Under light load, requests never wait
// for one another. Under heavy load they share one call at a time, so batches grow as calls get slower. The queue's own
// lock must guard it.
type Crowd struct {
	Meter *Meter
	// Size divided by the number of requests in progress is the limit, but at least one.
	Size int

	load    int           // requests in progress when the last call returned
	typical time.Duration // moving average of the duration of calls
}

// Limit returns how many calls may be in flight while n requests are queued or in flight. The load at the last
// return counts too, because the clients of that call are about to come back.
func (c *Crowd) Limit(n int) int {
	if c.Meter.Interval() > 0 && c.typical < distantRoundTrips*c.Meter.RoundTrip() {
		return distantInFlight
	}
	return max(1, c.Size/max(1, n, c.load))
}

// Returned records the duration of a call. n includes its own requests.
func (c *Crowd) Returned(took time.Duration, n int) {
	c.typical += (took - c.typical) / 4
	c.load = n
}

// Typical returns the recent duration of calls.
func (c *Crowd) Typical() time.Duration { return c.typical }
