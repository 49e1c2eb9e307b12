package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// transaction is one request with all its attempts. It belongs to the goroutine of Execute, except for holds.
type transaction struct {
	s      *Service
	op     proto.Message
	plan   eval.Plan
	anchor []byte // an addressed key, which includes the keyspace byte, or decider.Anchor
	seq    uint64
	age    ids.Age

	// ranges have its keys, and none was stuck when the breakers had opened trips times. See awaitRanges.
	ranges []*ids.Descriptor
	trips  uint64

	// If the request names revisions, current and floor are fetched from the sequencer after it arrives.
	current, floor ids.Revision
	historic       historic
	// expect holds comparisons of single keys. If one of them fails, the request only reads.
	expect []expected
	// attachments are the puts that name a lease. absent holds those leases that do not exist, as the
	// participants of the last attempt reported. It is sorted by ID, and so is attached.
	attachments []eval.Attachment
	absent      []int64
	// attached has the incarnations of the other leases, and pins those that the client may use.
	attached []*pontoonpb.LeaseName
	pins     leaseowner.Pins
	// revoke is the lease to revoke. If it is set, there is no op and no plan.
	revoke *pontoonpb.LeaseName

	// batch is set if the transaction combines several others. Then there is no op.
	batch *batch
	// batcher is that of its cohort, unless it cannot be batched. flight, if set, blocks conflicting transactions there
	// until the first attempt ends.
	batcher   *batcher
	flight    *flight
	stalled   []ids.Span // guarded by batcher.mu: the obstacles at which it counts as waiting
	unbatched bool       // it counts in Service.unbatched
	skips     int        // how many batches have left it out; a batch increments it before it sends the turn
	// lockWait limits the wait for locks in one range. Only batches set it.
	lockWait time.Duration
	// logsLocks is set once the anchor has aborted an attempt, perhaps because volatile locks were not enough.
	logsLocks bool
	// responseMax limits the response to a write, in bytes; 0: no limit.
	responseMax int
	memory      eval.Allowance // limits the memory of the response

	pass auth.Pass // the client's authorization; nil if the request has none

	holds  atomic.Int32 // references to the admission slot: Execute, and each attempt's background work
	timing timing
}

// Execute executes a *pb.TxnRequest or *pb.DeleteRangeRequest that spans several ranges. The request must have been
// validated. Another node may coordinate it.
//
// It returns etcd's gRPC errors for invalid requests, *ids.AmbiguousError if the outcome is unknown, and
// *ids.UnavailableError, etcd's timeout or ctx's error if it timed out without effect.
func (s *Service) Execute(ctx context.Context, op proto.Message, spans eval.Spans) (proto.Message, error) {
	return s.dispatcher.execute(ctx, op, spans)
}

// executeHere coordinates a transaction of this node's client.
func (s *Service) executeHere(ctx context.Context, op proto.Message, spans eval.Spans) (proto.Message, error) {
	return s.ExecuteForwarded(ctx, op, spans, 0)
}

var (
	errResponseTooLarge = &ids.UnavailableError{Reason: "the response is too large to forward"}
	errUnbatched        = &ids.UnavailableError{Reason: "too many transactions wait outside batches"}
)

// forwarded reports whether the transaction's client is connected to another node.
func (t *transaction) forwarded() bool { return t.responseMax > 0 }

// tooLarge reports whether a transaction must not write, because its response could not be delivered.
func (t *transaction) tooLarge(r *eval.Result) bool {
	return t.responseMax > 0 && proto.Size(r.Response) > t.responseMax
}

