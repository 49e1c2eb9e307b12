package watch

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// released is an event on its way to watchers, in the form that is sent. All responses share it.
type released struct {
	ev    *Event
	old   bool // read from history
	plain mvccpb.Event
	kv    mvccpb.KeyValue
	// self and sent are the event as a slice. Many responses hold nothing else.
	self [1]*released
	sent [1]*mvccpb.Event

	prev struct {
		sync.Mutex
		event *mvccpb.Event // with the previous version, if there is one; nil until read
		busy  chan struct{} // a goroutine reads; closed when it is done
	}
}

// newReleased makes the form that is sent. The key aliases ev.Key, which is never modified.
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

// created reports whether the event made the key: no version was before it.
func (e *released) created() bool { return !e.ev.Tombstone && e.ev.Create == e.ev.Rev }

// withPrev returns the event with its previous version, which is read once for all watchers. It retries after
// transient errors. An event without its previous version would say that there was none.
func (e *released) withPrev(ctx context.Context, src Source) (*mvccpb.Event, error) {
	if e.created() {
		return &e.plain, nil
	}
	for {
		e.prev.Lock()
		if ev := e.prev.event; ev != nil {
			e.prev.Unlock()
			return ev, nil
		}
		busy := e.prev.busy
		if busy == nil {
			e.prev.busy = make(chan struct{})
			e.prev.Unlock()
			return e.readPrev(ctx, src)
		}
		e.prev.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// readPrev reads the previous version for all waiting goroutines.
func (e *released) readPrev(ctx context.Context, src Source) (*mvccpb.Event, error) {
	old, err := readPrevious(ctx, src, e.ev)
	e.prev.Lock()
	defer e.prev.Unlock()
	close(e.prev.busy)
	e.prev.busy = nil
	if err != nil {
		return nil, err
	}
	e.setPrev(old)
	return e.prev.event, nil
}

// setPrev records the previous version, which may be nil or a tombstone. The caller holds prev's lock, or has
// not shared the event yet.
func (e *released) setPrev(old *Event) {
	e.prev.event = &e.plain
	if old != nil && !old.Tombstone {
		e.prev.event = &mvccpb.Event{Type: e.plain.Type, Kv: &e.kv, PrevKv: &mvccpb.KeyValue{
			Key: ids.EtcdKey(old.Key), ModRevision: int64(old.Rev), CreateRevision: int64(old.Create),
			Version: old.Version, Lease: old.Lease, Value: old.Value,
		}}
	}
}

// previousWithin finds the previous versions that a window of history has itself, which saves a read for
// each. The events are in order and unfiltered. The result is nil for those whose version has to be read.
func previousWithin(events []*Event) []*Event {
	before, last := make([]*Event, len(events)), map[string]*int{}
	for i, ev := range events {
		at := last[string(ev.Key)]
		if at == nil {
			at = new(int)
			last[string(ev.Key)] = at
		} else if prev := events[*at]; prev.Rev < ev.Rev {
			before[i] = prev
		}
		*at = i
	}
	return before
}

func readPrevious(ctx context.Context, src Source, ev *Event) (*Event, error) {
	for try := 0; ; try++ {
		old, err := previousOnce(ctx, src, ev)
		var compacted *CompactedError
		switch {
		case err == nil:
			return old, nil
		case errors.As(err, &compacted):
			return nil, nil // as etcd does
		}
		if !clock.Sleep(ctx, backoff(try)) {
			return nil, ctx.Err()
		}
	}
}

func previousOnce(ctx context.Context, src Source, ev *Event) (*Event, error) {
	descs, err := src.Locate(ctx, ids.Span{Start: ev.Key, End: ids.Next(ev.Key)})
	if err != nil {
		return nil, err
	}
	if len(descs) != 1 {
		return nil, errors.New("one key in several ranges")
	}
	return src.Previous(ctx, descs[0], ev.Key, ev.Rev)
}

// backoff returns the wait after the try-th failure in a row, counted from 0.
func backoff(try int) time.Duration {
	return min(time.Millisecond<<min(try, 10), 200*time.Millisecond)
}

// cut calls f with parts of events, in order, until f returns false. Each part is good for one response. It
// has whole revisions, at most responseRevisions of them, and about responseBytes.
func cut(events []*released, f func(part []*released, bytes int64) bool) {
	from, revisions, bytes := 0, 0, int64(0)
	for i, e := range events {
		n := size(e.ev)
		if i > from && e.ev.Rev != events[i-1].ev.Rev {
			revisions++
			if revisions >= responseRevisions || bytes+n > responseBytes {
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
const (
	responseRevisions = 1000
	responseBytes     = 512 << 10
)
