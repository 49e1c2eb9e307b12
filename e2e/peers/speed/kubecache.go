package main

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// watchCache is an apiserver's copy of one resource. It keeps only the revision of each object, and checks each event.
type watchCache struct {
	r       *kubeResource
	changed chan struct{} // signals a new revision
	// withoutPrevKV is set before the watch starts. Lost events are then found only by verify and compare.
	withoutPrevKV bool

	mu       sync.Mutex
	objects  []int64
	revision int64     // the cache has all events up to this one
	verified int64     // arrivals begins after this revision
	arrivals []arrival // one for each event
	fault    error     // the first since the last verify
}

// newWatchCache returns a cache that has the objects of a revision.
func newWatchCache(r *kubeResource, objects []int64, revision int64) *watchCache {
	return &watchCache{r: r, changed: make(chan struct{}, 1), objects: objects, revision: revision, verified: revision}
}

// apply takes events or a progress notification.
func (c *watchCache) apply(resp *clientv3.WatchResponse, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.revision
	for _, e := range resp.Events {
		rev, i := e.Kv.ModRevision, objectOf(e.Kv.Key)
		if rev <= before || rev < c.revision {
			c.fault = cmp.Or(c.fault, fmt.Errorf("revision %d arrived after %d", rev, c.revision))
		}
		if i >= len(c.objects) {
			c.fault = cmp.Or(c.fault, fmt.Errorf("an event has the key %q, which was never written", e.Kv.Key))
			continue
		}
		if previous := e.PrevKv.GetModRevision(); previous != c.objects[i] && !c.withoutPrevKV {
			c.fault = cmp.Or(c.fault, fmt.Errorf("the prev_kv of %s at revision %d is of revision %d, but the cache has %d",
				e.Kv.Key, rev, previous, c.objects[i]))
		}
		if c.objects[i] = rev; e.Type == clientv3.EventTypeDelete {
			c.objects[i] = 0
		}
		c.revision, c.arrivals = max(c.revision, rev), append(c.arrivals, arrival{rev, at})
	}
	if resp.IsProgressNotify() {
		c.revision = max(c.revision, resp.Header.Revision)
	}
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

// progress returns the number of events since the last verify, and the cache's revision.
func (c *watchCache) progress() (events int, revision int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.arrivals), c.revision
}

// verify returns the first wrong event since its last call, or the first acknowledged write that the cache has passed
// without its event. It also returns the milliseconds from each write to its event.
func (c *watchCache) verify(acks []ack) (delays []float64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	err = c.fault
	for _, a := range acks {
		if a.revision <= c.verified || a.revision > c.revision {
			continue
		}
		at, ok := slices.BinarySearchFunc(c.arrivals, a.revision, func(e arrival, rev int64) int { return cmp.Compare(e.revision, rev) })
		if ok {
			delays = append(delays, c.arrivals[at].at.Sub(a.sent).Seconds()*1000)
		} else if err == nil {
			err = fmt.Errorf("the event of revision %d is missing", a.revision)
		}
	}
	c.verified, c.arrivals, c.fault = c.revision, nil, nil
	return delays, err
}

// compare returns the first object that differs from its last acknowledged write. No write may be in flight.
func (c *watchCache) compare() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, want := range c.r.revisions {
		if c.objects[i] != want {
			return fmt.Errorf("the cache has %s at revision %d, expected %d", c.r.key(i), c.objects[i], want)
		}
	}
	return nil
}
