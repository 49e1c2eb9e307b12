package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// ack is a put that was acknowledged.
type ack struct {
	revision       int64
	sent, answered time.Time
}

// ledger records the puts that watchers must receive.
type ledger struct {
	mu   sync.Mutex
	acks []ack
}

func (l *ledger) put(c *caller) error {
	sent := time.Now()
	resp, err := c.Put(c.ctx, c.key(), loadValue)
	if err == nil {
		l.add(ack{resp.Header.Revision, sent, time.Now()})
	}
	return err
}

func (l *ledger) add(a ack) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acks = append(l.acks, a)
}

func (l *ledger) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acks)
}

// sorted returns the puts so far, in revision order.
func (l *ledger) sorted() []ack {
	l.mu.Lock()
	acks := slices.Clone(l.acks)
	l.mu.Unlock()
	slices.SortFunc(acks, func(a, b ack) int { return cmp.Compare(a.revision, b.revision) })
	return acks
}

// arrival is a revision that a watcher received.
type arrival struct {
	revision int64
	at       time.Time
}

// watcher watches a prefix with prev_kv, as kube-apiserver does, and checks each event. The prefix must get
// only puts of loadValue meanwhile.
type watcher struct {
	from int64 // it must receive every event from this revision on
	stop func()

	mu       sync.Mutex
	arrivals []arrival
	last     map[string]int64 // the revision of each key's last event
	fault    error            // the first one
}

// watchedPrefix has the writes to a prefix, and the watchers that must receive them.
type watchedPrefix struct {
	ledger
	prefix   string
	watchers []*watcher
}

// audience is the watched prefixes of a workload.
type audience []*watchedPrefix

func newAudience(watchersEach int, prefixes ...string) (a audience) {
	for _, prefix := range prefixes {
		a = append(a, &watchedPrefix{prefix: prefix, watchers: make([]*watcher, watchersEach)})
	}
	return a
}

// start starts new watchers from now on, at the nodes in turn.
func (a audience) start(c *cluster) {
	parallel(len(a), len(a), func(i int) {
		all := a[i].watchers
		parallel(len(all), len(all), func(j int) { all[j] = startWatcher(c.dial(i*len(all)+j), a[i].prefix, 0) })
	})
}

// progress returns the number of acknowledged writes, and of those that all watchers of their prefix have received.
func (a audience) progress() (written, delivered int) {
	for _, p := range a {
		var each []int
		for _, w := range p.watchers {
			n, _ := w.progress()
			each = append(each, n)
		}
		written, delivered = written+p.len(), delivered+slices.Min(each)
	}
	return written, delivered
}

// startWatcher starts a watcher from a revision, or from now on if that is 0. The watcher owns the client.
func startWatcher(cl *clientv3.Client, prefix string, from int64) *watcher {
	timeout := time.AfterFunc(time.Minute, func() { abort(errors.New("a watch was not created within a minute")) })
	events := cl.Watch(context.Background(), prefix,
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(from), clientv3.WithCreatedNotify())
	w := &watcher{from: cmp.Or(from, next(events).Header.Revision+1), last: map[string]int64{}}
	timeout.Stop()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	w.stop = sync.OnceFunc(func() { cancel(); _ = cl.Close(); wg.Wait() })
	wg.Go(func() {
		var err error
		for resp := range events {
			err = cmp.Or(err, resp.Err())
			w.receive(resp.Events, time.Now())
		}
		if ctx.Err() == nil {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.fault = cmp.Or(w.fault, fmt.Errorf("a watch ended: %w", cmp.Or(err, context.Canceled)))
		}
	})
	return w
}

func (w *watcher) receive(events []*clientv3.Event, at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range events {
		w.fault = cmp.Or(w.fault, w.checkLocked(e))
		w.last[string(e.Kv.Key)] = e.Kv.ModRevision
		if n := len(w.arrivals); n == 0 || w.arrivals[n-1].revision != e.Kv.ModRevision {
			w.arrivals = append(w.arrivals, arrival{e.Kv.ModRevision, at})
		}
	}
}

func (w *watcher) checkLocked(e *clientv3.Event) error {
	kv, prev := e.Kv, e.PrevKv
	last, seen := w.last[string(kv.Key)]
	switch n := len(w.arrivals); {
	case n > 0 && kv.ModRevision < w.arrivals[n-1].revision, seen && kv.ModRevision == last:
		return fmt.Errorf("revision %d arrived after %d", kv.ModRevision, w.arrivals[n-1].revision)
	case string(kv.Value) != loadValue:
		return fmt.Errorf("the event of %s at revision %d has a value that was not put", kv.Key, kv.ModRevision)
	case prev == nil && (kv.Version > 1 || seen):
		return fmt.Errorf("the update of %s at revision %d has no prev_kv", kv.Key, kv.ModRevision)
	case prev == nil:
		return nil
	case string(prev.Key) != string(kv.Key) || prev.Version != kv.Version-1 || string(prev.Value) != loadValue:
		return fmt.Errorf("version %d of %s has a wrong prev_kv: %v", kv.Version, kv.Key, prev)
	case seen && prev.ModRevision != last, !seen && prev.ModRevision >= w.from:
		return fmt.Errorf("the prev_kv of %s at revision %d is of revision %d, which was not its last event",
			kv.Key, kv.ModRevision, prev.ModRevision)
	}
	return nil
}

// progress returns the number of revisions so far, and the revision up to which the watcher has them all.
func (w *watcher) progress() (count int, revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.arrivals) == 0 {
		return 0, w.from - 1
	}
	return len(w.arrivals), w.arrivals[len(w.arrivals)-1].revision
}

// slowest returns the revision that all watchers have reached.
func slowest(watchers []*watcher) int64 {
	var each []int64
	for _, w := range watchers {
		_, revision := w.progress()
		each = append(each, revision)
	}
	return slices.Min(each)
}

// arrived returns when the event of a revision arrived.
func (w *watcher) arrived(revision int64) (time.Time, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	i, ok := slices.BinarySearchFunc(w.arrivals, revision, func(a arrival, r int64) int { return cmp.Compare(a.revision, r) })
	if !ok {
		return time.Time{}, false
	}
	return w.arrivals[i].at, true
}

// verify returns the first wrong event, or the first put that the watcher has passed without its event. Revisions
// may skip numbers, so only the acknowledged puts show a gap.
func (w *watcher) verify(acks []ack) error {
	w.mu.Lock()
	fault := w.fault
	w.mu.Unlock()
	if fault != nil {
		return fault
	}
	_, reached := w.progress()
	for _, a := range acks {
		if _, ok := w.arrived(a.revision); !ok && a.revision >= w.from && a.revision <= reached {
			return fmt.Errorf("the event of revision %d is missing, and later ones arrived", a.revision)
		}
	}
	return nil
}
