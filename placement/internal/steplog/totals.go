package steplog

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// Totals counts steps, the copies among them, and the bytes of those.
type Totals struct {
	Steps  uint64 `json:"steps"`
	Copies uint64 `json:"copies,omitempty"`
	Bytes  uint64 `json:"bytes,omitempty"`
}

func (t Totals) plus(o Totals) Totals {
	return Totals{t.Steps + o.Steps, t.Copies + o.Copies, t.Bytes + o.Bytes}
}

// meanings says what the steps of each cause are for.
var meanings = map[string]string{
	balancer.Finish:       "completes moves whose cause was not recorded",
	balancer.Repair:       "adds missing replicas, or frees disk space",
	balancer.Drain:        "moves leaders off draining or unfit nodes",
	balancer.Decommission: "moves replicas off decommissioning nodes",
	balancer.SplitRanges:  "splits ranges for size, load or placement rules",
	balancer.Spread:       "follows failure domains and placement rules",
	balancer.Replicas:     "evens out replicas and bytes across nodes",
	balancer.Hot:          "moves load off busy nodes",
	balancer.Leaders:      "places leaders according to the leader policy",
	balancer.MergeRanges:  "merges adjacent ranges",
	Operator:              "requested by an operator",
}

// window is a sliding window. It includes its oldest bucket whole, so it reaches back by up to one bucket more.
type window struct{ length, bucket time.Duration }

var (
	hour = window{time.Hour, time.Minute}
	day  = window{24 * time.Hour, 15 * time.Minute}
)

// talliesMax is what a series needs at most. It only takes effect if the clock jumps.
func (w window) talliesMax() int { return (int(w.length/w.bucket) + 1) * len(meanings) }

// expired reports whether a bucket has left the window.
func (w window) expired(t tally, now time.Time) bool {
	return !time.Unix(t.Start, 0).Add(w.bucket + w.length).After(now)
}

// tally has the totals of one cause in one bucket.
type tally struct {
	Start int64  `json:"start"` // Unix seconds
	Cause string `json:"cause"`
	Totals
}

// series has the tallies of a window, in the order of their creation.
type series []tally

func (s *series) add(w window, now time.Time, cause string, t Totals) {
	start := now.Truncate(w.bucket).Unix()
	for i, old := range slices.Backward(*s) {
		if old.Start == start && old.Cause == cause {
			(*s)[i].Totals = old.plus(t)
			return
		}
	}
	*s = append(*s, tally{start, cause, t})
	*s = (*s)[max(len(*s)-w.talliesMax(), 0):]
}

func (s *series) expire(w window, now time.Time) {
	*s = slices.DeleteFunc(*s, func(t tally) bool { return w.expired(t, now) })
}

// sum returns the totals by cause. It omits those of a leader whose clock was far ahead.
func (s series) sum(w window, now time.Time) map[string]Totals {
	out := map[string]Totals{}
	for _, t := range s {
		if !w.expired(t, now) && t.Start <= now.Add(w.bucket).Unix() {
			out[t.Cause] = out[t.Cause].plus(t.Totals)
		}
	}
	return out
}

// Counters counts the steps of one process, for metrics. The zero value is ready, and safe for concurrent use.
type Counters struct {
	mu      sync.Mutex
	byCause map[string]Totals // guarded by mu
}

// Add counts a step.
func (c *Counters) Add(d Done) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byCause == nil {
		c.byCause = map[string]Totals{}
	}
	c.byCause[d.Scheduler] = c.byCause[d.Scheduler].plus(d.totals())
}

// ByCause returns the totals of all causes. It includes zeros, because a rate misses the first value of a series.
func (c *Counters) ByCause() map[string]Totals {
	out := make(map[string]Totals, len(meanings))
	for cause := range meanings {
		out[cause] = Totals{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.Copy(out, c.byCause)
	return out
}
