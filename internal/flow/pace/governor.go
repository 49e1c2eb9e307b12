package pace

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// sampleCalls is the least number of calls from which a Governor estimates a rate.
	sampleCalls = 256
	// sampleRounds is how many calls of each caller a sample spans. A caller learns an interval from one response and
	// applies it to its next call, so shorter samples would make the interval oscillate.
	sampleRounds = 4
)

// Governor bounds the rate of calls to a server whose callers can batch. Each response tells the caller the least
// interval between its calls, which it passes to Window.Throttle.
//
// The interval is zero while the rate is below the limit. Otherwise it is scaled by rate/limit after each sample.
// All callers get the same interval, so it delays the busiest ones first. It never exceeds callers/limit, which is
// enough if all obey, so callers that ignore it cannot starve the others.
//
// The server's lock must guard it.
type Governor struct {
	Limit int // calls per second

	interval time.Duration
	since    time.Time // start of the sample
	calls    int
	callers  map[ids.NodeID]struct{}
}

// Observe counts a call, and returns the interval for its response.
func (g *Governor) Observe(caller ids.NodeID, now time.Time) time.Duration {
	if g.callers == nil {
		g.callers, g.since = map[ids.NodeID]struct{}{}, now
	}
	g.callers[caller] = struct{}{}
	g.calls++
	perCall, took := time.Second/time.Duration(g.Limit), now.Sub(g.since)
	size := max(sampleCalls, sampleRounds*len(g.callers))
	if took <= 0 || g.calls < size && took < time.Duration(size)*perCall {
		return g.interval
	}
	load := float64(g.calls) * float64(perCall) / float64(took)
	scaled := float64(max(g.interval, perCall)) * load
	if g.interval = time.Duration(min(scaled, float64(len(g.callers))*float64(perCall))); g.interval < perCall {
		g.interval = 0
	}
	g.since, g.calls = now, 0
	clear(g.callers)
	return g.interval
}
