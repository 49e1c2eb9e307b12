package prevkv

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/clock"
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
	bytes := int64(len(ev.GetPrevKv().GetValue()))
	if paidByWindow := e.Old && bytes <= Room(e.Event)+event.PreviousOverhead; !paidByWindow {
		s.cfg.Buffers.Count(e.KeepFetched(bytes + event.PreviousOverhead))
	}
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
