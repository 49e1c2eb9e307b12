// Package pacing bounds the work that thousands of Raft groups start at the same moment, such as after the
// death or the return of a node. All types are safe for concurrent use, and count time in the caller's ticks.
package pacing

import (
	"sync"
	"sync/atomic"
)

// Budget is a number of operations that may start until the next Refill.
type Budget struct{ left atomic.Int64 }

// Refill sets the budget. Unused operations do not carry over.
func (b *Budget) Refill(n int) { b.left.Store(int64(n)) }

// Take reports whether another operation may start, and counts it.
func (b *Budget) Take() bool { return b.left.Add(-1) >= 0 }

// Window limits the operations in flight. Others wait in arrival order, so a slow node starts them more slowly.
type Window[T comparable] struct {
	size     int
	lifetime int64
	admitted func(T)

	mu      sync.Mutex
	now     int64
	running map[T]int64 // the tick at which each operation loses its slot
	queue   []T
	queued  map[T]struct{}
}

// NewWindow returns a window with size slots. An operation loses its slot after lifetime ticks. admitted is
// called, without a lock, when a waiting operation gets a slot.
func NewWindow[T comparable](size, lifetime int, admitted func(T)) *Window[T] {
	return &Window[T]{
		size: size, lifetime: int64(lifetime), admitted: admitted, running: map[T]int64{}, queued: map[T]struct{}{},
	}
}

// Enter reports whether an operation has a slot. If not, it waits for one.
func (w *Window[T]) Enter(op T) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.running[op]; ok {
		return true
	}
	if len(w.running) < w.size { // so the queue is empty
		w.running[op] = w.now + w.lifetime
		return true
	}
	if _, ok := w.queued[op]; !ok {
		w.queued[op] = struct{}{}
		w.queue = append(w.queue, op)
	}
	return false
}

// Leave frees an operation's slot, if it has one. An operation that waits stays in the queue, and has to leave
// again when it is admitted.
func (w *Window[T]) Leave(op T) {
	w.mu.Lock()
	delete(w.running, op)
	w.admitAndUnlock()
}

// Tick frees the slots of operations that take too long.
func (w *Window[T]) Tick() {
	w.mu.Lock()
	w.now++
	for op, end := range w.running {
		if end <= w.now {
			delete(w.running, op)
		}
	}
	w.admitAndUnlock()
}

func (w *Window[T]) admitAndUnlock() {
	n := min(w.size-len(w.running), len(w.queue))
	next := w.queue[:n]
	if w.queue = w.queue[n:]; len(w.queue) == 0 {
		w.queue = nil
	}
	for _, op := range next {
		delete(w.queued, op)
		w.running[op] = w.now + w.lifetime
	}
	w.mu.Unlock()
	for _, op := range next {
		w.admitted(op)
	}
}

// Waiters has sets of waiters by what they wait for. The zero value is empty.
type Waiters[K, T comparable] struct {
	mu sync.Mutex
	by map[K]map[T]struct{}
}

// Add makes a waiter wait for a key, unless it already does.
func (w *Waiters[K, T]) Add(key K, waiter T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.by == nil {
		w.by = map[K]map[T]struct{}{}
	}
	if w.by[key] == nil {
		w.by[key] = map[T]struct{}{}
	}
	w.by[key][waiter] = struct{}{}
}

// Remove ends a waiter's wait for a key.
func (w *Waiters[K, T]) Remove(key K, waiter T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if delete(w.by[key], waiter); len(w.by[key]) == 0 {
		delete(w.by, key)
	}
}

// Take removes and returns as many waiters for a key as the budget allows.
func (w *Waiters[K, T]) Take(key K, b *Budget) (taken []T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for waiter := range w.by[key] {
		if !b.Take() {
			return taken
		}
		delete(w.by[key], waiter)
		taken = append(taken, waiter)
	}
	delete(w.by, key)
	return taken
}
