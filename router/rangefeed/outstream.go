package rangefeed

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/rangefeed/delta"
	"github.com/pontoon-kv/pontoon/watch"
	"github.com/pontoon-kv/pontoon/watch/keyfilter"
)

// hurryFor is how long after FeedOpen or FeedHurry a stream also reports log entries that have no events for the
// subscriber. See Source.hurry.
const hurryFor = 2 * time.Second

// streamName identifies the stream that a node's subscriptions share.
type streamName struct {
	from  ids.NodeID
	token uint64
}

// outStream is the other end of an inStream. It is a queue between the ranges' workers, which add batches, and the
// polls of the subscribing node, which fetch them.
type outStream struct {
	s  *Source
	id uint64
	streamName
	buffer *budget.Buffer

	mu struct {
		sync.Mutex
		err    error // why the stream has ended
		feeds  map[uint64]*servedFeed
		queue  []queued
		bytes  int
		behind []*servedFeed // feeds that have advanced beyond their last queued batch
		stale  bool          // behind was not empty at the last keepAlive, and has not been sent since
		due    bool          // there is something to send

		polls    []func([]byte, error)
		answers  uint64
		pause    time.Duration // the least time between responses, as the subscriber requests
		sent     time.Time     // time of the last response
		asked    time.Time     // time of the last poll or keep-alive response
		hurryEnd time.Time
		timer    *time.Timer // sends when the pause ends
		armed    bool
	}
}

// servedFeed is another node's subscription to a replica here.
type servedFeed struct {
	id    uint64
	of    ids.RangeID
	spans keyfilter.Set
	out   *outStream

	// These are guarded by the stream's mu.
	previous ids.Span     // the keys whose events get their previous versions
	narrow   bool         // only the events in spans are sent
	filters  uint64       // the number of FeedFilter calls
	skipped  ids.Revision // the greatest revision that was not sent
	cancel   func()
	index    uint64 // log index of the replica's last batch
	resolved ids.Revision
	unsent   bool // index and resolved are in no queued batch
}

// queued is a batch of a feed, or its end.
type queued struct {
	feed     *servedFeed
	batch    rangegroup.FeedBatch
	bytes    int
	more     bool // it is a piece of a batch, and not the last
	ended    error
	previous ids.Span // copy of servedFeed.previous, made when the batch leaves the queue
}

func newOutStream(s *Source, id uint64, name streamName) *outStream {
	out := &outStream{s: s, id: id, streamName: name}
	out.buffer = s.buffers.NewBuffer(budget.Party{}, out.evict)
	out.mu.feeds, out.mu.asked = map[uint64]*servedFeed{}, time.Now()
	return out
}

// add registers a feed with the stream. It returns false if the stream has ended, or already has a feed with that ID.
func (out *outStream) add(f *servedFeed) bool {
	out.mu.Lock()
	defer out.mu.Unlock()
	if out.mu.err != nil || out.mu.feeds[f.id] != nil {
		return false
	}
	f.out, out.mu.feeds[f.id], out.mu.hurryEnd = out, f, time.Now().Add(hurryFor)
	return true
}

// subscribed notes a feed's subscription to its replica. It returns false if the feed has ended meanwhile.
func (out *outStream) subscribed(f *servedFeed, sub watch.Subscription) bool {
	out.mu.Lock()
	defer out.mu.Unlock()
	f.cancel, f.index = sub.Cancel, max(f.index, sub.Index)
	return out.mu.feeds[f.id] == f
}

// Batch implements localSink.
func (f *servedFeed) Batch(b rangegroup.FeedBatch) {
	out := f.out
	out.mu.Lock()
	defer out.mu.Unlock()
	if out.mu.err != nil || out.mu.feeds[f.id] != f {
		return
	}
	if chargedBytes(out.mu.bytes) > 0 && !out.s.buffers.Fits(0) {
		out.failLocked(errTooSlow)
		return
	}
	b.Events, b.Resolved = f.selectLocked(b.Events), max(b.Resolved, f.resolved)
	if len(b.Events) > 0 {
		out.queueLocked(f, b)
	} else if !f.unsent && !slices.Contains(out.mu.behind, f) {
		out.mu.behind = append(out.mu.behind, f)
	}
	f.index, f.resolved, f.unsent = b.Index, b.Resolved, len(b.Events) == 0
	out.mu.due = out.mu.due || !f.unsent || !f.narrow || time.Now().Before(out.mu.hurryEnd)
	out.sendLocked()
}

var errTooSlow = &ids.UnavailableError{Reason: "a subscriber on another node is too slow"}

// chargedBytes returns the part of a queue's size that counts against the node's buffers. The next response does not,
// so that a node which keeps up never loses its subscriptions.
func chargedBytes(queued int) int64 { return int64(max(0, queued-answerBytes.Get())) }

// resizeLocked sets the size of the queue.
func (out *outStream) resizeLocked(bytes int) {
	out.buffer.Count(chargedBytes(bytes) - chargedBytes(out.mu.bytes))
	out.mu.bytes = bytes
}

