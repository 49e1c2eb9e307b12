// Package leasesweep narrows the spans in lease records, so that a lease depends only on the ranges that have its keys.
//
// A node keeps sweeping the lease ranges that it leads. It looks for spans that have no keys any more, or that cross a
// range boundary. A sweep has no durable state: whatever fails is found again by the next one. Package leasestate
// describes the protocol.
package leasesweep

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

const (
	sweepPause = time.Second
	// After a page, the sweep pauses for rangePause per range that it has asked. That bounds its cost, whatever the number
	// of leases and ranges.
	rangePause   = 20 * time.Millisecond
	callTimeout  = 2 * time.Second
	checksAtOnce = 64
	// narrowBytes is the size at which a request to the lease range takes no more spans.
	narrowBytes = 256 << 10
)

// Deps is what Run uses.
type Deps struct {
	Ranges lease.Records
	// Led returns the ranges with lease records that this node leads.
	Led    func() []*ids.Descriptor
	Logger *zap.Logger
}

type sweeper struct {
	deps Deps
	work *tasks.Group
	// failed has the ranges that have not responded in the current sweep. It skips them, to get on with the others.
	failed map[ids.RangeID]bool
}

// Run sweeps until ctx ends.
func Run(ctx context.Context, d Deps) {
	s := &sweeper{deps: d, work: tasks.New(0), failed: map[ids.RangeID]bool{}}
	defer s.work.Close()
	for clock.Sleep(ctx, sweepPause) {
		s.sweep(auth.AsNode(ctx))
	}
}

func (s *sweeper) sweep(ctx context.Context) {
	clear(s.failed)
	for _, d := range s.deps.Led() {
		for records := d.Span; len(records.Start) > 0; {
			next, err := s.page(ctx, records)
			if err != nil {
				s.deps.Logger.Debug("failed to narrow lease spans; will retry", zap.Uint64("range", uint64(d.ID)), zap.Error(err))
				break
			}
			records.Start = next
		}
	}
}

// candidate is one span of a lease.
type candidate struct {
	*pontoonpb.NarrowedSpan
	span ids.Span
	keep bool // it stays as it is
}

// segment is a range, or the end of one, with the candidates that overlap it.
type segment struct {
	id         ids.RangeID
	span       ids.Span
	candidates []*candidate
}

// page narrows the spans of the first leases in a span of records. It returns where to continue, or nil at the end.
func (s *sweeper) page(ctx context.Context, records ids.Span) (next []byte, err error) {
	req, list := &pontoonpb.LeaseSpansRequest{Span: wire.SpanToProto(records)}, &pontoonpb.LeaseSpansReply{}
	if err := s.call(ctx, records.Start, pontoonpb.RangeCall_LEASE_SPANS, req, list); err != nil {
		return nil, err
	}
	var all []*candidate
	for _, from := range list.Spans {
		all = append(all, &candidate{NarrowedSpan: &pontoonpb.NarrowedSpan{From: from}, span: wire.SpanFromProto(from.Span)})
	}
	segments, err := s.divide(ctx, all)
	if err != nil {
		return nil, err
	}
	s.check(ctx, segments)
	s.trim(ctx, segments)
	for all = slices.DeleteFunc(all, func(c *candidate) bool { return c.keep }); len(all) > 0; {
		narrow := &pontoonpb.NarrowLeasesRequest{Span: req.Span, Token: list.Token}
		for size := 0; len(all) > 0 && size < narrowBytes; all = all[1:] {
			narrow.Spans, size = append(narrow.Spans, all[0].NarrowedSpan), size+proto.Size(all[0].NarrowedSpan)
		}
		if err := s.call(ctx, records.Start, pontoonpb.RangeCall_NARROW_LEASES, narrow, &pontoonpb.NarrowLeasesReply{}); err != nil {
			return nil, err
		}
	}
	clock.Sleep(ctx, time.Duration(1+len(segments))*rangePause)
	return list.Next, ctx.Err()
}

// divide returns disjoint segments that cover the candidates, in key order, even if ranges change meanwhile.
func (s *sweeper) divide(ctx context.Context, rest []*candidate) (segments []segment, _ error) {
	slices.SortStableFunc(rest, func(a, b *candidate) int { return bytes.Compare(a.span.Start, b.span.Start) })
	var open []*candidate // those that continue at start
	for start := []byte(nil); len(open)+len(rest) > 0; {
		if len(open) == 0 {
			start = rest[0].span.Start
		}
		ds, err := s.deps.Ranges.Locate(ctx, ids.Span{Start: start, End: ids.Next(start)})
		if err != nil {
			return nil, err
		}
		span := ids.Span{Start: start, End: ds[0].Span.End}
		for ; len(rest) > 0 && span.Contains(rest[0].span.Start); rest = rest[1:] {
			open = append(open, rest[0])
		}
		segments, start = append(segments, segment{ds[0].ID, span, slices.Clone(open)}), span.End
		open = slices.DeleteFunc(open, func(c *candidate) bool { return !c.span.Contains(start) })
	}
	return segments, nil
}

// check keeps the candidates that have keys in their only range, or overlap a range that does not respond. It costs the
// ranges no log entry, and does not wake them.
func (s *sweeper) check(ctx context.Context, segments []segment) {
	results, errs := make([][]*pontoonpb.TrimmedLease, len(segments)), make([]error, len(segments))
	s.work.Each(len(segments), checksAtOnce, func(i int) {
		if !s.failed[segments[i].id] {
			results[i], errs[i] = s.send(ctx, segments[i], true)
		}
	})
	for i, seg := range segments {
		if errs[i] != nil {
			s.failed[seg.id] = true
		}
		for j, c := range seg.candidates {
			c.keep = c.keep || results[i] == nil || results[i][j].InUse && seg.span.Covers(c.span)
		}
	}
}

// trim collects the bounds of the candidates' keys. It must go in key order: a registration is stored at the start of
// its span, and until it is removed, a merge would let it attach keys further right.
func (s *sweeper) trim(ctx context.Context, segments []segment) {
	for _, seg := range segments {
		if seg.candidates = slices.DeleteFunc(seg.candidates, func(c *candidate) bool { return c.keep }); len(seg.candidates) == 0 {
			continue
		}
		results, err := s.send(ctx, seg, false)
		for i, c := range seg.candidates {
			if c.keep = err != nil || results[i].InUse; !c.keep && !wire.SpanFromProto(results[i].Keys).Empty() {
				c.To = append(c.To, results[i].Keys)
			}
		}
	}
}

// send returns a result for each candidate of a segment.
func (s *sweeper) send(ctx context.Context, seg segment, checkOnly bool) ([]*pontoonpb.TrimmedLease, error) {
	req, reply := &pontoonpb.TrimLeasesRequest{Span: wire.SpanToProto(seg.span), CheckOnly: checkOnly}, &pontoonpb.TrimLeasesReply{}
	for _, c := range seg.candidates {
		req.Leases = append(req.Leases, c.From)
	}
	if err := s.call(ctx, seg.span.Start, pontoonpb.RangeCall_TRIM_LEASES, req, reply); err != nil {
		return nil, err
	}
	if len(reply.Leases) != len(req.Leases) {
		return nil, fmt.Errorf("invalid response of range %d: expected %d leases, got %d", seg.id, len(req.Leases), len(reply.Leases))
	}
	return reply.Leases, nil
}

func (s *sweeper) call(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.deps.Ranges.Step(ctx, key, kind, req, reply, true)
}
