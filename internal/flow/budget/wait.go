package budget

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
)

// waiter is a request that waits for memory.
type waiter struct {
	grant Grant // what it gets, complete once done is closed
	bytes int64
	since time.Time
	done  chan struct{}

	response    *Response // gets the memory instead of grant, in the class Watches
	bypassEntry fairqueue.Entry[bypassGroup, *waiter]

	entry  fairqueue.Entry[*queue, *waiter]
	client *client
	queue  *queue
}

// order is the order in which classes get what was given back.
var order = [...]Class{Writes, Reads, Responses, Pieces, CatchUps, Lists, Backups}

// wait queues a request until it gets its memory, its time is up, or its context ends.
func (b *Broker) wait(ctx context.Context, w *waiter) error {
	c := w.grant.class
	w.since = time.Now()
	b.mu.Lock()
	if b.hopelessLocked(w) {
		b.mu.Unlock()
		return b.refuse(w)
	}
	b.mu.lines[c].push(w)
	b.used[c].waiting.Add(1)
	b.waiting.Add(1)
	b.wakeLocked() // memory may have been given back before others could see that this request waits
	b.mu.Unlock()

	select { // without a timer in the common case of lists
	case <-w.done:
		return nil
	default:
	}
	limit := longest(ctx, c)
	w.sleep(ctx, limit)
	if limit > 0 && b.heldByStalled() {
		if rest := longestForStalled(ctx, w.since); rest > 0 {
			w.sleep(ctx, rest)
		}
	}
	select {
	case <-w.done:
		return nil
	default:
	}
	b.mu.Lock()
	waited := b.mu.lines[c].remove(w)
	if waited {
		b.leftLocked(c)
		b.wakeLocked() // others may fit where this one did not
	}
	b.mu.Unlock()
	switch {
	case !waited:
		return nil // it got its memory at the last moment
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return b.refuse(w)
}

// sleep returns when the request has its memory or its context ends, and at the latest after limit, unless that is 0.
func (w *waiter) sleep(ctx context.Context, limit time.Duration) {
	var timeout <-chan time.Time
	if limit > 0 {
		t := time.NewTimer(limit)
		defer t.Stop()
		timeout = t.C
	}
	select {
	case <-w.done:
	case <-timeout:
	case <-ctx.Done():
	}
}

// longestForStalled returns how much longer a request may wait for the memory of stalled clients. It leaves a quarter
// of the client's time, because a refusal, unlike a timeout, tells the client that the request had no effect.
func longestForStalled(ctx context.Context, since time.Time) time.Duration {
	limit := stalledWait
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, end.Sub(since)/4*3)
	}
	return limit - time.Since(since)
}

// longest returns how long a request may wait: what its class allows, and for lists no more than half of the
// time that the client has. 0: as long as the context lasts.
func longest(ctx context.Context, c Class) time.Duration {
	d := table[c].wait
	if end, ok := ctx.Deadline(); ok && c == Lists {
		d = max(1, min(d, time.Until(end)/2))
	}
	return d
}

// hopelessLocked reports whether a request is refused at once. It is too large, or too many wait.
func (b *Broker) hopelessLocked(w *waiter) bool {
	c := w.grant.class
	if w.bytes > b.Most(c) {
		return true
	}
	l := &b.mu.lines[c]
	exceeds := func(of backlog, times float64) bool {
		return float64(of.requests) >= times*waitingMax ||
			c == Writes && of.requests > 0 && float64(of.bytes+w.bytes) > times*float64(b.share(writesWaitingShare))
	}
	// Clients below their share may exceed the limits by half, so that a flood cannot lock them out.
	q := l.clients[w.grant.flow.Client]
	return exceeds(l.backlog, 1.5) || q != nil && exceeds(l.backlog, 1) && exceeds(q.backlog, 1/float64(len(l.clients)))
}

func (b *Broker) refuse(w *waiter) error {
	c := w.grant.class
	b.used[c].refused.Add(1)
	if w.bytes <= b.Most(c) {
		b.noteRefusal(c, w.grant.flow, w.bytes)
	}
	return &RefusedError{
		Class: c, Bytes: w.bytes, Granted: b.common() + b.used[Pieces].granted.Load(), Limit: b.limit,
		Large: w.bytes > b.Most(c), Waited: time.Since(w.since),
	}
}

func (b *Broker) leftLocked(c Class) {
	b.used[c].waiting.Add(-1)
	b.waiting.Add(-1)
}

// wake gives requests that wait what was given back.
func (b *Broker) wake() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.wakeLocked()
}

func (b *Broker) wakeLocked() {
	for _, c := range order {
		b.wakeClassLocked(c)
	}
	b.wakeResponsesLocked()
}

// takeListLocked counts bytes for a list. If the others leave too little of their share for it, it becomes
// the one list that may exceed the share. What that one holds does not count for the others.
func (b *Broker) takeListLocked(g *Grant, bytes int64) bool {
	granted, above := b.used[Lists].granted.Add(bytes), g.above
	if b.limit > 0 {
		above = above || granted-b.mu.above > b.share(table[Lists].most)
		if above && !g.above && b.mu.above > 0 || b.common() > b.share(table[Lists].below) {
			b.used[Lists].granted.Add(-bytes)
			return false
		}
	}
	g.bytes += bytes
	b.mu.held[g.flow] += bytes
	if above {
		g.above, b.mu.above = true, g.bytes
	}
	return true
}

// returned notes that a list gives back bytes. The sum of the class is lowered afterwards.
func (b *Broker) returned(g *Grant, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.held[g.flow] -= bytes; b.mu.held[g.flow] <= 0 {
		delete(b.mu.held, g.flow)
	}
	if g.above {
		b.mu.above, g.above = g.bytes, g.bytes > 0
	}
}

// ClassUsage is what a class has.
type ClassUsage struct {
	Class         Class
	Granted, Most int64
	Waiting       int
	Refused       int64
}

// FlowUsage is what the lists of a flow have.
type FlowUsage struct {
	Flow    Flow
	Granted int64
	Waiting int
	// Oldest is how long the first of them waits.
	Oldest time.Duration
}

// Usage returns what each class has, and the flows whose lists hold memory or wait for it.
func (b *Broker) Usage() (all []ClassUsage, flows []FlowUsage) {
	if b == nil {
		return nil, nil
	}
	for c := range Class(classes) {
		u := &b.used[c]
		all = append(all, ClassUsage{
			Class: c, Granted: u.granted.Load(), Most: b.Most(c),
			Waiting: int(u.waiting.Load()), Refused: u.refused.Load(),
		})
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	byFlow := map[Flow]*FlowUsage{}
	of := func(f Flow) *FlowUsage {
		if byFlow[f] == nil {
			byFlow[f] = &FlowUsage{Flow: f}
		}
		return byFlow[f]
	}
	for f, n := range b.mu.held {
		of(f).Granted = n
	}
	for f := range b.mu.lines[Lists].waiters.Flows() {
		for w := range f.Values() {
			u := of(w.grant.flow)
			u.Waiting++
			u.Oldest = max(u.Oldest, time.Since(w.since))
		}
	}
	for _, u := range byFlow {
		flows = append(flows, *u)
	}
	slices.SortFunc(flows, func(a, b FlowUsage) int { return b.compare(&a) })
	return all, flows
}