// evict frees the queue. The other node subscribes again, and reads the events from the history.
func (out *outStream) evict() {
	out.mu.Lock()
	defer out.mu.Unlock()
	if chargedBytes(out.mu.bytes) > 0 {
		out.failLocked(errTooSlow)
	}
}

// queueLocked queues a batch, in pieces that each fit into a response. Only the last piece has the batch's index and
// resolved revision.
func (out *outStream) queueLocked(f *servedFeed, b rangegroup.FeedBatch) {
	size, from := 0, 0
	add := func(piece rangegroup.FeedBatch, more bool) {
		out.mu.queue = append(out.mu.queue, queued{feed: f, batch: piece, bytes: size, more: more})
		out.resizeLocked(out.mu.bytes + size)
	}
	for i, ev := range b.Events {
		if size > 0 && size+eventSize(ev) > answerBytes.Get() {
			add(rangegroup.FeedBatch{Index: f.index, Events: b.Events[from:i]}, true)
			size, from = 0, i
		}
		size += eventSize(ev)
	}
	b.Events = b.Events[from:]
	add(b, false)
}

// Ended implements localSink. Events that were queued before the end are sent first.
func (f *servedFeed) Ended(err error) {
	out := f.out
	out.mu.Lock()
	defer out.mu.Unlock()
	if out.mu.err != nil || out.mu.feeds[f.id] != f {
		return
	}
	delete(out.mu.feeds, f.id)
	f.unsent = false
	out.mu.queue, out.mu.due = append(out.mu.queue, queued{feed: f, ended: retryable(err)}), true
	out.sendLocked()
}

// Appended implements localSink. Hints are not forwarded to other nodes.
func (f *servedFeed) Appended(ids.Revision) {}

// LeaderChanged implements localSink.
func (f *servedFeed) LeaderChanged() {}

func retryable(err error) error {
	if ids.Retryable(err) {
		return err
	}
	return &ids.UnavailableError{Reason: err.Error()}
}

// next handles a poll.
func (out *outStream) next(poll *pontoonpb.FeedNext, reply func([]byte, error)) {
	out.mu.Lock()
	defer out.mu.Unlock()
	for _, p := range poll.Previous {
		if f := out.mu.feeds[p.Subscription]; f != nil {
			f.previous = ids.Span{Start: p.Start, End: p.End}
		}
	}
	out.mu.polls, out.mu.asked = append(out.mu.polls, reply), time.Now()
	out.mu.pause = min(time.Duration(poll.PauseUs)*time.Microsecond, time.Second)
	if out.mu.err != nil || len(out.mu.polls) > pollsMax {
		out.failLocked(errors.New("too many polls"))
	}
	out.sendLocked()
}

func (out *outStream) hurry() {
	out.mu.Lock()
	defer out.mu.Unlock()
	out.mu.hurryEnd, out.mu.due = time.Now().Add(hurryFor), true
	out.sendLocked()
}

// sendLocked responds to polls while there is something to send. An idle stream responds immediately, and a busy one
// after its pause, unless it has a backlog.
func (out *outStream) sendLocked() {
	for out.mu.due && len(out.mu.polls) > 0 {
		pause := max(out.mu.pause, out.s.client.Pace().Spacing(1))
		if wait := time.Until(out.mu.sent.Add(pause)); wait > 0 && out.mu.bytes < answerBytes.Get()/8 {
			out.armLocked(wait)
			return
		}
		out.answerLocked()
	}
}

func (out *outStream) armLocked(wait time.Duration) {
	switch {
	case out.mu.armed:
	case out.mu.timer != nil:
		out.mu.timer.Reset(wait)
	default:
		out.mu.timer = time.AfterFunc(wait, func() {
			out.mu.Lock()
			defer out.mu.Unlock()
			out.mu.armed = false
			out.sendLocked()
		})
	}
	out.mu.armed = true
}

// answerLocked responds to the oldest poll with the head of the queue.
func (out *outStream) answerLocked() {
	part, reply := out.takeLocked(), out.mu.polls[0]
	out.mu.polls = slices.Delete(out.mu.polls, 0, 1)
	out.mu.answers, out.mu.sent = out.mu.answers+1, time.Now()
	number := out.mu.answers
	out.elsewhere(func(ctx context.Context) {
		answer := out.s.encode(ctx, part)
		answer.Number = number
		answerFeed(&pontoonpb.FeedReply{Batches: answer}, nil, reply)
	})
}

