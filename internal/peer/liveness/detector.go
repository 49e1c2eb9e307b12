// Package liveness is a node's failure detector. The transport reports every frame that arrives, and the detector
// declares a peer down at the moment when it has been silent for the timeout:
//
//	                    ┌─► the transport fails calls to the peer, so routing, feeds and the sequencer session move on
//	frames ─► Detector ─┤
//	                    └─► Raft replaces the peer's leaders, unless the mesh reaches it through a relay
//
// The verdict is a hint: a peer that is down may be running, and its next frame makes it alive again. Safety must never
// depend on it, and a false alarm must not fail a client's request.
package liveness

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// ticksPerTimeout sets the period of Run's ticks. A pause of this process counts as at most one tick of silence.
	ticksPerTimeout = 5
	// ticksPerPing leaves an idle peer more than half of the timeout to be late. Pings do not wait for each other's
	// responses, so a long round trip does not use up that margin.
	ticksPerPing = 2
)

// Detector tracks which peers are alive. It is safe for concurrent use.
type Detector struct {
	timeout time.Duration
	awake   *clock.Awake
	changed func(n ids.NodeID, down bool)
	wake    chan struct{} // capacity 1: a peer has exited

	mu    sync.Mutex
	peers []*Peer // guarded by mu; elements are never overwritten
}

// New returns a detector. Run calls changed as soon as a peer is down, and within a tick when it is back. changed must
// not block.
func New(timeout time.Duration, changed func(n ids.NodeID, down bool)) *Detector {
	d := &Detector{timeout: timeout, changed: changed, wake: make(chan struct{}, 1)}
	d.awake = clock.NewAwake(d.period())
	return d
}

func (d *Detector) period() time.Duration { return max(d.timeout/ticksPerTimeout, time.Millisecond) }

// Now returns how long this process has been running since New, excluding its pauses. It is never 0.
func (d *Detector) Now() time.Duration { return max(1, d.awake.Now()) }

// Add starts to track a peer. Call it once for each node, or again after Peer.Forget.
func (d *Detector) Add(n ids.NodeID) *Peer {
	p := &Peer{detector: d, id: n}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.peers = append(d.peers, p)
	return p
}

// Run detects failures until stop is closed. It also calls tick five times per timeout, for the transport's periodic
// work. If ping is set, the transport must ping its peers, unless other frames keep going both ways.
func (d *Detector) Run(stop <-chan struct{}, tick func(ping bool)) {
	ticker := clock.NewTicker(d.period())
	defer ticker.Stop()
	deadline := time.NewTimer(d.timeout)
	defer deadline.Stop()
	for ticks := 0; ; deadline.Reset(d.check()) {
		select {
		case <-stop:
			return
		case <-d.wake:
		case <-deadline.C:
		case <-ticker.C:
			ticker.Next()
			d.awake.Tick()
			ticks++
			tick(ticks%ticksPerPing == 0)
		}
	}
}

// check declares silent peers down and reports the changes. It returns the time until the next peer may time out.
func (d *Detector) check() (next time.Duration) {
	d.mu.Lock()
	peers := d.peers
	d.mu.Unlock()
	now, next := d.Now(), d.timeout
	for _, p := range peers {
		heard := p.heard.Load()
		if left := time.Duration(heard) + d.timeout - now; left > 0 {
			next = min(next, left)
		} else {
			p.expired.Store(heard)
		}
		switch expired := p.expired.Load(); {
		case p.Down() && p.reported != expired:
			p.reported = expired
			d.changed(p.id, true)
		case p.Alive() && p.reported != 0:
			p.reported = 0
			d.changed(p.id, false)
		}
		if p.forgotten.Load() {
			d.mu.Lock()
			d.peers = slices.DeleteFunc(slices.Clone(d.peers), func(other *Peer) bool { return other == p })
			d.mu.Unlock()
		}
	}
	return next
}

// Peer is the state of one other node. Until its first frame, it is neither alive nor down.
type Peer struct {
	detector *Detector
	id       ids.NodeID
	heard    atomic.Int64 // Detector.Now at the last frame
	expired  atomic.Int64 // the value of heard when the peer was last declared down
	reported int64        // the value of expired that Run has reported; 0 while the peer is alive

	forgotten atomic.Bool
}

// Forget stops tracking the peer. If it has just gone down, Run still reports that.
func (p *Peer) Forget() { p.forgotten.Store(true) }

// Heard records a frame from the peer.
func (p *Peer) Heard() { p.heard.Store(int64(p.detector.Now())) }

// Exited declares the peer down without waiting for the timeout, because its process is known to be gone.
func (p *Peer) Exited() {
	p.expired.Store(p.heard.Load())
	tasks.Signal(p.detector.wake)
}

// Alive reports whether the peer has sent a frame, and has not been declared down since.
func (p *Peer) Alive() bool { return p.heard.Load() > p.expired.Load() }

// Down reports whether the peer was alive once, and no longer is.
func (p *Peer) Down() bool { return p.expired.Load() != 0 && !p.Alive() }
