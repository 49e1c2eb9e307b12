package prevkv

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// created reports whether the event made the key: no version was before it.
func created(e *event.Released) bool { return !e.Tombstone && e.Create == e.Rev }

// known returns the event with its previous version, or nil if that has to be fetched.
func known(e *event.Released) *mvccpb.Event {
	if created(e) {
		return &e.Plain
	}
	e.Previous.Lock()
	defer e.Previous.Unlock()
	if e.Previous.Event == nil && e.Prev != nil {
		e.Previous.Event = e.WithPrevious(e.Prev)
	}
	return e.Previous.Event
}

// fetch returns the event with its previous version, which is read once for all watchers. It retries after
// transient errors. An event without its previous version would say that there was none.
func (s *Store) fetch(ctx context.Context, e *event.Released) (*mvccpb.Event, error) {
	for {
		e.Previous.Lock()
		if ev := e.Previous.Event; ev != nil {
			e.Previous.Unlock()
			return ev, nil
		}
		busy := e.Previous.Busy
		if busy == nil {
			e.Previous.Busy = make(chan struct{})
			e.Previous.Unlock()
			return s.readPrev(ctx, e)
		}
		e.Previous.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// readPrev reads the previous version for all waiting goroutines.
func (s *Store) readPrev(ctx context.Context, e *event.Released) (*mvccpb.Event, error) {
	ev, err := lookUp(ctx, s.cfg.Source, e)
	e.Previous.Lock()
	close(e.Previous.Busy)
	e.Previous.Busy, e.Previous.Event = nil, ev
	e.Previous.Unlock()
	s.oversized.add(e, int64(len(ev.GetPrevKv().GetValue())))
	return ev, err
}

func lookUp(ctx context.Context, src Source, e *event.Released) (*mvccpb.Event, error) {
	if e.Old {
		ctx = diskread.WithClass(ctx, diskread.Replays)
	}
	old, err := readPrevious(ctx, src, e.Event)
	if err != nil {
		return nil, err
	}
	return e.WithPrevious(old), nil
}

func readPrevious(ctx context.Context, src Source, ev *event.Event) (*event.Event, error) {
	for try := 0; ; try++ {
		old, err := previousOnce(ctx, src, ev)
		if err == nil || compacted(err) {
			return old, err
		}
		if !clock.Sleep(ctx, work.Backoff.Delay(try)) {
			return nil, ctx.Err()
		}
	}
}

func previousOnce(ctx context.Context, src Source, ev *event.Event) (*event.Event, error) {
	d, err := locateKey(ctx, src, ev.Key)
	if err != nil {
		return nil, err
	}
	return src.Previous(ctx, d, ev.Key, ev.Rev)
}

func locateKey(ctx context.Context, src Source, key []byte) (*ids.Descriptor, error) {
	descs, err := src.Locate(ctx, ids.Span{Start: key, End: ids.Next(key)})
	if err != nil {
		return nil, err
	}
	if len(descs) != 1 {
		return nil, errors.New("one key in several ranges")
	}
	return descs[0], nil
}

// oversizedMax limits oversizedPrevious. It holds a few rounds of read-ahead.
const oversizedMax = 32 << 20

// oversizedPrevious bounds the fetched previous values that are much larger than their events, as those of deletions are.
// An event keeps its previous version for other watchers, and a stalled queue or a window may hold it for long. Neither is
// charged for such a value, so the oldest ones are forgotten, and are fetched again if a watcher still needs them.
type oversizedPrevious struct {
	memory *budget.Broker

	mu      sync.Mutex
	entries []oversizedEntry // oldest first
	bytes   int64
}

type oversizedEntry struct {
	e       *event.Released
	bytes   int64
	fetched time.Time
}

// add notes the size of an event's previous value.
func (o *oversizedPrevious) add(e *event.Released, valueBytes int64) {
	if valueBytes <= Room(e.Event)+event.PreviousOverhead {
		return
	}
	bytes := valueBytes + event.Size(e.Event) + event.FormOverhead + event.PreviousOverhead
	limit := min(oversizedMax, o.memory.Most(budget.Watches)/4)
	o.mu.Lock()
	defer o.mu.Unlock()
	// The newest entry stays even if it exceeds the limit, because other watchers are about to send it.
	for len(o.entries) > 0 && o.bytes+bytes > limit {
		o.dropOldestLocked()
	}
	o.entries = append(o.entries, oversizedEntry{e: e, bytes: bytes, fetched: time.Now()})
	o.bytes += bytes
	o.memory.Count(budget.Watches, bytes)
}

// expire forgets the values that were fetched at or before a time.
func (o *oversizedPrevious) expire(before time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.entries) > 0 && !o.entries[0].fetched.After(before) {
		o.dropOldestLocked()
	}
}

func (o *oversizedPrevious) dropOldestLocked() {
	oldest := o.entries[0]
	o.entries[0] = oversizedEntry{}
	o.entries = o.entries[1:]
	oldest.e.ForgetPrevious()
	o.bytes -= oldest.bytes
	o.memory.Count(budget.Watches, -oldest.bytes)
}
