// Package follow decides when progress is sent to clients that are waiting for it.
//
// A Kubernetes apiserver serves a consistent read from its cache once its watch has reached the store's revision. It
// requests progress to get there, but at most every 100 ms, so reads in between wait for the rest of that interval.
// etcd's API allows progress at any time for watchers with progress_notify. So once a client keeps asking (see Demand),
// its stream follows the store's revision for a while after each request.
//
// The package only paces. It does not know what a watcher has received, so it cannot make progress overtake an event.
package follow

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// Period is how long a stream follows after a request. A client that keeps reading has to wait once per period,
	// for the response to its next request.
	Period = time.Second
	// RequestsMin is how many requests at different revisions show that a client keeps asking.
	RequestsMin = 3
	// forgetAfter is the pause after which a client has stopped asking. It exceeds Period, because a client sends no
	// requests while its stream follows.
	forgetAfter = 2 * Period
	// intervalMin is the least time between two rounds. It is about what a read takes anyway.
	intervalMin = 2 * time.Millisecond
	// spacingIdle is added to the interval for each notification, which limits a node to 4,000 per second. One takes
	// some tens of microseconds, so that is about a tenth of a CPU.
	spacingIdle = 250 * time.Microsecond
	// spacingBusy replaces spacingIdle while the CPUs are saturated, when notifications would slow down requests.
	spacingBusy = 8 * spacingIdle
)

// Demand tells a client that keeps asking for progress from one that asks once or twice. As in etcd, the latter gets
// one response per request, and may rely on its watchers staying at that revision. The zero value is ready for use.
type Demand struct {
	count    int
	revision ids.Revision // the highest that a request has found
	last     time.Time    // of the last request
}

// KeepsAsking records a request that found the store at a revision, and reports whether the stream should follow.
// A request counts only if the revision has advanced, because clients repeat a request whose response is slow.
func (d *Demand) KeepsAsking(current ids.Revision) bool {
	now := time.Now()
	if now.Sub(d.last) >= forgetAfter {
		d.count = 0
	}
	d.last = now
	if current > d.revision {
		d.revision = current
		d.count++
	}
	return d.count >= RequestsMin
}

// Stream is a client's watch stream.
type Stream interface {
	// Follow starts to bring the stream's watchers up to a revision, and returns how many of them accept
	// notifications. It must not block.
	Follow(current ids.Revision) (watchers int)
}

// Pacer has the streams of a node that follow the revision. It is safe for concurrent use, and calls nothing while it
// holds its lock.
type Pacer struct {
	current func(context.Context) (ids.Revision, error)
	busy    func() bool
	wake    chan struct{} // capacity 1: a stream was added

	mu        sync.Mutex
	followers map[Stream]*follower
}

// follower is the state of one stream.
type follower struct {
	watchers  int
	lastRound time.Time
	until     time.Time
}

// NewPacer returns a pacer that does nothing until Run is called. current returns the cluster's revision, including
// writes that this node has not seen. busy reports whether the node's CPUs are saturated.
func NewPacer(current func(context.Context) (ids.Revision, error), busy func() bool) *Pacer {
	return &Pacer{
		current:   current,
		busy:      busy,
		wake:      make(chan struct{}, 1),
		followers: map[Stream]*follower{},
	}
}

// Requested starts or extends a stream's period. watchers is how many of its watchers accept notifications. A stream
// that closes need not be removed, because its period ends soon.
func (p *Pacer) Requested(s Stream, watchers int) {
	if watchers == 0 {
		return
	}
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	f := p.followers[s]
	if f == nil {
		f = &follower{lastRound: now}
		p.followers[s] = f
	}
	f.watchers = watchers
	f.until = now.Add(Period)
	tasks.Signal(p.wake)
}

// Run runs rounds until ctx is done. It sleeps while no stream follows.
func (p *Pacer) Run(ctx context.Context) {
	for {
		select {
		case <-p.wake:
		case <-ctx.Done():
			return
		}
		for {
			due, pause := p.takeDue(p.spacing())
			if pause == 0 {
				break
			}
			p.round(ctx, due)
			if !clock.Sleep(ctx, pause) {
				return
			}
		}
	}
}

func (p *Pacer) spacing() time.Duration {
	if p.busy() {
		return spacingBusy
	}
	return spacingIdle
}

// interval returns the time between two rounds of a stream. All streams get the same share of the node's
// notifications, so a stream with many watchers slows down only itself.
func interval(streams, watchers int, spacing time.Duration) time.Duration {
	return intervalMin + time.Duration(streams)*time.Duration(watchers)*spacing
}

// takeDue removes the streams whose period is over. It returns those that are due for a round, and the pause before
// the next call, which is 0 if no stream is left.
func (p *Pacer) takeDue(spacing time.Duration) (due []Stream, pause time.Duration) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for s, f := range p.followers {
		if now.After(f.until) {
			delete(p.followers, s)
		}
	}
	streams := len(p.followers)
	if streams == 0 {
		return nil, 0
	}
	for s, f := range p.followers {
		if now.Sub(f.lastRound) >= interval(streams, f.watchers, spacing) {
			f.lastRound = now
			due = append(due, s)
		}
	}
	return due, min(interval(streams, 1, spacing), Period)
}

// round asks for the revision once, and passes it to all the streams.
func (p *Pacer) round(ctx context.Context, streams []Stream) {
	if len(streams) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, Period)
	defer cancel()
	current, err := p.current(ctx)
	if err != nil {
		return // the next round asks again
	}
	for _, s := range streams {
		watchers := s.Follow(current)
		p.mu.Lock()
		p.followers[s].watchers = watchers // only takeDue removes a stream, on this goroutine
		p.mu.Unlock()
	}
}
