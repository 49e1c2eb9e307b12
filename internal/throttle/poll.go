package throttle

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	pollEvery   = 100 * time.Millisecond
	pollTimeout = time.Second
	// writerFor is how long a node counts as a writer after its last report. It spans the longest wait and some samples.
	writerFor = 5 * time.Second
	// forgetAfter is how long the state of a node without writes is kept.
	forgetAfter = time.Minute
)

// message has a number for each kind of write. In a poll, it is the bytes since the last poll, and at least 1 if there
// was any demand. In the reply, it is the limit in bytes per second, or 0. Later releases may append to it.
type message [kinds]uint64

func (m message) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, m[small]), m[bulk])
}

func decode(b []byte) (m message, ok bool) {
	if len(b) < 16 {
		return m, false
	}
	return message{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, true
}

// replica is what a gate knows of a node that it writes to. It is guarded by Gate.mu.
type replica struct {
	limits, sent message
	queues       [kinds]diskio.Pacer
	polled       time.Time
	polling      bool
}

func (g *Gate) replicaLocked(n ids.NodeID) *replica {
	r := g.mu.replicas[n]
	if r == nil {
		maps.DeleteFunc(g.mu.replicas, func(_ ids.NodeID, r *replica) bool {
			return !r.polled.IsZero() && time.Since(r.polled) > forgetAfter
		})
		r = &replica{}
		g.mu.replicas[n] = r
	}
	return r
}

// book counts a write that is sent after wait. It takes no turn at a follower that it does not wait for, whose queue
// would otherwise grow forever.
func (r *replica) book(now time.Time, k kind, cost int, wait time.Duration) {
	r.sent[k] += uint64(cost)
	if r.limits[k] > 0 && r.queues[k].Delay(now) <= wait {
		r.queues[k].Reserve(now, cost, max(float64(r.limits[k]), float64(cost)/waitMax.Seconds()))
	}
}

// report notes demand, and returns the payload of a poll if one is due.
func (r *replica) report(now time.Time, k kind) []byte {
	r.sent[k] = max(r.sent[k], 1)
	if r.polling || now.Sub(r.polled) < pollEvery {
		return nil
	}
	payload := r.sent.encode()
	r.sent, r.polled, r.polling = message{}, now, true
	return payload
}

func (g *Gate) poll(n ids.NodeID, r *replica, report []byte) {
	ctx, cancel := context.WithTimeout(context.Background(), pollTimeout)
	done := func(reply []byte, _ error) {
		cancel()
		g.mu.Lock()
		defer g.mu.Unlock()
		r.polling = false
		r.limits, _ = decode(reply) // none after an error
		for k, limit := range r.limits {
			if limit == 0 {
				r.queues[k] = diskio.Pacer{}
			}
		}
		if r.limits[small] > 0 {
			g.mu.smallLimited = time.Now()
			g.open.Store(false)
		}
	}
	if n == g.deps.Self {
		g.Handle(n, report, done)
	} else {
		g.deps.Call(ctx, n, report, done)
	}
}

// Handle answers a poll with the caller's share of this node's limits. It does not block.
func (g *Gate) Handle(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	sent, ok := decode(payload)
	if !ok {
		reply(nil, errors.New("malformed poll for write limits"))
		return
	}
	var writers [kinds]float64
	g.mu.Lock()
	now := time.Now()
	for k, seen := range g.mu.writers {
		if sent[k] > 0 {
			seen[from] = now
		}
		maps.DeleteFunc(seen, func(_ ids.NodeID, at time.Time) bool { return now.Sub(at) > writerFor })
		writers[k] = float64(len(seen))
	}
	g.mu.Unlock()
	// A bulk load that is alone delays only itself, and may saturate the disk.
	forSmall, forBulk := g.deps.Disk.WriteLimits(int(min(sent[bulk], math.MaxInt32/2)), writers[small] > 0)
	reply(message{uint64(forSmall / max(writers[small], 1)), uint64(forBulk / max(writers[bulk], 1))}.encode(), nil)
}
