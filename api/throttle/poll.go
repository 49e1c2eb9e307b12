package throttle

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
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
	g.mu.Lock()
	now := time.Now()
	ofSmall, ofBulk := g.mu.writers[small].share(now, from, sent[small]), g.mu.writers[bulk].share(now, from, sent[bulk])
	yield := len(g.mu.writers[small]) > 0 // a bulk load that is alone may saturate the disk
	g.mu.Unlock()
	forSmall, forBulk := g.deps.Disk.WriteLimits(int(min(sent[bulk], math.MaxInt32/2)), yield)
	reply(message{uint64(forSmall * ofSmall), uint64(forBulk * ofBulk)}.encode(), nil)
}

// writers are the nodes that have recently reported one kind of writes to this one.
type writers map[ids.NodeID]writer

type writer struct {
	at    time.Time
	bytes uint64
}

// recent returns the reported bytes, with a half-life of a second.
func (w writer) recent(now time.Time) uint64 {
	return uint64(float64(w.bytes) * math.Exp2(-now.Sub(w.at).Seconds()))
}

// share records a report, and returns the node's share of a limit. Each node may have an equal share, and a busy one
// also gets what the others leave unused.
func (ws writers) share(now time.Time, from ids.NodeID, bytes uint64) float64 {
	if bytes > 0 {
		ws[from] = writer{now, ws[from].recent(now) + bytes}
	}
	maps.DeleteFunc(ws, func(_ ids.NodeID, w writer) bool { return now.Sub(w.at) > writerFor })
	var total uint64
	for _, w := range ws {
		total += w.recent(now)
	}
	return max(float64(ws[from].recent(now))/float64(max(total, 1)), 1/float64(max(len(ws), 1)))
}
