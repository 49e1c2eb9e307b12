package txn

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// attempt is one try of a transaction. The goroutine of Execute prepares and decides it. Each part has its
// own goroutine while its range is asked.
type attempt struct {
	s      *Service
	t      *transaction
	id     ids.Attempt
	begun  time.Duration        // on the service's clock
	parts  []*part              // in key order
	spans  []*pontoonpb.KeySpan // of the parts
	anchor *part

	mu    sync.Mutex
	state attemptState // guarded by mu
}

// attemptState only grows.
type attemptState uint8

const (
	preparing attemptState = iota
	deciding               // all are prepared; from here on the anchor may know of a decision
	aborted                // no decision was ever requested, and none will be
)

// newAttempt returns nil if no part holds the anchor.
func newAttempt(t *transaction, n uint32, parts []*part) *attempt {
	s := t.s
	a := &attempt{
		s: s, t: t, parts: parts, spans: participants(parts), begun: s.cfg.Clock.Now(),
		id: ids.Attempt{Node: s.cfg.Node, Incarnation: s.cfg.Incarnation, Seq: t.seq, Number: n},
	}
	if t.anchor == nil {
		t.anchor = parts[0].span.Start // it writes nothing, so any key that it locks will do
	}
	for _, p := range parts {
		if p.span.Contains(t.anchor) {
			a.anchor = p
		}
	}
	if a.anchor == nil {
		return nil
	}
	return a
}

// step tells tests which point the attempt has reached.
func (a *attempt) step(point string) { a.s.cfg.Step(point, a.id) }

// prepare asks all participants to lock their parts and to return their state. ok means that all have done
// so. Otherwise the ending says why not, and the attempt has to be aborted.
func (a *attempt) prepare(ctx context.Context) (e ending, ok bool) {
	s := a.s
	s.metrics.ranges.Observe(float64(len(a.parts)))
	s.enlist(a)
	s.preparing.Add(2) // the attempt, until its abort or decision, and its calls
	results := make(chan result, len(a.parts))
	a.t.holds.Add(1)
	s.work.Start(func(work context.Context) {
		defer a.t.letGo()
		s.work.Each(len(a.parts), fanOut, func(i int) {
			err := a.ask(work, a.parts[i])
			results <- result{a.parts[i], err}
		})
		s.preparing.Add(-1)
	})
	timeout := time.NewTimer(answerTimeout)
	defer timeout.Stop()
	leaderless := make(chan []byte, 1)
	for done := 0; ; {
		select {
		case <-timeout.C:
			a.findLeaders(leaderless)
			continue
		case key := <-leaderless:
			if key != nil {
				a.t.leaderless = key
				return ending{err: errors.New("a participant has no leader"), again: true}, false
			}
			timeout.Reset(answerTimeout) // it waits for locks
			continue
		case r := <-results:
			if e, ok := a.judge(r); !ok {
				return e, false
			}
		case <-ctx.Done():
			return ending{err: fmt.Errorf("participants have not responded: %w", ctx.Err()), again: true}, false
		}
		if done++; done == len(a.parts) {
			a.step(PointPreparedAll)
			return ending{}, true
		}
		if done == 1 {
			a.step(PointPreparedSome)
		}
	}
}

// answerTimeout is how long a participant may be silent before the attempt checks whether it has a leader.
// If it has none, the attempt releases its locks elsewhere, because they block unrelated requests.
const answerTimeout = 500 * time.Millisecond

// findLeaders looks for leaders of the participants that have not answered. It sends a key of a participant
// without a leader, or nil.
func (a *attempt) findLeaders(leaderless chan<- []byte) {
	var silent [][]byte
	a.mu.Lock()
	for _, p := range a.parts {
		if p.state == partAsked {
			silent = append(silent, p.span.Start)
		}
	}
	a.mu.Unlock()
	a.s.work.Start(func(work context.Context) {
		for _, key := range silent {
			ctx, cancel := context.WithTimeout(work, answerTimeout)
			err := a.s.awaitLeader(ctx, key)
			none := neverSent(ctx, err)
			cancel()
			if none {
				leaderless <- key
				return
			}
		}
		leaderless <- nil
	})
}

// awaitLeader returns once a leader of the key's range has answered.
func (s *Service) awaitLeader(ctx context.Context, key []byte) error {
	nobody := &pontoonpb.YieldRequest{Attempt: wire.AttemptToProto(ids.Attempt{Node: s.cfg.Node})}
	return s.net.Step(ctx, key, pontoonpb.RangeCall_YIELD, nobody, &pontoonpb.YieldReply{}, true)
}

// neverSent reports whether a step has not left the node, given the error of Net.Step. In that case the error
// is ctx's own.
func neverSent(ctx context.Context, err error) bool {
	return err != nil && ctx.Err() != nil && errors.Is(err, ctx.Err())
}

// result is the result of one part's call.
type result struct {
	part *part
	err  error
}

// refusedError is a range's refusal of a Prepare.
type refusedError struct{ reason string }

func (e *refusedError) Error() string { return "refused: " + e.reason }

