package rangefeed

import (
	"bytes"
	"context"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/watch"
)

// Versions implements watch.Source.
func (s *Source) Versions(
	ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
	fn func(*watch.Event) bool,
) error {
	return s.versions(ctx, d, pastOf(d, span, from, to, index), false, fn)
}

func pastOf(d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64) rangegroup.Past {
	return rangegroup.Past{
		Range: d.ID, Generation: d.Generation, Index: index, Span: span.Intersect(d.Span), From: from, To: to,
	}
}

// versions reads history from a replica: the local one if it can serve, else another node's. previous asks
// for the previous version of each key's oldest event.
func (s *Source) versions(
	ctx context.Context, d *ids.Descriptor, past rangegroup.Past, previous bool, fn func(*watch.Event) bool,
) error {
	if past.Span.Empty() {
		return nil
	}
	r := s.client.RouteOf(d)
	if s.serves(d) && s.reaches(ctx, d.ID, past.Index) {
		err := s.versionsLocal(ctx, past, previous, fn)
		if err == nil || !othersMay(err, d) {
			s.client.HandleError(err, r, s.self)
			return err
		}
	}
	return s.versionsRemote(ctx, r, pastToProto(&past, previous), past.Base, fn)
}

// versionsLocal reads history from the local replica.
func (s *Source) versionsLocal(ctx context.Context, past rangegroup.Past, previous bool, fn func(*watch.Event) bool) error {
	if !previous {
		return s.feeds.Versions(ctx, past, fn)
	}
	var held *watch.Event // delayed until the next event shows whether it is its key's oldest
	more := true
	err := s.feeds.Versions(ctx, past, func(ev *watch.Event) bool {
		if held != nil {
			if !bytes.Equal(held.Key, ev.Key) {
				held = s.withPrevious(ctx, past.Range, held)
			}
			more = fn(held)
		}
		held = ev
		return more
	})
	if err == nil && more && held != nil {
		fn(s.withPrevious(ctx, past.Range, held))
	}
	return err
}

// withPrevious returns an event of a local replica with its previous version, unless that cannot be read cheaply.
func (s *Source) withPrevious(ctx context.Context, id ids.RangeID, ev *watch.Event) *watch.Event {
	if !ev.Tombstone && !ev.Replaced && ev.Create == ev.Rev || deleting.Paged(ev.Tombstone, ev.Op) || s.client.Disk().Cold() {
		return ev
	}
	prev, err := s.feeds.Previous(ctx, id, ev.Key, ev.Rev)
	if err != nil {
		return ev
	}
	out := *ev
	if out.Prev = prev; prev == nil {
		out.Prev = &watch.Event{Tombstone: true}
	}
	return &out
}

func pastToProto(past *rangegroup.Past, previous bool) *pontoonpb.FeedVersions {
	return &pontoonpb.FeedVersions{
		RangeId: uint64(past.Range), Generation: uint64(past.Generation), Index: past.Index,
		Start: past.Span.Start, End: past.Span.End, From: int64(past.From), To: int64(past.To),
		Previous: previous, PagesPrevious: previous,
	}
}

// versionsRemote reads the history from another node's replica, in pages. Each page may come from another
// node.
func (s *Source) versionsRemote(
	ctx context.Context, r *rangeclient.Route, ask *pontoonpb.FeedVersions, base bool, fn func(*watch.Event) bool,
) error {
	call := &pontoonpb.FeedCall{Versions: ask}
	if base {
		call = &pontoonpb.FeedCall{History: ask}
	}
	for {
		reply := &pontoonpb.FeedReply{}
		if _, err := s.client.CallAny(ctx, r, rangeclient.CallFeed, call, reply); err != nil {
			return err
		}
		if more, err := takePage(ask, reply.GetHistory(), fn); !more {
			return err
		}
	}
}

// takePage passes the events of a page to fn. If another page is needed, it changes ask to request it.
func takePage(ask *pontoonpb.FeedVersions, h *pontoonpb.FeedHistory, fn func(*watch.Event) bool) (more bool, err error) {
	if h.GetCompacted() > 0 {
		return false, &watch.CompactedError{Floor: ids.Revision(h.Compacted)}
	}
	for _, ev := range h.GetEvents() {
		if !fn(eventFromProto(ev)) {
			return false, nil
		}
	}
	if !h.GetMore() || len(h.Events) == 0 {
		return false, nil
	}
	last := h.Events[len(h.Events)-1]
	ask.Start, ask.Below = last.Key, last.Rev
	if last.Rev <= ask.From { // no older version of this key is wanted
		ask.Start, ask.Below = ids.Next(last.Key), 0
	}
	return true, nil
}

// serveVersions returns a page of history. If base is set, it includes each key's last version at or below the first
// revision.
func (s *Source) serveVersions(
	ctx context.Context, v *pontoonpb.FeedVersions, base bool,
) (*pontoonpb.FeedHistory, error) {
	a := s.newAnswer(ids.RangeID(v.RangeId))
	return s.readPage(ctx, &a, v, base)
}

// readPage adds a page of history to a response that is not full.
func (s *Source) readPage(
	ctx context.Context, a *answer, v *pontoonpb.FeedVersions, base bool,
) (*pontoonpb.FeedHistory, error) {
	h := &pontoonpb.FeedHistory{}
	a.pages = v.PagesPrevious
	endKey := func() {
		if n := len(h.Events); v.Previous && n > 0 && !s.client.Disk().Cold() {
			a.supply(ctx, h.Events[n-1])
		}
	}
	read := func(span ids.Span, to ids.Revision) error {
		if h.More || span.Empty() {
			return nil
		}
		past := rangegroup.Past{
			Range: ids.RangeID(v.RangeId), Generation: ids.Generation(v.Generation), Index: v.Index,
			Span: span, From: ids.Revision(v.From), To: to, Base: base,
		}
		return s.feeds.Versions(ctx, past, func(ev *rangegroup.Event) bool {
			if n := len(h.Events); v.Previous && n > 0 && !bytes.Equal(h.Events[n-1].Key, ev.Key) {
				endKey()
			}
			h.More = a.full() && !ev.Replaced
			if !h.More {
				h.Events = append(h.Events, a.add(ev))
			}
			return !h.More
		})
	}
	span, err := ids.Span{Start: v.Start, End: v.End}, error(nil)
	if v.Below > 0 {
		after := ids.Next(v.Start)
		err = read(ids.Span{Start: v.Start, End: after}, min(ids.Revision(v.Below)-1, ids.Revision(v.To)))
		span.Start = after
	}
	if err == nil {
		err = read(span, ids.Revision(v.To))
	}
	if err == nil {
		endKey()
	}
	return h, goneTo(h, err)
}
