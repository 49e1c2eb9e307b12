package rangefeed

import (
	"bytes"
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
)

// VersionsOf implements watch.Source.
func (s *Source) VersionsOf(
	ctx context.Context, r watch.RangeRead, from, to ids.Revision, previous bool, fn func(*watch.Event) bool,
) error {
	return s.versions(ctx, r.Range, pastOf(r, from, to, previous), fn)
}

func pastOf(r watch.RangeRead, from, to ids.Revision, previous bool) rangegroup.Past {
	return rangegroup.Past{
		Range: r.Range.ID, Generation: r.Range.Generation, Index: r.Index, Span: r.Span.Intersect(r.Range.Span),
		From: from, To: to, Keys: r.Keys, KeysOnly: r.KeysOnly, Previous: previous,
	}
}

// versions reads history from a replica: the local one if it can serve, else another node's. If the local one fails
// halfway, as it does at a corrupt block, another continues after the last version that fn has received.
//
// A read never fails between two versions that one revision has written to one key. So a caller can also resume it, from
// the key and the revision of the last one.
func (s *Source) versions(ctx context.Context, d *ids.Descriptor, past rangegroup.Past, fn func(*watch.Event) bool) error {
	if past.Span.Empty() {
		return nil
	}
	r := s.client.RouteOf(d)
	var last *watch.Event
	if s.serves(d) && s.reaches(ctx, d.ID, past.Index) {
		var err error
		last, err = s.versionsLocal(ctx, past, fn)
		if err == nil || !othersMay(err, d) {
			s.client.HandleError(err, r, s.self)
			return err
		}
	}
	ask := pastToProto(&past)
	if last != nil {
		resumeAfter(ask, last.Key, int64(last.Rev))
	}
	return s.versionsRemote(ctx, r, ask, past.Base, fn)
}

// versionsLocal reads history from the local replica. With an error, it returns the last version that fn has received, or
// nil if there was none.
//
// A transaction may write a key several times, and a read can resume only after all of those versions. So they are held
// back until the next version, or the end of the read, shows that they are complete.
func (s *Source) versionsLocal(
	ctx context.Context, past rangegroup.Past, fn func(*watch.Event) bool,
) (last *watch.Event, err error) {
	var held []*watch.Event
	wanted := true
	release := func() {
		for i := 0; i < len(held) && wanted; i++ {
			last = held[i]
			wanted = fn(last)
		}
		held = held[:0]
	}
	past.Previous = past.Previous && !s.client.Disk().Cold()
	err = s.feeds.Versions(ctx, past, func(ev *watch.Event) bool {
		if !ev.Replaced {
			release()
		}
		held = append(held, ev)
		return wanted
	})
	if err != nil && wanted {
		return last, err
	}
	release()
	return nil, nil
}

// resumeAfter changes ask to request what follows the versions of a key at a revision.
func resumeAfter(ask *pontoonpb.FeedVersions, key []byte, rev int64) {
	if rev <= ask.From { // no older version of this key is wanted
		ask.Start = ids.Next(key)
		ask.Below = 0
		return
	}
	ask.Start = key
	ask.Below = rev
}

func pastToProto(past *rangegroup.Past) *pontoonpb.FeedVersions {
	return &pontoonpb.FeedVersions{
		RangeId: uint64(past.Range), Generation: uint64(past.Generation), Index: past.Index,
		Start: past.Span.Start, End: past.Span.End, From: int64(past.From), To: int64(past.To),
		Previous: past.Previous, Keys: past.Keys, KeysOnly: past.KeysOnly,
	}
}

// versionsRemote reads the history from another node's replica, in pages. Each page may come from another
// node.
func (s *Source) versionsRemote(
	ctx context.Context, r *router.Route, ask *pontoonpb.FeedVersions, base bool, fn func(*watch.Event) bool,
) error {
	call := &pontoonpb.FeedCall{Versions: ask}
	if base {
		call = &pontoonpb.FeedCall{History: ask}
	}
	for {
		reply := &pontoonpb.FeedReply{}
		if _, err := s.client.CallAny(ctx, r, router.CallFeed, call, reply); err != nil {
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
	resumeAfter(ask, last.Key, last.Rev)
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
	endKey := func() { // for what the read has not supplied, such as where a page ends within a key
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
			Keys: v.Keys, KeysOnly: v.KeysOnly, Previous: v.Previous && !s.client.Disk().Cold(),
		}
		return s.feeds.Versions(ctx, past, func(ev *rangegroup.Event) bool {
			if n := len(h.Events); v.Previous && n > 0 && !bytes.Equal(h.Events[n-1].Key, ev.Key) {
				endKey()
			}
			h.More = a.full() && !ev.Replaced
			if h.More {
				return false
			}
			out := a.add(ev)
			if h.Events = append(h.Events, out); ev.Prev != nil {
				a.setPrevious(out, ev.Prev, nil)
			}
			return true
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
