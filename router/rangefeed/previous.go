package rangefeed

import (
	"bytes"
	"cmp"
	"context"
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/watch"
)

// Events for another node carry their previous versions if that node asks, which saves it a call for each. This is
// best effort: the receiver fetches what was not supplied. Live events of local replicas never carry them, because the
// hub can read them just as cheaply when it needs them. Nor do large deletions, which would overflow the hub's buffers and
// be read again: see previouspage.go.
//
// Feeds and passes over history are shared, so they must not wait for one watcher's disk reads. While the disk is cold,
// history therefore has no previous versions, and a live response only those that are found within coldWait. The
// watcher's own stream fetches the others concurrently, and only for the events that it sends.

// coldWait is enough for a few rounds of reads on a healthy disk.
const coldWait = 5 * time.Millisecond

// The limits of previousCache: its number of slots, and the size of one version.
const (
	cachedVersions = 1024
	cachedBytesMax = 8 << 10
)

// previousCache has the previous versions that were read last. All nodes that watch a range need the same ones at
// about the same time. An event's previous version never changes, and revisions are unique across ranges.
type previousCache [cachedVersions]atomic.Pointer[cachedPrevious]

type cachedPrevious struct {
	rev  ids.Revision // the revision of the event whose previous version is cached
	prev *watch.Event
}

var cacheSeed = maphash.MakeSeed()

// lookUpPrevious is readPrevious, through the node's pool while the disk is cold.
func (s *Source) lookUpPrevious(ctx context.Context, id ids.RangeID, key []byte, rev ids.Revision) (*watch.Event, error) {
	disk := s.client.Disk()
	if !disk.Cold() {
		return s.readPrevious(ctx, id, key, rev)
	}
	var prev *watch.Event
	var err error
	flow := diskread.Flow{Range: id, Class: diskread.ClassOf(ctx, diskread.Events)}
	skipped := disk.Each(ctx, flow, 1, func(int) { prev, err = s.readPrevious(ctx, id, key, rev) })
	return prev, cmp.Or(skipped, err)
}

// readPrevious is Feeds.Previous through the cache.
func (s *Source) readPrevious(ctx context.Context, id ids.RangeID, key []byte, rev ids.Revision) (*watch.Event, error) {
	slot := &s.previous[(maphash.Bytes(cacheSeed, key)+uint64(rev))%cachedVersions]
	if c := slot.Load(); c != nil && c.rev == rev && bytes.Equal(c.prev.Key, key) {
		return c.prev, nil
	}
	prev, err := s.feeds.Previous(ctx, id, key, rev)
	if err == nil && prev != nil && eventSize(prev) <= cachedBytesMax {
		prev.Key = bytes.Clone(prev.Key) // the caller's may be part of a large buffer
		slot.Store(&cachedPrevious{rev, prev})
	}
	return prev, err
}

// suppliedBytesMax is the response size beyond which no previous versions are added. It is well below the transport's
// limit.
func suppliedBytesMax() int { return 3 * answerBytes.Get() }

// answer tracks the size of one response with events, and the time spent reading previous versions for it.
type answer struct {
	s        *Source
	id       ids.RangeID
	bytes    int
	deadline time.Time     // set by the first read
	spent    bool          // no more previous versions are supplied
	cold     []*coldLookup // left for supplyCold
}

func (s *Source) newAnswer(id ids.RangeID) answer { return answer{s: s, id: id} }

// add counts an event and returns its wire form.
func (a *answer) add(ev *rangegroup.Event) *pontoonpb.FeedEvent {
	a.bytes += eventSize(ev)
	return eventToProto(ev)
}

// full reports whether a page of history should end.
func (a *answer) full() bool { return a.bytes >= answerBytes.Get() || a.spent }

// supply sets the previous version of an event that the replica has applied, unless it cannot be read or does not
// fit. While the disk is cold, it leaves the event to supplyCold.
func (a *answer) supply(ctx context.Context, ev *pontoonpb.FeedEvent) {
	created := !ev.Tombstone && !ev.Replaced && ev.Create == ev.Rev
	paged := deleting.Paged(ev.Tombstone, ev.Op) // the receiver fetches these itself
	needed := !created && !paged && ev.Previous == nil
	if !needed || a.spent || ctx.Err() != nil {
		return
	}
	if a.s.client.Disk().Cold() {
		a.cold = append(a.cold, &coldLookup{id: a.id, ev: ev})
		return
	}
	if a.deadline.IsZero() {
		a.deadline = time.Now().Add(a.s.client.CallTimeout() / 4)
	}
	prev, err := a.s.readPrevious(ctx, a.id, ev.Key, ids.Revision(ev.Rev))
	a.spent = time.Now().After(a.deadline)
	a.setPrevious(ev, prev, err)
}

// setPrevious records the result of a lookup.
func (a *answer) setPrevious(ev *pontoonpb.FeedEvent, prev *watch.Event, err error) {
	switch {
	case err != nil: // compacted, or the key has left the range
	case prev == nil:
		ev.Previous = &pontoonpb.FeedEvent{Tombstone: true}
	case a.bytes+eventSize(prev) > suppliedBytesMax():
		a.spent = true
	default:
		ev.Previous = a.add(prev)
		ev.Previous.Key = nil
	}
}

// coldLookup is the read of one previous version in the pool.
type coldLookup struct {
	id   ids.RangeID
	ev   *pontoonpb.FeedEvent
	prev *watch.Event
	err  error
	done atomic.Bool // prev and err are set
}

// supplyCold makes the lookups that supply has left, concurrently. After coldWait, it skips those that have not
// started. Those in flight still reach the cache, where the other node's fetch finds them.
func (a *answer) supplyCold(parent context.Context) {
	if len(a.cold) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(parent, coldWait)
	defer cancel()
	s, disk := a.s, a.s.client.Disk()
	var left, size atomic.Int64
	left.Store(int64(len(a.cold)))
	done := func() {
		if left.Add(-1) == 0 || size.Load() > int64(suppliedBytesMax()) {
			cancel()
		}
	}
	for _, l := range a.cold {
		read := func(int) {
			if ctx.Err() != nil {
				return
			}
			if l.prev, l.err = s.readPrevious(parent, l.id, l.ev.Key, ids.Revision(l.ev.Rev)); l.prev != nil {
				size.Add(int64(eventSize(l.prev)))
			}
			l.done.Store(true)
		}
		if flow := (diskread.Flow{Range: l.id, Class: diskread.Events}); disk.Overloaded(flow) || !disk.Go(flow, 1, read, done) {
			done()
		}
	}
	<-ctx.Done()
	for _, l := range a.cold {
		if l.done.Load() {
			a.setPrevious(l.ev, l.prev, l.err)
		}
	}
}