// ExecuteForwarded coordinates a transaction for another node's client. If the response to a write would exceed responseMax
// bytes, it fails without effect with an *ids.UnavailableError.
func (s *Service) ExecuteForwarded(
	ctx context.Context, op proto.Message, spans eval.Spans, responseMax int,
) (proto.Message, error) {
	if !s.work.Enter() {
		return nil, &ids.UnavailableError{Reason: "shutting down"}
	}
	defer s.work.Leave()
	begun := time.Now()
	prepare, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	defer context.AfterFunc(s.stop, cancel)()

	t := &transaction{
		s: s, op: op, plan: eval.PlanOf(op), anchor: spans.Anchor, floor: -1, pass: auth.PassOf(ctx),
		responseMax: responseMax, memory: eval.Allowance{Broker: s.cfg.Memory, Class: budget.Writes},
	}
	defer t.memory.Grant.Done() // package api charges the response's memory again
	t.timing.begun = begun
	t.pins = leaseowner.PinsOf(ctx)
	t.attachments = slices.DeleteFunc(eval.Attachments(op), func(a eval.Attachment) bool { return t.pins.Hides(a.Lease) })
	resp, err := t.execute(ctx, prepare)
	t.timing.took = time.Since(begun)
	s.metrics.finish(t, err)
	if t.timing.took >= s.cfg.SlowRequest {
		t.logSlow(err)
	}
	return resp, err
}

// admit waits for an admission slot, and assigns the transaction's sequence number and age. release frees the slot.
func (t *transaction) admit(ctx, prepare context.Context) error {
	s := t.s
	select {
	case s.slots <- struct{}{}:
	case <-prepare.Done():
		return t.timeUp(ctx, errors.New("too many transactions are in flight"))
	}
	t.holds.Store(1)
	t.timing.admitted = time.Since(t.timing.begun)
	t.seq = s.nextSeq()
	t.age = ids.Age{Revision: s.net.Current(), Node: s.cfg.Node, Seq: t.seq}
	return nil
}

// countUnbatched counts a transaction that may wait long for a lock or a lease, because it needs an obstacle or no
// batcher watches it. It returns false if there are too many.
func (t *transaction) countUnbatched() bool {
	if t.unbatched {
		return true
	}
	t.unbatched = true
	n := t.s.unbatched.Add(1)
	return n <= unbatchedForwardsMax || n <= unbatchedMax && !t.forwarded()
}

// release drops one reference to the admission slot. The last one frees it.
func (t *transaction) release() {
	switch {
	case t.holds.Add(-1) != 0:
	case t.batch != nil:
		t.batch.members[0].t.release()
	default:
		<-t.s.slots
	}
}

// execute runs the transaction in a batch, or else alone.
func (t *transaction) execute(ctx, prepare context.Context) (_ proto.Message, err error) {
	if err := t.awaitRanges(prepare, t.plan.Writes, t.plan.Reads); err != nil {
		return nil, t.timeUp(ctx, err)
	}
	if err := t.admit(ctx, prepare); err != nil {
		return nil, err
	}
	defer t.release()
	got := t.takeTurn(ctx, prepare)
	defer func() {
		if t.batcher.leave(t, err); t.unbatched {
			t.s.unbatched.Add(-1)
		}
	}()
	if b := got.timing; b != nil {
		g := &t.timing
		g.prepare, g.decide, g.attempts, g.refused = b.prepare, b.decide, b.attempts, b.refused
		g.ranges, g.waited = b.ranges, b.waited
	}
	if !got.alone {
		return got.resp, got.err
	}
	if (t.batcher == nil || got.stalled != nil) && !t.countUnbatched() {
		t.batcher.land(got.flight)
		return nil, errUnbatched
	}
	t.flight, t.expect = got.flight, expectations(t.op)
	return t.run(ctx, prepare)
}

type attemptResult struct {
	resp proto.Message
	err  error // with retry: the cause, which the client gets on a timeout
	// revision is the transaction's revision, or the first of a batch. If nothing was written, it is the current
	// revision for a lease revocation, and the one after it for other requests.
	revision ids.Revision
	deleted  int64 // keys deleted by a lease revocation
	// retry means that the attempt had no effect, never will, and should be retried: after a backoff if pause is set,
	// otherwise immediately.
	retry, pause bool
	refused      bool // a range rejected it in favor of an older transaction
	unmet        bool // a comparison failed in a range, so the request will most likely only read
	// stalled lists the ranges that have a stuck lock that a batch needs, or delay it otherwise.
	stalled []ids.Span
}

// dissolves reports whether the members of a batch have to look at their ranges again before another attempt.
func (e *attemptResult) dissolves() bool { return e.err == errRangeStuck || e.err == errAnchorMoved }

