package rangeclient

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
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
	to := target{client: c}
	lost := error(nil) // set if an attempt got no response, and so may have had an effect
	refused := false   // the range that has the key does not own the whole step
	policy := func(err error) (retry, now bool) {
		retry, now = to.ifNotSent(err)
		switch {
		case to.route == nil:
		case retry && request.Of(kind).Class == request.Lease:
			// The route owns the leases, as checked below. A leader that disagrees has yet to apply a merge.
		case retry && c.refused(err, to.route, key):
			refused, retry = true, false
		case !retry && !IsStatus(err):
			lost = err
			if idempotent {
				return to.idempotent(err)
			}
		}
		return retry, now
	}
	err := Retry(ctx, policy, func(attempt int) error {
		if attempt > 0 {
			c.metrics.retries.Inc()
		}
		if err := to.find(ctx, key, attempt); err != nil {
			return err
		}
		if d := to.route.desc; !request.Of(kind).Owned(d.Span, req) {
			refused = true
			return Final(&ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{d}})
		}
		err := c.send(ctx, to.route, to.node, kind, req, reply, idempotent)
		if refusal := checkAgain(ctx, err); refusal != nil {
			return Final(&auth.RefusedError{Refusal: refusal})
		}
		if err == nil {
			to.route.leader.CompareAndSwap(0, uint64(to.node)) // a correct guess returns no hint, so cache it here
		}
		return err
	})
	if err == nil || refused {
		return err
	}
	return stepError(ctx, err, lost)
}

// refused reports whether a range has rejected a step as not its own, and no newer route is known. A retry would then
// fail in the same way.
func (c *Client) refused(err error, r *Route, key []byte) bool {
	var wrong *ids.WrongRangeError
	if !errors.As(err, &wrong) || len(wrong.Descriptors) == 0 {
		return false // the replica may just be gone, and the next attempt asks the directory
	}
	latest := c.cache.lookup(key)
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

// send sends a step once. If the step is idempotent and the leader does not respond within the confirmer's timeout,
// send returns errExpired.
func (c *Client) send(
	ctx context.Context, r *Route, to ids.NodeID, kind pontoonpb.RangeCall_Kind, req, reply proto.Message,
	idempotent bool,
) error {
	var expired <-chan time.Time
	if idempotent {
		t := time.NewTimer(c.confirms.timeout)
		defer t.Stop()
		expired = t.C
	}
	ch := make(chan answer, 1)
	if to == c.self {
		c.ranges.Submit(rangegroup.Request{
			Range: r.desc.ID, Generation: r.desc.Generation, Op: req, Auth: permittedBy(ctx),
		},
			func(m proto.Message, err error) { ch <- answer{message: m, err: err} })
	} else {
		call, err := encodeCall(r.desc, kind, req, callPart{auth: permittedBy(ctx), trace: c.requests.traceOf(ctx)})
		if err != nil {
			return &ids.UnavailableError{Range: r.desc.ID, Reason: err.Error()}
		}
		if idempotent || kind == pontoonpb.RangeCall_PREPARE { // after a lost Prepare, the coordinator starts a new attempt
			ctx = liveness.Interruptible(ctx)
		}
		c.sender.Go(ctx, to, CallRange, call, func(b []byte, err error) { ch <- answer{bytes: b, err: err} })
	}
	var a answer
	select {
	case a = <-ch:
	case <-ctx.Done():
		return &ids.AmbiguousError{Range: r.desc.ID, Reason: "no answer in time: " + ctx.Err().Error()}
	case <-expired:
		return errExpired
	}
	switch {
	case IsContext(a.err): // the transport noticed it first, or the other node timed out
		return &ids.AmbiguousError{Range: r.desc.ID, Reason: "no answer in time: " + a.err.Error()}
	case a.err != nil:
		return a.err
	case a.message != nil:
		return take(reply, a.message, r)
	}
	if err := decodeReply(a.bytes, reply); err != nil {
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
// of the replicas' nodes are unreachable. It asks no other node.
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
	silent := 0
	for _, replica := range r.desc.Replicas {
		if !c.Alive(replica.Node) {
			silent++
		}
	}
	return 2*silent >= len(r.desc.Replicas)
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

// Owner implements lease.Records.
func (c *Client) Owner(key []byte) ids.RangeID {
	if r := c.cache.lookup(key); r != nil {
		return r.desc.ID
	}
	return 0
}
