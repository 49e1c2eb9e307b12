package rangefeed

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch/eventcopy"
	"github.com/pontoon-kv/pontoon/watch/keyfilter"
)

// filter implements watch.Subscription.Filter.
func (in *inStream) filter(ctx context.Context, f *remoteFeed, all bool, changes []keyfilter.Change) (keyfilter.Applied, error) {
	in.mu.Lock()
	f.filters++
	call := &pontoonpb.FeedFilter{Id: in.mu.id, Subscription: f.id, Number: f.filters, All: all}
	open := in.mu.feeds[f.id] == f
	in.mu.narrow = in.mu.narrow || open && !all
	in.mu.Unlock()
	if !open {
		return keyfilter.Applied{}, errStreamEnded
	}
	for _, c := range changes {
		call.Spans = append(call.Spans, &pontoonpb.FeedFilterSpan{Start: c.Span.Start, End: c.Span.End, Remove: c.Remove})
	}
	ctx, cancel := context.WithTimeout(ctx, in.s.client.CallTimeout())
	defer cancel()
	defer context.AfterFunc(in.ctx, cancel)()
	reply := &pontoonpb.FeedReply{}
	err := in.s.client.Call(ctx, in.node, router.CallFeed, &pontoonpb.FeedCall{Filter: call}, reply)
	return keyfilter.Applied{Index: reply.GetFiltered().GetIndex(), Skipped: ids.Revision(reply.GetFiltered().GetSkipped())}, err
}

// handleFilter runs serveFilter on another goroutine, because many spans take a while.
func (s *Source) handleFilter(from ids.NodeID, call *pontoonpb.FeedFilter, reply func([]byte, error)) {
	ok := s.tasks.Run(func(context.Context) {
		filtered, err := s.serveFilter(from, call)
		answerFeed(&pontoonpb.FeedReply{Filtered: filtered}, err, reply)
	})
	if !ok {
		reply(nil, &ids.UnavailableError{Reason: "closing, or too many calls"})
	}
}

// serveFilter changes the filter of another node's subscription.
func (s *Source) serveFilter(from ids.NodeID, call *pontoonpb.FeedFilter) (*pontoonpb.FeedFiltered, error) {
	out := s.outStream(from, call.Id)
	if out == nil {
		return nil, errStreamEnded
	}
	out.mu.Lock()
	f := out.mu.feeds[call.Subscription]
	if f == nil || call.Number != f.filters+1 {
		out.mu.Unlock()
		return nil, errStreamEnded
	}
	f.filters++
	out.mu.Unlock()
	for _, c := range call.Spans { // without the stream's lock, which the ranges' workers need
		f.spans.Apply(keyfilter.Change{Span: ids.Span{Start: c.Start, End: c.End}, Remove: c.Remove})
	}
	out.mu.Lock()
	defer out.mu.Unlock()
	f.narrow = !call.All
	out.mu.due = out.mu.due || f.unsent // new watchers wait for the position of what was skipped
	out.sendLocked()
	return &pontoonpb.FeedFiltered{Index: f.index, Skipped: int64(f.skipped)}, nil
}

// selectLocked returns the events that pass the feed's filter. It copies them, or the queue would keep the others alive.
func (f *servedFeed) selectLocked(events []*rangegroup.Event) (wanted []*rangegroup.Event) {
	if !f.narrow {
		return events
	}
	batchBytes := 0
	for _, ev := range events {
		batchBytes += len(ev.Value)
	}
	for _, ev := range events {
		if f.spans.Contains(ev.Key) || ev.Rev <= f.resolved { // a late event, after a range recovery, invalidates cached history
			detached := *ev
			detached.Key, detached.Value = eventcopy.Detach(ev.Key, ev.Value, batchBytes)
			wanted = append(wanted, &detached)
		} else {
			f.skipped = max(f.skipped, ev.Rev)
		}
	}
	return wanted
}