// run retries until an attempt succeeds or fails permanently, or the prepare context is done.
func (t *transaction) run(ctx, prepare context.Context) (proto.Message, error) {
	for n := uint32(0); ; n++ {
		t.timing.attempts++
		e := t.try(ctx, prepare, n)
		if t.flight != nil && n == 0 && e.err == nil && !t.timing.waited {
			t.batcher.measure(t.flight, time.Since(t.flight.begun))
		}
		t.batcher.land(t.flight)
		if !e.retry || status.Code(e.err) == codes.PermissionDenied {
			return e.resp, e.err
		}
		t.timing.last = e.err
		if e.refused {
			t.timing.refused++
			t.s.metrics.conflicts.Inc()
		}
		if prepare.Err() != nil || e.pause && !clock.Sleep(prepare, pause(n)) {
			return nil, t.timeUp(ctx, e.err)
		}
		if e.unmet || e.refused && len(t.expect) > 0 {
			// A transaction that lost a compare-and-swap race, or yielded to the winner, can learn that from a read
			// without queueing for locks.
			if resp, err := t.read(prepare); resp != nil || err != nil {
				return resp, err
			}
			if e.unmet {
				t.expect = nil // it would write after all, so the next attempt waits for the locks
			}
		}
		if err := t.awaitRanges(prepare, t.plan.Writes, t.plan.Reads); err != nil {
			return nil, t.timeUp(ctx, err)
		}
		t.s.metrics.retries.Inc()
		if n == 0 {
			t.s.metrics.retried.Inc()
		}
	}
}

// readShare divides a transaction's timeout into that of a read between two attempts.
const readShare = 8

// read executes, without locks, a request that most likely takes a read-only branch. Both results are nil if it would
// write. A write that a range has seen may not have its revision yet, and is invisible to reads until then, so read
// tries up to three times. It is only a shortcut, and slow with many keys, so it leaves time for the next attempt.
func (t *transaction) read(ctx context.Context) (proto.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, t.s.cfg.Timeout/readShare)
	defer cancel()
	for looks := 0; ; looks++ {
		resp, ok, err := t.s.net.ReadTxn(ctx, t.op.(*pb.TxnRequest))
		switch {
		case err == nil && ok:
			t.s.metrics.unmet.Inc()
			return resp, nil
		case isRefusal(err):
			return nil, err // for example because the revision that it reads was compacted
		case err != nil || looks == 2 || !clock.Sleep(ctx, 2*time.Millisecond):
			return nil, nil
		}
	}
}

// try makes one attempt.
func (t *transaction) try(ctx, prepare context.Context, n uint32) attemptResult {
	if t.plan.Named {
		if err := t.confirm(prepare); err != nil {
			return failedRead(err)
		}
	}
	parts, err := t.layOut(prepare)
	if err != nil {
		return attemptResult{err: err, retry: true, pause: true}
	}
	t.timing.ranges = len(parts)
	if len(parts) == 0 {
		return t.withoutLocks(prepare)
	}
	t.attach(parts)
	return t.attempt(ctx, prepare, n, parts)
}

// attempt prepares the parts and asks the anchor to decide.
func (t *transaction) attempt(ctx, prepare context.Context, n uint32, parts []*part) attemptResult {
	a := newAttempt(t, n, parts)
	if a == nil {
		return attemptResult{err: status.Errorf(codes.Internal, "pontoon: the anchor %s is in no participant",
			ids.KeyString(t.anchor))}
	}
	begun := time.Now()
	if a.anchor == nil && !a.open(prepare) {
		return attemptResult{err: errDeclined, retry: true}
	}
	e, ok := a.prepare(prepare)
	t.timing.prepare += time.Since(begun)
	t.s.metrics.phase("prepare", begun)
	if !ok {
		a.abort()
		t.s.preparing.Add(-1)
		return e
	}
	return a.decide(ctx, prepare)
}

// confirm fetches the current revision from the sequencer, to check the revisions that the request names. It then
// performs the historical reads at those that exist.
func (t *transaction) confirm(ctx context.Context) error {
	current, floor, err := t.s.net.Confirm(ctx)
	if err != nil {
		return err
	}
	t.current, t.floor = max(t.current, current), max(t.floor, floor)
	return t.historic.read(ctx, t.s.net, &t.memory, &t.plan, t.current)
}

