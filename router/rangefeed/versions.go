package rangefeed

import (
	"bytes"
	"context"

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
// that node for previous versions.
func (s *Source) versions(
	ctx context.Context, d *ids.Descriptor, past rangegroup.Past, previous bool, fn func(*watch.Event) bool,
) error {
	if past.Span.Empty() {
		return nil
	}
	r := s.client.RouteOf(d)
	if s.serves(d) && s.reaches(ctx, d.ID, past.Index) {
		err := s.feeds.Versions(ctx, past, fn)
		if err == nil || !othersMay(err, d) {
			s.client.HandleError(err, r, s.self)
			return err
		}
	}
	return s.versionsRemote(ctx, r, &past, previous, fn)
}

// versionsRemote reads the history from another node's replica, in pieces. Each piece may come from another
// node.
func (s *Source) versionsRemote(
	ctx context.Context, r *rangeclient.Route, past *rangegroup.Past, previous bool, fn func(*watch.Event) bool,
) error {
	ask := &pontoonpb.FeedVersions{
		RangeId: uint64(past.Range), Generation: uint64(past.Generation), Index: past.Index,
		Start: past.Span.Start, End: past.Span.End, From: int64(past.From), To: int64(past.To), Previous: previous,
	}
	call := &pontoonpb.FeedCall{Versions: ask}
	if past.Base {
		call = &pontoonpb.FeedCall{History: ask}
	}
	for {
		reply := &pontoonpb.FeedReply{}
		if _, err := s.client.CallAny(ctx, r, rangeclient.CallFeed, call, reply); err != nil {
			return err
		}
		h := reply.GetHistory()
		if h.GetCompacted() > 0 {
			return &watch.CompactedError{Floor: ids.Revision(h.Compacted)}
		}
		for _, ev := range h.GetEvents() {
			if !fn(eventFromProto(ev)) {
				return nil
			}
		}
		if !h.GetMore() || len(h.Events) == 0 {
			return nil
		}
		last := h.Events[len(h.Events)-1]
		ask.Start, ask.Below = last.Key, last.Rev
		if last.Rev <= ask.From { // the last version of the key that is wanted
			ask.Start, ask.Below = ids.Next(last.Key), 0
		}
	}
}

// serveVersions answers with a page of history. base asks for the last version of each key at or below the
// first revision, too.
func (s *Source) serveVersions(
	ctx context.Context, v *pontoonpb.FeedVersions, base bool,
) (*pontoonpb.FeedHistory, error) {
	h, a := &pontoonpb.FeedHistory{}, s.newAnswer(ids.RangeID(v.RangeId))
	endKey := func() {
		if n := len(h.Events); v.Previous && n > 0 {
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
