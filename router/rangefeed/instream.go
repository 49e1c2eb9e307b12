package rangefeed

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
	"google.golang.org/protobuf/proto"
)

// pollsMax is the number of polls that a stream keeps in flight on a slow network, so that an event does not wait for
// the round trip of an earlier one.
const pollsMax = 8

// inStream receives the event batches of all subscriptions to one other node, by long polling. Responses are numbered
// and handled in order. If one is lost, all subscriptions end, and their subscribers read what they missed from the
// history.
type inStream struct {
	s      *Source
	node   ids.NodeID
	token  uint64
	ctx    context.Context
	cancel context.CancelFunc
	mu     struct {
		sync.Mutex        // held while calling the sinks
		id         uint64 // the stream's ID on the other node; 0 until a subscription is opened
		ended      bool
		narrow     bool // it has had a subscription to a part of a range
		feeds      map[uint64]*remoteFeed
		lastFeed   uint64
		polls      int    // polls whose responses have not been handled
		handled    uint64 // the number of the last response handled
		early      map[uint64]*pontoonpb.FeedBatches
		changed    []*pontoonpb.FeedPreviousSpan // changes of the keys that need previous versions, to send with the next poll
		heard      time.Time
	}
}

func (s *Source) newStream(node ids.NodeID, token uint64) *inStream {
	in := &inStream{s: s, node: node, token: token}
	in.ctx, in.cancel = context.WithCancel(s.tasks.Context())
	in.mu.feeds, in.mu.early, in.mu.heard = map[uint64]*remoteFeed{}, map[uint64]*pontoonpb.FeedBatches{}, time.Now()
	return in
}

// add gives a feed its id. It returns false if the stream has ended.
func (in *inStream) add(f *remoteFeed) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.mu.ended {
		in.mu.lastFeed++
		f.id = in.mu.lastFeed
		in.mu.feeds[f.id] = f
	}
	return !in.mu.ended
}

// begin is called with the stream ID from each response to FeedOpen. A different ID means that the other node has
// dropped the stream with its subscriptions, and created a new one. It returns false if the stream has ended.
func (in *inStream) begin(id uint64) bool {
	in.mu.Lock()
	if in.mu.id == 0 && !in.mu.ended {
		in.mu.id = id
	}
	same, ended := in.mu.id == id, in.mu.ended
	in.mu.Unlock()
	if !same || ended {
		in.end(errStreamEnded)
		in.s.notify(in.node, &pontoonpb.FeedCall{Close: &pontoonpb.FeedClose{Id: id}})
		return false
	}
	in.poll()
	return true
}

// poll sends polls until enough are in flight.
func (in *inStream) poll() {
	for next := in.nextPoll(); next != nil; next = in.nextPoll() {
		payload, err := proto.Marshal(&pontoonpb.FeedCall{Next: next})
		if err != nil {
			in.end(err)
			return
		}
		in.s.client.Go(in.ctx, in.node, router.CallFeed, payload, in.answered)
	}
}

