package router

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Locate implements txn.Net.
func (c *Client) Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	timed := deadlineContext{Context: ctx, at: time.Now().Add(c.timeout)}
	defer timed.release()
	var routes []*Route
	err := Retry(&timed, Always, func(int) (err error) {
		routes, err = c.resolver.locate(ctx, nil, span)
		return err
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		return nil, &ids.UnavailableError{Reason: err.Error()}
	}
	ds := make([]*ids.Descriptor, len(routes))
	for i, r := range routes {
		ds[i] = r.desc
	}
	return ds, nil
}

// Step implements txn.Net.
func (c *Client) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, idempotent bool,
) error {
	s := step{target{client: c}, key, kind, req, reply, idempotent}
	return s.run(ctx, nil)
}

// step is a step of a transaction or a lease, and where it was last sent.
type step struct {
	target
	key        []byte
	kind       pontoonpb.RangeCall_Kind
	req, reply proto.Message
	mayRepeat  bool
}

// run sends a step until it succeeds or must not be sent again. first is the error of an attempt that the caller has
// made, if any.
func (s *step) run(ctx context.Context, first error) error {
	lost := error(nil) // set if an attempt got no response, and so may have had an effect
	refused := false   // the range that has the key does not own the whole step
	policy := func(err error) (retry, now bool) {
		retry, now = s.ifNotSent(err)
		switch {
		case s.route == nil:
		case retry && request.Of(s.kind).Class == request.Lease:
			// The route owns the leases, as checked below. A leader that disagrees has yet to apply a merge.
		case retry && s.refused(err):
			refused, retry = true, false
		case !retry && !IsStatus(err):
			lost = err
			if s.mayRepeat {
				return s.idempotent(err)
			}
		}
		return retry, now
	}
	err := Retry(ctx, policy, func(attempt int) error {
		if attempt > 0 {
			s.client.metrics.retries.Inc()
		} else if first != nil {
			return reauthorize(ctx, first)
		}
		if err := s.find(ctx, s.key, attempt); err != nil {
			return err
		}
		if d := s.route.desc; !request.Of(s.kind).Owned(d.Span, s.req) {
			refused = true
			return Final(&ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{d}})
		}
		return reauthorize(ctx, s.receive(s.send(ctx)))
	})
	if err == nil || refused {
		return err
	}
	return stepError(ctx, err, lost)
}

// reauthorize returns the error of an attempt, or a final one if the request has lost its permission.
func reauthorize(ctx context.Context, err error) error {
	if refusal := checkAgain(ctx, err); refusal != nil {
		return Final(&auth.RefusedError{Refusal: refusal})
	}
	return err
}

// refused reports whether a range has rejected a step as not its own, and no newer route is known. A retry would then
// fail in the same way.
func (s *step) refused(err error) bool {
	var wrong *ids.WrongRangeError
	if !errors.As(err, &wrong) || len(wrong.Descriptors) == 0 {
		return false // the replica may just be gone, and the next attempt asks the directory
	}
	r, latest := s.route, s.client.cache.lookup(s.key)
	return latest != nil && latest.desc.ID == r.desc.ID && latest.desc.Generation == r.desc.Generation
}

// stepError returns the error of a step. If an earlier attempt was lost, the outcome is unknown, even if a later one
// was rejected.
func stepError(ctx context.Context, err, lost error) error {
	var ambiguous *ids.AmbiguousError
	switch {
	case errors.As(lost, &ambiguous):
		return ambiguous
	case lost != nil:
		return &ids.AmbiguousError{Reason: lost.Error()}
	case ctx.Err() != nil:
		return ctx.Err()
	case ids.Retryable(err) || IsStatus(err):
		return err
	}
	return &ids.UnavailableError{Reason: err.Error()}
}

// send sends a step once, and waits for its answer.
func (s *step) send(ctx context.Context) answer {
	ch := make(chan answer, 1)
	if call, remote := s.start(ctx, func(a answer) { ch <- a }); remote {
		s.client.sender.Go(callContext(ctx, s.kind, s.mayRepeat), s.node, CallRange, call.Payload, call.Done)
	}
	select {
	case a := <-ch:
		return a
	case <-ctx.Done():
		return answer{err: ctx.Err()}
	case <-resendTimer(s.client, s.mayRepeat):
		return answer{err: errExpired}
	}
}

