package router

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// First is the first attempt of a write. Its caller does not wait for the answer, so the write needs no
// goroutine. Most writes need no other attempt.
//
//	Prepare ─► Send ─► done ─┬─ Succeeded
//	                         └─ Failed ─┬─ the client's error
//	                                    └─ Write, with Mutation.First: it continues after this attempt
type First struct {
	client   *Client
	mutation *Mutation
	t        timing
	route    *Route
	asked    ids.NodeID
	now      bool // after a failure: the next attempt need not wait
	done     func(proto.Message, error)
}

// Prepare finds the probable leader for a write. It returns false if Write has to do that, because the range
// is unknown, or because the write needs more than one message. A write that is traced belongs to Write too.
func (c *Client) Prepare(m *Mutation, f *First) bool {
	r := c.cache.lookup(m.Span.Start)
	reads := m.Kind == pontoonpb.RangeCall_TXN && len(m.Spans.Writes) == 0
	if r == nil || reads || !r.desc.Span.Covers(m.Span) {
		return false
	}
	*f = First{client: c, mutation: m, route: r, asked: c.leaders.of(r, 0)}
	f.t.start, f.t.asked = time.Now(), f.asked
	f.t.on(r)
	return true
}

// Send sends the write. done is called exactly once, by any goroutine, possibly before Send returns, and must
// not block.
func (f *First) Send(ctx context.Context, done func(resp proto.Message, err error)) {
	c, m, d := f.client, f.mutation, f.route.desc
	if f.asked == c.self {
		c.ranges.Submit(rangegroup.Request{
			Range: d.ID, Generation: d.Generation, Op: m.Op, Auth: permittedBy(ctx), Context: ctx,
		}, done)
		return
	}
	call, err := encodeCall(d, m.Kind, m.Op, callPart{auth: permittedBy(ctx), timeoutMs: millisLeft(ctx)})
	if err != nil {
		done(nil, status.Error(codes.Internal, err.Error()))
		return
	}
	f.done = done
	// The call is not canceled if the client gives up. Its response is then ignored.
	c.sender.Go(context.WithoutCancel(ctx), f.asked, CallRange, call, f.answered)
}

// answered gets the answer of another node.
func (f *First) answered(b []byte, err error) {
	if err != nil {
		f.done(nil, err)
		return
	}
	resp := f.mutation.response()
	if err := decodeReply(b, resp); err != nil {
		f.done(nil, &ids.AmbiguousError{Range: f.route.desc.ID, Reason: err.Error()})
		return
	}
	f.done(resp, nil)
}

// Succeeded must be called before the client gets the response to a first attempt, so that later reads include it.
func (f *First) Succeeded(resp proto.Message) {
	f.route.confirmLeader(f.asked)
	if throughFollower := f.route.local && f.asked != f.client.self; throughFollower {
		f.client.exposed.noteForwarded(f.mutation, resp)
		return
	}
	f.client.exposed.noteWritten(f.mutation, resp)
}

// Failed says what follows from the error of a first attempt. If retry is true, the attempt had no effect,
// and Write can continue. Otherwise final is the client's error.
func (f *First) Failed(ctx context.Context, err error) (retry bool, final error) {
	if errors.As(err, new(*ids.AuthOldError)) || rangegroup.ManyWrites(err) {
		f.now = true
		return true, nil
	}
	c := f.client
	if retry, f.now = c.leaders.handleError(err, f.route, f.asked); retry {
		c.metrics.retries.Inc()
		f.t.attempts, f.t.why = 1, err
		return true, nil
	}
	return false, writeError(ctx, err, f.asked != c.self)
}

// Slow reports whether a write that has ended is to be logged as slow. Then the caller has to call Finish on a
// goroutine that may block.
func (f *First) Slow() bool { return f.client.requests.logsSlow(&f.t, time.Since(f.t.start)) }

// Finish logs a slow write. err is the client's error.
func (f *First) Finish(ctx context.Context, err error) {
	f.client.requests.finish(ctx, &f.t, f.mutation.Op, err)
}