// withoutLocks evaluates a request that does not use the current state of any key.
func (t *transaction) withoutLocks(ctx context.Context) attemptResult {
	if !t.plan.Named {
		if err := t.confirm(ctx); err != nil {
			return failedRead(err)
		}
	}
	r, err := t.evaluate(&observed{}, nil, t.current)
	if err != nil {
		return attemptResult{err: t.outward(err)}
	}
	if r.Mutates {
		return attemptResult{err: status.Error(codes.Internal, "pontoon: the transaction writes keys that it has not locked")}
	}
	patch(&r, t.current+1)
	return attemptResult{resp: r.Response}
}

// self is the placeholder for the transaction's revision until it commits.
var self = eval.Pending(1)

// evaluate computes the request's writes and response from the observed state of its keys. current is a revision that
// was issued before the transaction's own will be.
func (t *transaction) evaluate(seen eval.State, full []quota.Full, current ids.Revision) (eval.Result, error) {
	t.memory.Reuse()
	env := &eval.Env{
		State: seen, Self: self, Current: current, Floor: t.floor, Fresh: true,
		LeaseExists: func(id int64) bool { return t.leaseExists(id, t.pins) },
		Full:        full, Memory: &t.memory, ResponseMax: t.responseMax, Historic: t.historic.answer,
	}
	if t.batch != nil {
		return t.batch.evaluate(*env, seen.(*observed), t.leaseExists)
	}
	switch r := t.op.(type) {
	case *pb.TxnRequest:
		return eval.Txn(env, r)
	case *pb.DeleteRangeRequest:
		return eval.DeleteRange(env, r)
	}
	return eval.Result{}, fmt.Errorf("%T is not supported across ranges", t.op)
}

// patch replaces the placeholder with the transaction's revision. For a transaction that writes nothing and reads at
// revision R, pass R + 1.
func patch(r *eval.Result, revision ids.Revision) {
	r.Patch(func(p ids.Revision) ids.Revision { return revision + offset(p) })
}

// offset returns how far a provisional revision is from that of the transaction, or from the first of a batch.
// Provisional revisions are two apart, and an odd distance stands for the revision before the next one.
func offset(p ids.Revision) ids.Revision { return (p - self) >> 1 }

// outward converts an error of the evaluation into the client's error.
func (t *transaction) outward(err error) error {
	switch {
	case errors.Is(err, eval.ErrLargeResponse):
		return errResponseTooLarge
	case isRefusal(err), status.Code(err) == codes.ResourceExhausted:
		return err
	}
	t.s.log.Error("failed to evaluate a transaction", zap.Error(err), t.keys())
	return status.Errorf(codes.Internal, "pontoon: %v", err)
}

// isRefusal reports whether err is what etcd would return for this request and state, rather than a failure to serve
// it.
func isRefusal(err error) bool {
	for _, e := range []error{
		rpctypes.ErrGRPCLeaseNotFound, rpctypes.ErrGRPCKeyNotFound, rpctypes.ErrGRPCFutureRev, rpctypes.ErrGRPCCompacted,
		rpctypes.ErrGRPCNoSpace,
	} {
		if errors.Is(err, e) || status.Code(err) == status.Code(e) && status.Convert(err).Message() == status.Convert(e).Message() {
			return true
		}
	}
	return false
}

// timeUp returns the error for a transaction that timed out without effect. last is what had delayed it.
func (t *transaction) timeUp(ctx context.Context, last error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if t.s.stop.Err() != nil {
		return &ids.UnavailableError{Reason: "shutting down"}
	}
	reason := "time is up"
	if last != nil {
		reason += ": " + last.Error()
	}
	return &ids.UnavailableError{Reason: reason}
}

// pause returns the backoff before the next attempt: about 1 ms, doubling up to 64 ms, with jitter.
func pause(attempt uint32) time.Duration {
	return retry.Backoff{Min: time.Millisecond, Max: 64 * time.Millisecond, Jitter: retry.Spread}.Delay(int(attempt))
}
