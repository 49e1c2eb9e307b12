// Package walltime provides the wall time on which a majority of the nodes agrees. Use it for every time that is
// stored, or compared with a stored one, so that one wrong clock neither deletes data nor postpones work.
//
// Nodes ping each other about once a second, and each response has the responder's own clock. A node uses its own clock
// while that is among the majority, and the median of the majority otherwise. Nothing is stored or passed on, so a
// wrong time disappears with the clock that showed it.
//
// Without a majority, work continues by the node's own clock (Now), and nothing expires (Agreed). A stored time can
// therefore be wrong. Its readers treat one in the future as due (Elapsed).
package walltime

import (
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// Tolerance is how far clocks may be apart, and still agree.
	Tolerance = 10 * time.Second
	// sampleFor is how long the clock of an unreachable node still counts.
	sampleFor = time.Minute
)

// Ahead reports whether t is later than now, by more than clocks that agree can explain.
func Ahead(t, now time.Time) bool { return t.Sub(now) > Tolerance }

// Elapsed reports whether d has passed since a stored time, or that time is in the future and so proves nothing.
func Elapsed(since, now time.Time, d time.Duration) bool {
	return now.Sub(since) >= d || Ahead(since, now)
}

// Config has the parts of a node that a Clock uses.
type Config struct {
	Self      ids.NodeID
	Nodes     func() []ids.NodeID // all members, reachable or not; it may include Self
	Wall      func() time.Time    // nil: the machine's clock
	Monotonic clock.Clock
}

// Clock is one node's view of the time. It is safe for concurrent use. For Read, Now and Agreed, nil is a cluster of
// one node with the machine's clock.
type Clock struct {
	cfg     Config
	mu      sync.Mutex
	samples map[ids.NodeID]sample // guarded by mu
}

// sample is a peer's time. It advances with the monotonic clock, so a step of this node's wall clock does not move it.
type sample struct {
	wall     time.Time
	received time.Duration
}

// New returns a clock that has heard of no other.
func New(cfg Config) *Clock {
	if cfg.Wall == nil {
		cfg.Wall = time.Now
	}
	return &Clock{cfg: cfg, samples: map[ids.NodeID]sample{}}
}

// Own returns the time of this node's clock. It has no monotonic reading, which would hide steps from comparisons.
func (c *Clock) Own() time.Time { return c.cfg.Wall().Round(0) }

// HandlePing responds to a peer's ping.
func (c *Clock) HandlePing(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
	reply(binary.BigEndian.AppendUint64(nil, uint64(c.Own().UnixMilli())), nil)
}

// Observe records the response to a ping.
func (c *Clock) Observe(from ids.NodeID, response []byte, roundTrip time.Duration) {
	if len(response) < 8 || roundTrip > Tolerance/2 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.samples[from] = sample{time.UnixMilli(int64(binary.BigEndian.Uint64(response))), c.cfg.Monotonic.Now()}
}

// Reading is the result of comparing the clocks.
type Reading struct {
	Time     time.Time     // the majority's, or else this node's
	Skew     time.Duration // how far this node's clock is ahead of Time
	Agreed   bool          // there is a majority
	Alone    bool          // the cluster has no other clock
	Disputed bool          // there is no majority, and some of the known clocks disagree
}

// Read compares the clocks.
func (c *Clock) Read() Reading {
	if c == nil {
		return Reading{Time: time.Now().Round(0), Agreed: true, Alone: true}
	}
	times, peers := c.peerTimes()
	own, quorum := c.Own(), (peers+1)/2+1
	times = append(times, own)
	slices.SortFunc(times, time.Time.Compare)
	r := Reading{Time: own, Disputed: Ahead(times[len(times)-1], times[0])}
	for ; len(times) >= quorum; times = times[1:] {
		switch first, median, last := times[0], times[(quorum-1)/2], times[quorum-1]; {
		case Ahead(last, first):
		case !own.Before(first) && !own.After(last):
			return Reading{Time: own, Agreed: true, Alone: peers == 0}
		default:
			r = Reading{Time: median, Skew: own.Sub(median), Agreed: true}
		}
	}
	return r
}

// peerTimes returns what the known clocks of the other members show now, and the number of other members.
func (c *Clock) peerTimes() (times []time.Time, peers int) {
	nodes := c.cfg.Nodes()
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.cfg.Monotonic.Now()
	maps.DeleteFunc(c.samples, func(_ ids.NodeID, s sample) bool { return now-s.received > sampleFor })
	for _, id := range nodes {
		if id == c.cfg.Self {
			continue
		}
		peers++
		if s, ok := c.samples[id]; ok {
			times = append(times, s.wall.Add(now-s.received))
		}
	}
	return times, peers
}

// Now returns the majority's time, or this node's if there is no majority.
func (c *Clock) Now() time.Time { return c.Read().Time }

// Agreed returns the majority's time. Without a majority it returns the zero time, at which nothing has expired.
func (c *Clock) Agreed() time.Time {
	if r := c.Read(); r.Agreed {
		return r.Time
	}
	return time.Time{}
}
