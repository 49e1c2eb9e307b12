package budget

import (
	"cmp"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
)

// Flow is where lists come from: a user, or the address of a client without one, and the first segments of
// the key. All components of a Kubernetes cluster are one user, and lists of pods must not hold up those of
// leases.
type Flow struct{ Client, Prefix string }

// FlowOf returns the flow of a list that begins at a key.
func FlowOf(client string, key []byte) Flow { return Flow{Client: client, Prefix: segments(key)} }

// prefixMax bounds the length of a flow's prefix.
const prefixMax = 64

// segments returns the first two segments of a key, with the slashes around them.
func segments(key []byte) string {
	key = key[:min(len(key), prefixMax)]
	slashes := 0
	for i, c := range key {
		if c != '/' {
			continue
		}
		if slashes++; slashes == 3 || slashes == 2 && key[0] != '/' {
			return string(key[:i+1])
		}
	}
	return string(key)
}

const (
	// queues is the number of queues that the flows of a client share.
	queues = 64
	// passFor is how long smaller lists may go before one that needs more than there is.
	passFor = time.Second
	// passedMax bounds the search for them.
	passedMax = queues
	// joinBytes is how far behind the clock a new client starts, at most.
	joinBytes = 1 << 20
)

// line has the waiting requests of a class. Clients take turns by the bytes that they were served, however many flows
// each has.
type line struct {
	waiters fairqueue.Queue[*queue, *waiter]
	clients map[string]*client // those with waiters
	clock   int64              // like client.clock
	pass    int64              // counts the calls of wakeClassLocked
	backlog
}

// backlog measures waiting requests.
type backlog struct{ requests, bytes int64 }

// client counts the waiting requests of one client. Each flow uses the emptier of two queues.
// The queues take turns like clients, so a flow with many or large lists delays its own, and hardly others.
type client struct {
	served int64
	backlog
	queues [queues]queue
	// clock is what the queue that was served last had been served before. A queue that was empty continues
	// from there: it has saved up nothing.
	clock int64
}

type queue struct {
	bytes  int64 // of all waiters
	served int64
	tried  int64 // the last line.pass in which its first request did not fit
}

func (f *Flow) queue(seed byte) int {
	var d xxhash.Digest
	d.Reset()
	_, _ = d.Write([]byte{seed})
	_, _ = d.WriteString(f.Client)
	_, _ = d.Write([]byte{0})
	_, _ = d.WriteString(f.Prefix)
	return int(d.Sum64() % queues)
}

func (l *line) push(w *waiter) {
	q := l.clients[w.grant.flow.Client]
	if q == nil {
		if l.clients == nil {
			l.clients = map[string]*client{}
		}
		// At the clock itself, a steady arrival of new clients would starve those that have been served.
		q = &client{served: l.clock + min(w.bytes, joinBytes)}
		l.clients[w.grant.flow.Client] = q
	}
	a, b := &q.queues[w.grant.flow.queue(0)], &q.queues[w.grant.flow.queue(1)]
	if w.grant.class == Lists && b.bytes < a.bytes { // other classes keep their order
		a = b
	}
	if w.response != nil {
		a = &q.queues[w.response.queue]
	}
	if l.waiters.Push(a, &w.entry, w).Len() == 1 {
		a.served = max(a.served, q.clock)
	}
	w.client, w.queue = q, a
	l.count(w, 1)
}

func (l *line) count(w *waiter, sign int64) {
	w.queue.bytes += sign * w.bytes
	for _, b := range [...]*backlog{&l.backlog, &w.client.backlog} {
		b.requests, b.bytes = b.requests+sign, b.bytes+sign*w.bytes
	}
}

// remove returns false if the request has its memory already.
func (l *line) remove(w *waiter) bool {
	if !l.waiters.Remove(&w.entry) {
		return false
	}
	if l.count(w, -1); w.client.requests == 0 {
		delete(l.clients, w.grant.flow.Client)
	}
	return true
}

// next returns the request whose turn it is, or nil. It skips the queues that were tried in this pass.
func (l *line) next() (best *waiter) {
	for f := range l.waiters.Flows() {
		w := f.Front()
		if w.queue.tried == l.pass {
			continue
		}
		if best == nil || w.client.served < best.client.served || w.client == best.client && w.queue.served < best.queue.served {
			best = w
		}
	}
	return best
}

// serve records that a request has had its turn.
func (l *line) serve(w *waiter) {
	l.clock, w.client.clock = w.client.served, w.queue.served
	w.client.served += w.bytes
	w.queue.served += w.bytes
}

// wakeClassLocked grants memory in turns. If the next list does not fit, up to passedMax others are tried for a while.
func (b *Broker) wakeClassLocked(c Class) {
	l, passed := &b.mu.lines[c], 0
	l.pass++
	for w := l.next(); w != nil && passed <= passedMax; w = l.next() {
		if c != Lists {
			if !b.take(c, w.bytes) {
				return
			}
			w.grant.bytes = w.bytes
		} else if !b.takeListLocked(&w.grant, w.bytes) {
			if time.Since(w.since) > passFor {
				return
			}
			w.queue.tried = l.pass
			passed++
			continue
		}
		l.serve(w)
		l.remove(w)
		close(w.done)
		b.leftLocked(c)
	}
}

// compare orders flows by what they hold, then by how many wait.
func (u *FlowUsage) compare(v *FlowUsage) int {
	return cmp.Or(cmp.Compare(u.Granted, v.Granted), cmp.Compare(u.Waiting, v.Waiting),
		cmp.Compare(v.Flow.Client, u.Flow.Client), cmp.Compare(v.Flow.Prefix, u.Flow.Prefix))
}
