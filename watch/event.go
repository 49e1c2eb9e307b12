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
	// origin is the same event in a cached window, through which watchers share its previous version. It may be nil.
	origin *released

	// See buffer.go for these.
	detached bool
	holders  atomic.Int32             // the queued items that are charged for it
	copy     atomic.Pointer[released] // its detached form, if it has one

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

// backoff spaces the retries after consecutive failures.
var backoff = retry.Backoff{Min: time.Millisecond, Max: 200 * time.Millisecond}

// cut splits events into responses, and calls f for each in order until f returns false. Each has whole revisions, at
// most responseRevisions of them, and about responseBytes.
func cut(events []*released, f func(part []*released, bytes int64) bool) {
	from, revisions, bytes := 0, 0, int64(0)
	for i, e := range events {
		n := size(e.ev)
		if i > from && e.ev.Rev != events[i-1].ev.Rev {
			revisions++
			if revisions >= responseRevisions || bytes+n > int64(responseBytes.Get()) {
				if !f(events[from:i:i], bytes) {
					return
				}
				from, revisions, bytes = i, 0, 0
			}
		}
		bytes += n
	}
	if from < len(events) {
		f(events[from:], bytes)
	}
}

// The bounds of one response, unless a single revision is larger. The number of revisions is etcd's. The
// bytes are far below a client's default limit.
const responseRevisions = 1000

var responseBytes = threshold.New("watch.responseBytes", 512<<10, 1000)
