package watch

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// released is an event on its way to watchers, in the form that is sent. All responses share it.
type released struct {
	ev    *Event
	old   bool           // read from history
	large *largeRevision // nil unless its revision exceeds a window

	holders    atomic.Int32 // the queued items and backlogs that are charged for it
	backlogged atomic.Bool  // one of the holders is a backlog

	plain mvccpb.Event
	kv    mvccpb.KeyValue
	// self and sent hold this event as one-element slices, which saves allocations for the many responses with one
	// event.
	self [1]*released
	sent [1]*mvccpb.Event

	prev struct {
		sync.Mutex
		event *mvccpb.Event // with the previous version, if there is one; nil until read
		busy  chan struct{} // set while a goroutine reads the previous version; closed when it is done
	}
}

// newReleased converts an event to its wire form. The key aliases ev.Key, which is never modified.
func newReleased(ev *Event) *released {
	e := &released{ev: ev}
	e.kv.Key, e.kv.ModRevision = ids.EtcdKey(ev.Key), int64(ev.Rev)
	e.plain.Kv = &e.kv
	if ev.Tombstone {
		e.plain.Type = mvccpb.Event_DELETE
	} else {
		e.kv.CreateRevision, e.kv.Version, e.kv.Lease = int64(ev.Create), ev.Version, ev.Lease
		e.kv.Value = ev.Value
	}
	e.self[0], e.sent[0] = e, &e.plain
	return e
}

// hold adds a holder, and returns the memory to charge for that. Only the first holder is charged.
func (e *released) hold() int64 {
	if e.holders.Add(1) > 1 {
		return 0
	}
	return size(e.ev) + formOverhead
}

// release removes a holder, and returns the memory that this frees.
func (e *released) release() int64 {
	if e.holders.Add(-1) > 0 {
		return 0
	}
	return size(e.ev) + formOverhead
}

// unchargedBytes returns what hold would.
func (e *released) unchargedBytes() int64 {
	if e.holders.Load() > 0 {
		return 0
	}
	return size(e.ev) + formOverhead
}

// trim forgets the previous version of an event that only a backlog holds, which is not charged for it.
func (e *released) trim() {
	if e.backlogged.Load() && e.holders.Load() == 1 {
		e.forgetPrevious()
	}
}

// backoff spaces the retries after consecutive failures.
var backoff = retry.Backoff{Min: time.Millisecond, Max: 200 * time.Millisecond}

// cut splits events into responses, and calls f for each in order until f returns false. Each has whole revisions, at
// most responseRevisions of them, and about responseBytes.
func cut(events []*released, f func(part []*released) bool) {
	from, revisions, bytes := 0, 0, int64(0)
	for i, e := range events {
		n := size(e.ev)
		if i > from && e.ev.Rev != events[i-1].ev.Rev {
			revisions++
			if revisions >= responseRevisions || bytes+n > int64(responseBytes.Get()) {
				if !f(events[from:i:i]) {
					return
				}
				from, revisions, bytes = i, 0, 0
			}
		}
		bytes += n
	}
	if from < len(events) {
		f(events[from:])
	}
}

// The bounds of one response, unless a single revision is larger. The number of revisions is etcd's. The
// bytes are far below a client's default limit.
const responseRevisions = 1000

var responseBytes = threshold.New("watch.responseBytes", 512<<10, 1000)
