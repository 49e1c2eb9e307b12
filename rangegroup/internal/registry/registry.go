// Package registry tracks the replicas of a node: which ones are open, and which ones are being removed. It also owns
// their timers and background goroutines, so that none starts after the node has begun to shut down.
package registry

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/spanindex"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// ErrClosed means that the registry is sealed or closed.
var ErrClosed = errors.New("rangegroup: the host is closed")

// Registry holds at most one replica R for each range. It is safe for concurrent use.
type Registry[R comparable] struct {
	mu struct {
		sync.RWMutex
		byID     map[ids.RangeID]R
		byStart  spanindex.Index[R]            // the same replicas
		removing map[ids.RangeID]chan struct{} // closed when the removal has finished or was canceled
		timers   map[*time.Timer]struct{}
		sealed   bool
	}
	tasks sync.WaitGroup
}

// New returns an empty registry.
func New[R comparable]() *Registry[R] {
	g := &Registry[R]{}
	g.mu.byID = map[ids.RangeID]R{}
	g.mu.removing = map[ids.RangeID]chan struct{}{}
	g.mu.timers = map[*time.Timer]struct{}{}
	return g
}

// Get returns the replica of a range, or the zero R.
func (g *Registry[R]) Get(id ids.RangeID) R {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.byID[id]
}

// All returns the replicas, in no particular order.
func (g *Registry[R]) All() []R {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return slices.AppendSeq(make([]R, 0, len(g.mu.byID)), maps.Values(g.mu.byID))
}

// Each calls f for every replica. No replica is added or removed meanwhile, so f must not block or use the registry.
func (g *Registry[R]) Each(f func(R)) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, r := range g.mu.byID {
		f(r)
	}
}

// Around returns the replicas that may overlap a span; see spanindex.Index.Around.
func (g *Registry[R]) Around(span ids.Span) []R {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.mu.byStart.Around(span)
}

// Add adds the replica of a range that has none. If it succeeds, it calls added under the lock, so that the
// notifications of Add and Remove keep their order. added must not block or use the registry.
func (g *Registry[R]) Add(d *ids.Descriptor, r R, added func()) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.sealed {
		return ErrClosed
	}
	if _, ok := g.mu.byID[d.ID]; ok {
		return fmt.Errorf("rangegroup: range %d is already open", d.ID)
	}
	g.mu.byID[d.ID] = r
	g.mu.byStart.Add(d, r)
	added()
	return nil
}

// Remove removes r if it is still the replica of its range, and then calls removed under the lock, as Add does. In any
// case it ends the range's removal. It returns the other replicas that are being removed.
func (g *Registry[R]) Remove(id ids.RangeID, r R, removed func()) (removing []R) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.byID[id] == r {
		delete(g.mu.byID, id)
		g.mu.byStart.Remove(id)
		removed()
	}
	g.endRemovalLocked(id)
	for other := range g.mu.removing {
		if o, ok := g.mu.byID[other]; ok {
			removing = append(removing, o)
		}
	}
	return removing
}

// BeginRemoval gives one caller the right to remove r. It returns false if another caller has that right, if r is no
// longer the replica of its range, or if the registry is sealed. Otherwise it starts f, unless f is nil. Either f or the
// caller must lead to Remove or CancelRemoval.
func (g *Registry[R]) BeginRemoval(id ids.RangeID, r R, f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.sealed || g.mu.byID[id] != r || g.mu.removing[id] != nil {
		return false
	}
	g.mu.removing[id] = make(chan struct{})
	if f != nil {
		g.tasks.Go(f)
	}
	return true
}

// CancelRemoval undoes BeginRemoval.
func (g *Registry[R]) CancelRemoval(id ids.RangeID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.endRemovalLocked(id)
}

func (g *Registry[R]) endRemovalLocked(id ids.RangeID) {
	if ch := g.mu.removing[id]; ch != nil {
		close(ch)
		delete(g.mu.removing, id)
	}
}

// AwaitRemoval waits until the removal of a range's replica, if any, has finished or was canceled. If the registry is
// sealed, it returns ErrClosed instead.
func (g *Registry[R]) AwaitRemoval(id ids.RangeID) error {
	g.mu.RLock()
	ended, sealed := g.mu.removing[id], g.mu.sealed
	g.mu.RUnlock()
	if sealed {
		return ErrClosed
	}
	if ended != nil {
		<-ended
	}
	return nil
}

// Go starts f on a goroutine that Close waits for. It returns false if the registry is sealed.
func (g *Registry[R]) Go(f func()) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.sealed {
		return false
	}
	g.tasks.Go(f)
	return true
}

// Wait waits for the goroutines of Go and BeginRemoval.
func (g *Registry[R]) Wait() { g.tasks.Wait() }

// After calls f once after d, unless the registry is sealed by then.
func (g *Registry[R]) After(d time.Duration, f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.sealed {
		return
	}
	var t *time.Timer
	t = time.AfterFunc(d, func() {
		g.mu.Lock()
		_, live := g.mu.timers[t]
		delete(g.mu.timers, t)
		g.mu.Unlock()
		if live {
			f()
		}
	})
	g.mu.timers[t] = struct{}{}
}

// Seal stops the timers, and rejects new replicas, removals, timers and goroutines. Lookups still work.
func (g *Registry[R]) Seal() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.sealed = true
	for t := range g.mu.timers {
		t.Stop()
	}
	g.mu.timers = nil
}

// Close seals and empties the registry, waits for its goroutines, and returns the replicas that it had.
func (g *Registry[R]) Close() []R {
	g.Seal()
	g.mu.Lock()
	replicas := slices.Collect(maps.Values(g.mu.byID))
	g.mu.byID, g.mu.byStart = nil, spanindex.Index[R]{}
	g.mu.Unlock()
	g.Wait()
	return replicas
}
