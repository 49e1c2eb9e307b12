// Package event has the form in which package watch holds an event for its clients, and the event's share of the memory.
package event

import (
	"bytes"
	"cmp"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Event is one version of a key.
type Event = kvevent.Event

// The approximate sizes of the form in which an event is sent, and of the addition for its previous version.
const (
	FormOverhead     = 256
	PreviousOverhead = 192
)

// Overhead is the approximate size of an event without its key and value.
const Overhead = 96

// Size is the memory that an event holds, including a previous version that came with it.
func Size(ev *Event) int64 {
	if ev.Prev != nil {
		return OwnSize(ev) + OwnSize(ev.Prev)
	}
	return OwnSize(ev)
}

// OwnSize is Size without the previous version.
func OwnSize(ev *Event) int64 { return int64(len(ev.Key)+len(ev.Value)) + Overhead }

// Compare orders events as they are sent. Events that compare equal are the same event.
func Compare(a, b *Event) int {
	if a.Rev != b.Rev { // almost always true, which avoids comparing the keys
		return cmp.Compare(a.Rev, b.Rev)
	}
	return cmp.Or(cmp.Compare(a.Op, b.Op), bytes.Compare(a.Key, b.Key))
}

// Released is an event on its way to watchers, in the form that is sent. All responses share it.
type Released struct {
	*Event
	Old   bool              // read from history
	Large *allowance.Shared // nil unless its revision exceeds a window

	holders atomic.Int32 // the queued items and backlogs that are charged for it
	fetched atomic.Int64 // what its previous version is charged, on top of Size

	Plain mvccpb.Event
	kv    mvccpb.KeyValue
	// Self and Sent hold this event as one-element slices, which saves allocations for the many responses with one
	// event.
	Self [1]*Released
	Sent [1]*mvccpb.Event

	// Previous belongs to package prevkv.
	Previous struct {
		sync.Mutex
		Event *mvccpb.Event // with the previous version, if there is one; nil until read
		Busy  chan struct{} // set while a goroutine reads the previous version; closed when it is done
	}
}

// New converts an event to its wire form. The key aliases ev.Key, which is never modified.
func New(ev *Event) *Released {
	e := &Released{Event: ev}
	e.kv.Key, e.kv.ModRevision = ids.EtcdKey(ev.Key), int64(ev.Rev)
	e.Plain.Kv = &e.kv
	if ev.Tombstone {
		e.Plain.Type = mvccpb.Event_DELETE
	} else {
		e.kv.CreateRevision = int64(ev.Create)
		e.kv.Version = ev.Version
		e.kv.Lease = ev.Lease
		e.kv.Value = ev.Value
	}
	e.Self[0], e.Sent[0] = e, &e.Plain
	return e
}

// NewOld converts an event of history to the form that is sent.
func NewOld(ev *Event) *Released {
	e := New(ev)
	e.Old = true
	return e
}

// WithPrevious returns the event with a previous version, which may be nil or a tombstone.
func (e *Released) WithPrevious(old *Event) *mvccpb.Event {
	if old == nil || old.Tombstone {
		return &e.Plain
	}
	return &mvccpb.Event{Type: e.Plain.Type, Kv: &e.kv, PrevKv: &mvccpb.KeyValue{
		Key: ids.EtcdKey(old.Key), ModRevision: int64(old.Rev), CreateRevision: int64(old.Create),
		Version: old.Version, Lease: old.Lease, Value: old.Value,
	}}
}

// KeepFetched keeps a previous version of that size until the event has no holders, because nothing else that keeps an
// event is charged for it. It returns the memory to charge.
func (e *Released) KeepFetched(bytes int64) int64 {
	e.fetched.Add(bytes)
	if e.holders.Load() == 0 {
		return bytes - e.forgetPrevious()
	}
	return bytes
}

// forgetPrevious drops the previous version that was fetched for an event, and returns what it was charged.
func (e *Released) forgetPrevious() int64 {
	e.Previous.Lock()
	defer e.Previous.Unlock()
	e.Previous.Event = nil
	return e.fetched.Swap(0)
}

// Hold adds a holder, and returns the memory to charge for that. Only the first holder is charged.
func (e *Released) Hold() int64 {
	if e.holders.Add(1) > 1 {
		return 0
	}
	return Size(e.Event) + FormOverhead
}

// Release removes a holder, and returns the memory that this frees.
func (e *Released) Release() int64 {
	if e.holders.Add(-1) > 0 {
		return 0
	}
	freed := Size(e.Event) + FormOverhead
	if e.fetched.Load() > 0 {
		freed += e.forgetPrevious()
	}
	return freed
}

// UnchargedBytes returns what Hold would.
func (e *Released) UnchargedBytes() int64 {
	if e.holders.Load() > 0 {
		return 0
	}
	return Size(e.Event) + FormOverhead
}

// Cut splits events into parts of whole revisions, and calls f for each in order until f returns false. Up to the
// revision mergeUpTo, a part is one response, of at most ResponseRevisions and about ResponseBytes. Later parts are small,
// unless they are a single revision.
func Cut(events []*Released, mergeUpTo ids.Revision, f func(part []*Released) bool) {
	from, revisions, bytes := 0, 0, int64(0)
	for i, e := range events {
		n := Size(e.Event)
		if i > from && e.Rev != events[i-1].Rev {
			revisions++
			full := bytes+n >= int64(budget.SmallResponse.Get())
			if events[from].Rev <= mergeUpTo {
				full = e.Rev > mergeUpTo || revisions >= ResponseRevisions || bytes+n > int64(ResponseBytes.Get())
			}
			if full {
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

// ResponseRevisions is etcd's limit for the revisions of one response.
const ResponseRevisions = 1000

// ResponseBytes is about the size of a response, unless a single revision is larger. It is far below a client's default limit.
var ResponseBytes = threshold.New("watch.responseBytes", 512<<10, 1000)
