// Package fairqueue is a round-robin queue with cancellation. Entries with the same key, such as the requests of one client,
// form a flow. Flows take turns, so a long one does not delay the others.
//
// The queue only keeps the order. Its callers do the locking, set the limits, and decide which flows to skip.
package fairqueue

import "iter"

// Queue holds values of type V in flows with keys of type K. The zero value is empty. Every change takes constant time,
// and only a new flow allocates.
type Queue[K comparable, V any] struct {
	flows map[K]*Flow[K, V]
	turns list[*Flow[K, V]]
	len   int
}

// Flow has the entries of one key, in order. It leaves the queue with its last entry, and then stays empty.
type Flow[K comparable, V any] struct {
	Key K
	// Cost is maintained by callers that measure a flow in other units than entries.
	Cost int64

	entries list[V]
	turn    node[*Flow[K, V]]
}

// Entry is a place in a queue, usually a field of the value that waits. It must not be copied while it is queued.
type Entry[K comparable, V any] struct {
	node node[V]
	flow *Flow[K, V]
}

// Flow returns the entry's flow, or nil if it is not queued.
func (e *Entry[K, V]) Flow() *Flow[K, V] { return e.flow }

// Len returns the number of entries.
func (q *Queue[K, V]) Len() int { return q.len }

// NumFlows returns the number of flows.
func (q *Queue[K, V]) NumFlows() int { return q.turns.len }

// Flow returns the flow of a key, or nil if the key has no entries.
func (q *Queue[K, V]) Flow(key K) *Flow[K, V] { return q.flows[key] }

// Next returns the flow whose turn it is. The queue must not be empty.
func (q *Queue[K, V]) Next() *Flow[K, V] { return q.turns.front.value }

// Flows yields the flows in the order of their turns. A loop that changes the queue must stop.
func (q *Queue[K, V]) Flows() iter.Seq[*Flow[K, V]] { return q.turns.all() }

// Push appends a value to the flow of a key, and returns that flow. A new flow gets the last turn.
func (q *Queue[K, V]) Push(key K, e *Entry[K, V], value V) *Flow[K, V] {
	f := q.flows[key]
	if f == nil {
		if q.flows == nil {
			q.flows = map[K]*Flow[K, V]{}
		}
		f = &Flow[K, V]{Key: key}
		q.flows[key], f.turn.value = f, f
		q.turns.insert(&f.turn, nil)
	}
	q.insert(f, e, value, nil)
	return f
}

// InsertBefore adds a value ahead of a queued entry, in the same flow.
func (q *Queue[K, V]) InsertBefore(mark, e *Entry[K, V], value V) {
	q.insert(mark.flow, e, value, &mark.node)
}

func (q *Queue[K, V]) insert(f *Flow[K, V], e *Entry[K, V], value V, before *node[V]) {
	e.flow, e.node.value = f, value
	f.entries.insert(&e.node, before)
	q.len++
}

// Remove takes an entry out, and reports whether it was queued. Its flow keeps its turn.
func (q *Queue[K, V]) Remove(e *Entry[K, V]) bool {
	f := e.flow
	if f == nil {
		return false
	}
	e.flow = nil
	q.len--
	if f.entries.remove(&e.node); f.Len() == 0 {
		q.turns.remove(&f.turn)
		delete(q.flows, f.Key)
	}
	return true
}

// EndTurn moves a flow behind all others, unless it has left the queue.
func (q *Queue[K, V]) EndTurn(f *Flow[K, V]) {
	if f.Len() > 0 {
		q.turns.remove(&f.turn)
		q.turns.insert(&f.turn, nil)
	}
}

// Len returns the number of entries.
func (f *Flow[K, V]) Len() int { return f.entries.len }

// Front returns the first value. The flow must not be empty.
func (f *Flow[K, V]) Front() V { return f.entries.front.value }

// Back returns the last value. The flow must not be empty.
func (f *Flow[K, V]) Back() V { return f.entries.back.value }

// Values yields the values in order. A loop that changes the flow must stop.
func (f *Flow[K, V]) Values() iter.Seq[V] { return f.entries.all() }

// list is a doubly linked list. Unlike container/list, it does not allocate its nodes.
type list[T any] struct {
	front, back *node[T]
	len         int
}

type node[T any] struct {
	value      T
	prev, next *node[T]
}

// link makes two nodes neighbors. Nil stands for an end of the list.
func (l *list[T]) link(prev, next *node[T]) {
	if prev == nil {
		l.front = next
	} else {
		prev.next = next
	}
	if next == nil {
		l.back = prev
	} else {
		next.prev = prev
	}
}

// insert appends n if before is nil.
func (l *list[T]) insert(n, before *node[T]) {
	prev := l.back
	if before != nil {
		prev = before.prev
	}
	l.link(prev, n)
	l.link(n, before)
	l.len++
}

func (l *list[T]) remove(n *node[T]) {
	l.link(n.prev, n.next)
	n.prev, n.next = nil, nil
	l.len--
}

func (l *list[T]) all() iter.Seq[T] {
	return func(yield func(T) bool) {
		for n := l.front; n != nil; n = n.next {
			if !yield(n.value) {
				return
			}
		}
	}
}