// start submits a step to a local range, or returns the call for a remote one.
func (s *step) start(ctx context.Context, done func(answer)) (_ multicall.Call, remote bool) {
	c, d := s.client, s.route.desc
	if s.node == c.self {
		c.ranges.Submit(rangegroup.Request{Range: d.ID, Generation: d.Generation, Op: s.req, Auth: permittedBy(ctx)},
			func(m proto.Message, err error) { done(answer{message: m, err: err}) })
		return multicall.Call{}, false
	}
	payload, err := encodeCall(d, s.kind, s.req, callPart{auth: permittedBy(ctx), trace: c.requests.traceOf(ctx)})
	if err != nil {
		done(answer{err: &ids.UnavailableError{Range: d.ID, Reason: err.Error()}})
	}
	return multicall.Call{Payload: payload, Done: func(b []byte, err error) { done(answer{bytes: b, err: err}) }}, err == nil
}

// callContext lets a call fail as soon as its node is unreachable, if the sender can recover from that.
func callContext(ctx context.Context, kind pontoonpb.RangeCall_Kind, idempotent bool) context.Context {
	if idempotent || kind == pontoonpb.RangeCall_PREPARE { // after a lost Prepare, the coordinator starts a new attempt
		return liveness.Interruptible(ctx)
	}
	return ctx
}

// resendTimer fires when an idempotent step has waited long enough for its leader, and never for other steps.
func resendTimer(c *Client, idempotent bool) <-chan time.Time {
	if !idempotent {
		return nil
	}
	return time.After(c.confirms.timeout)
}

// receive fills the step's reply from an answer.
func (s *step) receive(a answer) error {
	r := s.route
	switch {
	case IsContext(a.err): // this node or the other one timed out
		return &ids.AmbiguousError{Range: r.desc.ID, Reason: "no answer in time: " + a.err.Error()}
	case a.err != nil:
		return a.err
	}
	r.confirmLeader(s.node)
	if a.message != nil {
		return take(s.reply, a.message, r)
	}
	if err := decodeReply(a.bytes, s.reply); err != nil {
		return &ids.AmbiguousError{Range: r.desc.ID, Reason: err.Error()}
	}
	return nil
}

// take makes dst a shallow copy of src.
func take(dst, src proto.Message, r *Route) error {
	d, s := dst.ProtoReflect(), src.ProtoReflect()
	if d.Descriptor() != s.Descriptor() {
		return &ids.AmbiguousError{Range: r.desc.ID,
			Reason: "answered with a " + string(s.Descriptor().Name())}
	}
	proto.Reset(dst)
	s.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		d.Set(f, v)
		return true
	})
	return nil
}

// NodeCall implements txn.Net.
func (c *Client) NodeCall(
	ctx context.Context, to ids.NodeID, call *pontoonpb.TxnNodeCall,
) (*pontoonpb.TxnNodeReply, error) {
	reply := &pontoonpb.TxnNodeReply{}
	if err := c.Call(ctx, to, CallTxn, call, reply); err != nil {
		return nil, err
	}
	return reply, nil
}

// Alive implements txn.Net. This node itself always counts as alive.
func (c *Client) Alive(id ids.NodeID) bool { return id == c.self || c.sender.Alive(id) }

// MayBeLeaderless reports whether the range of a key may have no leader: none is known, or the leader's node or half
// of the voters' nodes are unreachable. It asks no other node.
func (c *Client) MayBeLeaderless(key []byte) bool {
	r := c.cache.lookup(key)
	if _, leader := c.Leader(key); r == nil || leader == 0 || !c.Alive(leader) {
		return true
	}
	if r.local {
		if st, ok := c.ranges.Status(r.desc.ID); ok && st.Leader == 0 {
			return true
		}
	}
	return c.breakers.LacksQuorum(r.desc)
}

// Current implements txn.Net.
func (c *Client) Current() ids.Revision { return c.sequencer.Current() }

// Confirm implements txn.Net.
func (c *Client) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	return c.sequencer.Confirm(ctx)
}

// Range implements txn.Net. It checks the request first, because a transaction's operations were checked only
// as parts of it.
func (c *Client) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if err := eval.CheckRange(r); err != nil {
		return nil, err
	}
	return c.Read(ctx, r)
}

// Owner implements lease.Records. It also names the range that decides the transactions with an anchor.
func (c *Client) Owner(key []byte) ids.RangeID {
	if decider.Decides(key) {
		return ids.PlacementRange
	}
	if r := c.cache.lookup(key); r != nil {
		return r.desc.ID
	}
	return 0
}