func (in *inStream) nextPoll() *pontoonpb.FeedNext {
	meter, most := in.s.client.Pace(), 1
	if meter.Interval() > 0 {
		most = pollsMax
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.mu.ended || in.mu.polls >= most {
		return nil
	}
	in.mu.polls++
	next := &pontoonpb.FeedNext{Id: in.mu.id, Previous: in.mu.changed}
	next.PauseUs = uint32(max(meter.Spacing(int(in.s.streams.Load())), meter.Interval()).Microseconds())
	in.mu.changed = nil
	return next
}

func (in *inStream) answered(b []byte, err error) {
	reply := &pontoonpb.FeedReply{}
	if err == nil {
		err = proto.Unmarshal(b, reply)
	}
	if err != nil {
		in.end(err)
		return
	}
	unknown, ok := in.take(reply.GetBatches())
	if !ok {
		in.end(errStreamEnded)
		return
	}
	for _, id := range unknown {
		in.tellClosed(id)
	}
	in.poll()
}

// take handles a response, and any that overtook it. It returns the subscriptions that the other node should drop. ok
// is false if the stream has to end.
func (in *inStream) take(answer *pontoonpb.FeedBatches) (unknown []uint64, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	number := answer.GetNumber()
	if in.mu.ended || number <= in.mu.handled || number > in.mu.handled+uint64(in.mu.polls) {
		return nil, false
	}
	in.mu.early[number] = answer
	for {
		answer, found := in.mu.early[in.mu.handled+1]
		if !found {
			break
		}
		in.mu.handled, in.mu.polls, in.mu.heard = in.mu.handled+1, in.mu.polls-1, time.Now()
		delete(in.mu.early, in.mu.handled)
		for _, b := range answer.GetBatches() {
			if f := in.mu.feeds[b.Subscription]; f != nil {
				in.deliverLocked(f, b)
			} else if b.Ended == nil && !slices.Contains(unknown, b.Subscription) {
				unknown = append(unknown, b.Subscription)
			}
		}
	}
	return unknown, len(in.mu.feeds) > 0
}

// deliverLocked passes a batch to its sink. The pieces of a large batch are joined first: a watcher that started
// between them would expect the earlier ones in the history, which a replica may not have yet.
func (in *inStream) deliverLocked(f *remoteFeed, b *pontoonpb.FeedBatch) {
	if f.called = true; b.Ended != nil {
		delete(in.mu.feeds, f.id)
		f.sink.Ended(wire.ErrorFromProto(b.Ended))
		return
	}
	out := watch.Batch{Index: b.Index, Resolved: ids.Revision(b.Resolved), Events: slices.Grow(f.pieces, len(b.Events))}
	for _, ev := range b.Events {
		out.Events = append(out.Events, eventFromProto(ev))
	}
	if b.More {
		f.pieces = out.Events
		return
	}
	if f.index, f.pieces = b.Index, nil; len(b.Events) > 0 {
		if span := f.sink.PreviousSpan(); !bytes.Equal(span.Start, f.previous.Start) || !bytes.Equal(span.End, f.previous.End) {
			f.previous = span
			in.mu.changed = append(in.mu.changed, &pontoonpb.FeedPreviousSpan{Subscription: f.id, Start: span.Start, End: span.End})
		}
	}
	f.sink.Batch(out)
}

// unsubscribe ends a feed without notifying its sink.
func (in *inStream) unsubscribe(f *remoteFeed) { in.drop(f, nil) }

// drop ends a feed, and tells its sink the reason if there is one. The last feed ends the stream.
func (in *inStream) drop(f *remoteFeed, why error) {
	in.mu.Lock()
	id, found := f.id, in.mu.feeds[f.id] == f
	if found {
		if delete(in.mu.feeds, id); why != nil {
			f.called = true
			f.sink.Ended(why)
		}
	}
	last := found && len(in.mu.feeds) == 0
	in.mu.ended = in.mu.ended || last
	in.mu.Unlock()
	if last {
		in.release()
	} else if found {
		in.tellClosed(id)
	}
}

// end ends all feeds.
func (in *inStream) end(why error) {
	in.mu.Lock()
	first := !in.mu.ended
	in.mu.ended = true
	for _, f := range in.mu.feeds {
		f.called = true
		f.sink.Ended(why)
	}
	clear(in.mu.feeds)
	in.mu.Unlock()
	if first {
		in.release()
	}
}

func (in *inStream) release() {
	in.cancel()
	in.s.forgetStream(in)
	in.tellClosed(0)
}

// tellClosed tells the other node that a subscription has ended, or the whole stream if subscription is 0. If the
// message is lost, the node finds out after its next batch, or when the polls stop.
func (in *inStream) tellClosed(subscription uint64) {
	in.mu.Lock()
	id := in.mu.id
	in.mu.Unlock()
	if id != 0 {
		in.s.notify(in.node, &pontoonpb.FeedCall{Close: &pontoonpb.FeedClose{Id: id, Subscription: subscription}})
	}
}

// list returns the feeds, and the time of the last response.
func (in *inStream) list() (feeds []*remoteFeed, heard time.Time) {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.Collect(maps.Values(in.mu.feeds)), in.mu.heard
}

// opened notes the index at which a feed begins.
func (in *inStream) opened(f *remoteFeed, index uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	f.index = max(f.index, index)
}

// position returns the index that a feed has delivered, and whether it still runs.
func (in *inStream) position(f *remoteFeed) (index uint64, open bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	return f.index, in.mu.feeds[f.id] == f
}

// replace ends a feed that shows no progress. If the stream has not even responded to hurry, a poll or its response is
// lost. Then the whole stream ends, or the next subscription would join it.
func (in *inStream) replace(f *remoteFeed, why error) {
	in.mu.Lock()
	silent := time.Since(in.mu.heard) >= stuckMax
	in.mu.Unlock()
	if why == errStuck && silent {
		in.end(why)
	} else {
		in.drop(f, why)
	}
}

// narrow reports whether the stream filters events.
func (in *inStream) narrow() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.mu.narrow
}

// hurry asks the other node to respond now, with the positions of its feeds.
func (in *inStream) hurry() {
	in.mu.Lock()
	id := in.mu.id
	in.mu.Unlock()
	if id != 0 {
		in.s.notify(in.node, &pontoonpb.FeedCall{Hurry: &pontoonpb.FeedHurry{Id: id}})
	}
}