// takeLocked dequeues what fits into one response. The positions of feeds without new events are added only once the
// queue is empty, because they must not overtake those feeds' events.
func (out *outStream) takeLocked() []queued {
	n, size := 0, 0
	for ; n < len(out.mu.queue) && size < answerBytes.Get(); n++ {
		q := &out.mu.queue[n]
		size, q.previous = size+q.bytes, q.feed.previous
	}
	part := slices.Clone(out.mu.queue[:n])
	clear(out.mu.queue[:n]) // the rest of a long queue would keep these events in memory
	out.mu.queue = out.mu.queue[n:]
	out.resizeLocked(out.mu.bytes - size)
	if len(out.mu.queue) > 0 {
		return part
	}
	for _, f := range out.mu.behind {
		if f.unsent {
			part, f.unsent = append(part, queued{feed: f, batch: rangegroup.FeedBatch{Index: f.index, Resolved: f.resolved}}), false
		}
	}
	out.mu.queue, out.mu.behind, out.mu.due = nil, nil, false
	out.mu.stale = false
	return part
}

// encode converts batches to a response, and adds the requested previous versions.
func (s *Source) encode(ctx context.Context, part []queued) *pontoonpb.FeedBatches {
	out, a := &pontoonpb.FeedBatches{Batches: make([]*pontoonpb.FeedBatch, len(part))}, s.newAnswer(0)
	for i, q := range part {
		w := &pontoonpb.FeedBatch{
			Subscription: q.feed.id, Index: q.batch.Index, Resolved: int64(q.batch.Resolved), Ended: wire.ErrorToProto(q.ended),
			Events: make([]*pontoonpb.FeedEvent, len(q.batch.Events)), More: q.more,
		}
		for j, ev := range q.batch.Events {
			w.Events[j] = a.add(ev)
		}
		out.Batches[i] = w
	}
	for i, b := range out.Batches { // now that the size of all events is known
		a.id = part[i].feed.of
		for _, ev := range b.Events {
			if part[i].previous.Contains(ev.Key) {
				a.supply(ctx, ev)
			}
		}
	}
	a.supplyCold(ctx)
	for _, b := range out.Batches {
		shrinkPrevious(b.Events)
	}
	return out
}

// shrinkPrevious replaces previous values by deltas where that pays off. Most updates change a small part of an object.
func shrinkPrevious(events []*pontoonpb.FeedEvent) {
	for _, ev := range events {
		if prev := ev.Previous; prev != nil {
			if d := delta.Encode(ev.Value, prev.Value); d != nil {
				prev.Value, prev.Delta = d, true
			}
		}
	}
}

// elsewhere runs do on another goroutine, to keep it off the range's worker. If none is available, do runs here with
// a canceled context, so that it reads nothing.
func (out *outStream) elsewhere(do func(context.Context)) {
	if !out.s.tasks.Run(do) {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		do(ctx)
	}
}

// failLocked stops the stream. A range's worker may be the caller, so its subscriptions are canceled later, by end.
func (out *outStream) failLocked(err error) {
	if out.mu.err == nil {
		out.mu.err = retryable(err)
	}
	polls, err := out.mu.polls, out.mu.err
	out.mu.polls, out.mu.queue, out.mu.behind, out.mu.due = nil, nil, nil, false
	out.resizeLocked(0)
	out.buffer.Close()
	if out.mu.timer != nil {
		out.mu.timer.Stop()
	}
	for _, reply := range polls {
		out.elsewhere(func(context.Context) { reply(nil, err) })
	}
}

// close ends a subscription, or the whole stream if subscription is 0.
func (out *outStream) close(subscription uint64) {
	if subscription == 0 {
		out.end(errors.New("closed"))
		return
	}
	var cancel func()
	out.mu.Lock()
	if f := out.mu.feeds[subscription]; f != nil {
		cancel, f.unsent = f.cancel, false
		delete(out.mu.feeds, subscription)
	}
	out.mu.Unlock()
	if cancel != nil {
		cancel()
	}
}

// end ends the stream and its subscriptions.
func (out *outStream) end(err error) {
	s := out.s
	s.mu.Lock()
	if delete(s.mu.served, out.id); s.mu.named[out.streamName] == out {
		delete(s.mu.named, out.streamName)
	}
	s.mu.Unlock()
	var cancels []func()
	out.mu.Lock()
	out.failLocked(err)
	for _, f := range out.mu.feeds {
		if f.cancel != nil {
			cancels = append(cancels, f.cancel)
		}
	}
	clear(out.mu.feeds)
	out.mu.Unlock()
	for _, cancel := range cancels {
		cancel()
	}
}

// keepAlive sends an empty response if a poll has waited for feedIdle, and the positions that narrow feeds have held
// back since its last call, which show their progress. It returns false if the stream has failed or is no longer polled.
func (out *outStream) keepAlive() bool {
	out.mu.Lock()
	defer out.mu.Unlock()
	out.mu.due, out.mu.stale = out.mu.due || out.mu.stale, len(out.mu.behind) > 0
	out.sendLocked()
	idle := time.Since(out.mu.asked)
	if len(out.mu.polls) > 0 && idle > feedIdle {
		out.mu.asked = time.Now()
		out.answerLocked()
		return true
	}
	return out.mu.err == nil && idle <= feedAbandoned
}