// ask prepares one part, on a goroutine of its own. If the attempt was aborted in the meantime, ask also
// releases the lock, because only it knows when the call is over.
func (a *attempt) ask(work context.Context, p *part) error {
	s := a.s
	a.mu.Lock()
	if a.state == aborted { // before this call was sent
		p.state = partFree
		a.mu.Unlock()
		return nil
	}
	a.mu.Unlock()
	ctx, cancel := context.WithTimeout(work, prepareTimeout)
	defer cancel()
	req := &pontoonpb.PrepareRequest{
		Attempt: wire.AttemptToProto(a.id), Age: wire.AgeToProto(a.t.age), Anchor: a.t.anchor,
		Participants: a.spans, Locks: p.locks, Attach: p.attach,
	}
	if a.t.revoke != nil {
		req.Revoke, req.RevokeSpan = a.t.revoke, wire.SpanToProto(p.span)
	}
	for _, o := range p.observe {
		req.Observe = append(req.Observe, &pontoonpb.Observe{Span: wire.SpanToProto(o.span), Want: o.want})
	}
	for _, e := range a.t.expect {
		if p.span.Contains(e.key) {
			req.Expect = append(req.Expect, e.compare)
		}
	}
	err := s.net.Step(ctx, p.span.Start, pontoonpb.RangeCall_PREPARE, req, &p.reply, false)
	state := partPrepared
	switch {
	case err == nil && p.reply.Refused:
		state, err = partFree, &refusedError{p.reply.Reason}
	case err == nil:
	case ids.Retryable(err), neverSent(ctx, err):
		state = partFree
	default:
		state = partUnknown
	}
	a.mu.Lock()
	p.state = state
	late := a.state == aborted
	a.mu.Unlock()
	if late && state != partFree {
		a.unlock(work, p)
	}
	return err
}

func (a *attempt) is(state attemptState) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.state == state
}

// judge decides what the result of one part's call means for the attempt.
func (a *attempt) judge(r result) (e ending, ok bool) {
	var (
		refused *refusedError
		wrong   *ids.WrongRangeError
	)
	switch err := r.err; {
	case err == nil:
		if r.part.reply.Waited {
			a.t.timing.waited = true
		}
		return ending{}, true
	case errors.As(err, &refused) && r.part.reply.Unmet:
		return ending{err: err, again: true, unmet: true}, false
	case errors.As(err, &refused):
		return ending{err: err, again: true, pause: true, refused: true}, false
	case errors.As(err, &wrong):
		a.t.timing.retiled++
		return ending{err: err, again: true, pause: a.t.timing.retiled > 3}, false
	case isFinal(err):
		return ending{err: err}, false
	default:
		return ending{err: err, again: true, pause: true}, false
	}
}

// isFinal reports whether a participant's error is its answer to the request, which another attempt would not
// change.
func isFinal(err error) bool {
	if ids.Retryable(err) {
		return false
	}
	switch s, ok := status.FromError(err); {
	case !ok:
		return false
	case s.Code() == codes.InvalidArgument, s.Code() == codes.ResourceExhausted, s.Code() == codes.Unimplemented,
		s.Code() == codes.Internal, s.Code() == codes.OutOfRange:
		return true
	}
	return false
}

// abort ends an attempt whose anchor was not asked for a decision. In the background, it releases the locks
// and tells participants that still wait for locks to stop.
func (a *attempt) abort() {
	s := a.s
	a.step(PointAborting)
	s.preparing.Add(1)
	a.mu.Lock()
	a.state = aborted
	var held []*part
	for _, p := range a.parts {
		if p.state == partPrepared || p.state == partUnknown {
			held = append(held, p)
		}
	}
	a.mu.Unlock()
	s.release(a)
	s.metrics.aborted.Inc()
	a.t.holds.Add(1)
	s.work.Start(func(work context.Context) {
		defer a.t.letGo()
		defer s.preparing.Add(-1)
		a.yield()
		s.work.Each(len(held), fanOut, func(i int) { a.unlock(work, held[i]) })
		// A Yield that comes before its Prepare has no effect. So it is repeated to the participants that
		// still wait.
		for wait := 20 * time.Millisecond; a.yield() && clock.Sleep(work, wait); wait *= 2 {
		}
	})
}

// unlock tells one participant that the attempt is aborted. If the message is lost, recovery releases the
// lock.
func (a *attempt) unlock(work context.Context, p *part) {
	a.s.preparing.Add(1)
	defer a.s.preparing.Add(-1)
	if err := a.s.resolve(work, resolution{attempt: a.id, span: p.span}); err != nil {
		a.s.metrics.unresolved.Inc()
	}
}

// wound is called when an older transaction waits for one of the attempt's locks. Where the attempt itself
// waits for a lock, it yields.
func (a *attempt) wound() {
	if a.is(preparing) {
		a.yield()
	}
}

// yield tells the participants that have not answered to refuse the attempt if it waits there. It reports
// whether there are any. The caller has to be a task of the service.
func (a *attempt) yield() (waiting bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, p := range a.parts {
		if p.state != partAsked {
			continue
		}
		waiting = true
		if p.yielding {
			continue
		}
		p.yielding = true
		a.s.work.Start(func(work context.Context) {
			ctx, cancel := context.WithTimeout(work, time.Second)
			defer cancel()
			req := &pontoonpb.YieldRequest{Attempt: wire.AttemptToProto(a.id)}
			// An error is treated like a Yield that came too early: it is repeated as long as it matters.
			_ = a.s.net.Step(ctx, p.span.Start, pontoonpb.RangeCall_YIELD, req, &pontoonpb.YieldReply{}, true)
			a.mu.Lock()
			p.yielding = false
			a.mu.Unlock()
		})
	}
	return waiting
}
