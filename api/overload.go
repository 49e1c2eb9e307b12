package api

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// Requests of the KV and Lease services pass package inflight, with a cost and a lane. Keep-alives, probes and the
// other services do not, so they never queue.
//
// The unit of cost is one key. Windows adapt, so costs only have to be in rough proportion within a lane.
const (
	scanCost  = 32      // a span, or the keys of a lease, whose size is unknown in advance
	costBytes = 4 << 10 // so many bytes cost as much as a key
)

// competingUser implements inflight.Config.User.
func (svc *Services) competingUser(ctx context.Context) string {
	if !svc.auth.Store.Copy().Shared() {
		return ""
	}
	return svc.guard.User(ctx)
}

// awaitTurn waits until a request may start, or rejects it. Unless there is an error, the caller must end the ticket.
func (svc *Services) awaitTurn(ctx context.Context, cost int64, size int, lane func() inflight.Lane) (inflight.Ticket, error) {
	t, err := svc.gate.Admit(ctx, cost, size, lane)
	if err != nil {
		return t, svc.notAdmitted(ctx, err)
	}
	return t, nil
}

// notAdmitted returns the client's error for an error of the gate.
func (svc *Services) notAdmitted(ctx context.Context, err error) error {
	if router.IsContext(err) {
		return router.TimeoutError(ctx, err)
	}
	svc.overloaded.Inc()
	if line := svc.limited.Check(zap.WarnLevel, "rejected a request because its range is overloaded or unavailable; "+
		"check cluster status, then send fewer requests or add nodes"); line != nil {
		line.Write(zap.Error(err))
	}
	if errors.Is(err, inflight.ErrFull) {
		return intake.FullError{}
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// awaitMutation is awaitTurn for a mutation. Cross-range transactions share a lane, so those that need a stuck range
// move on to the lane of that range.
func (svc *Services) awaitMutation(ctx context.Context, m *router.Mutation, size int) (inflight.Ticket, error) {
	var lane inflight.Lane
	cost := mutationCost(m, size)
	t, err := svc.awaitTurn(ctx, cost, size, func() inflight.Lane {
		lane = mutationLane(svc.client, m, size)
		return lane
	})
	if err != nil || !lane.Scattered {
		return t, err
	}
	if lane.Range = stuckRange(svc.client, slices.Concat(m.Spans.Writes, m.Spans.Reads)); lane.Range == 0 {
		return t, nil
	}
	t.Cancel()
	return svc.awaitTurn(ctx, cost, size, func() inflight.Lane { return lane })
}

func mutationCost(m *router.Mutation, size int) int64 {
	return max(1, spansCost(writtenSpans(m))+spansCost(m.Spans.Reads)+int64(size/costBytes))
}

func spansCost(spans []ids.Span) (cost int64) {
	for _, s := range spans {
		if s.Single() {
			cost++
		} else {
			cost += scanCost
		}
	}
	return cost
}

func readCost(r *pb.RangeRequest) int64 {
	if len(r.RangeEnd) == 0 {
		return 1
	}
	return scanCost
}

func mutationLane(c *router.Client, m *router.Mutation, size int) inflight.Lane {
	lane, crosses := spanLane(c, m.Span)
	if crosses && len(m.Spans.Writes)+len(m.Spans.Reads) > 1 {
		lane = inflight.Lane{Scattered: true}
	}
	if len(writtenSpans(m)) > 0 {
		lane.Kind |= inflight.Write
	}
	if mutationCost(m, size) >= scanCost { // one of these can fill a window, and small writes must not wait for it
		lane.Kind |= inflight.Large
	}
	if attachesLease(m.Op) {
		lane.Kind |= inflight.Leased
	}
	return lane
}

func readLane(c *router.Client, r *pb.RangeRequest, kind inflight.Kind) inflight.Lane {
	lane, _ := spanLane(c, ids.UserSpan(r.Key, r.RangeEnd))
	if lane.Kind = kind; len(r.RangeEnd) > 0 {
		lane.Kind |= inflight.Scan
	}
	if r.Serializable {
		lane.Kind |= inflight.Serializable
	}
	return lane
}

// spanLane returns the lane of a span by the cached ranges, and whether it crosses a boundary.
func spanLane(c *router.Client, s ids.Span) (lane inflight.Lane, crosses bool) {
	first, leader := c.Cached(s.Start)
	if first == nil {
		return lane, false
	}
	lane.Range, lane.Local = first.ID, router.Readable(first, c.Node())
	lane.Bottleneck = leader == c.Node() && c.Pace().Linger() > 0
	if s.Empty() || first.Span.Covers(s) {
		return lane, false
	}
	lane.Last = first.ID // if the end is not cached, the lane must still differ from that of the first range
	if last, _ := c.Cached(s.End); last != nil {
		lane.Last = last.ID
	}
	return lane, true
}

// attachesLease reports whether a request may put a key with a lease.
func attachesLease(op any) bool {
	switch r := op.(type) {
	case *pb.PutRequest:
		return r.GetLease() != 0
	case *pb.TxnRequest:
		attaches := func(o *pb.RequestOp) bool {
			return attachesLease(o.GetRequestPut()) || attachesLease(o.GetRequestTxn())
		}
		return slices.ContainsFunc(r.GetSuccess(), attaches) || slices.ContainsFunc(r.GetFailure(), attaches)
	}
	return false
}

// stuckRange returns a range of the spans that seems to be stuck, or 0.
func stuckRange(c *router.Client, spans []ids.Span) ids.RangeID {
	for _, s := range spans {
		for !s.Empty() {
			d, _ := c.Cached(s.Start)
			if d == nil {
				break
			}
			if c.Breakers().Suspect(d) {
				return d.ID
			}
			s.Start = d.Span.End
		}
	}
	return 0
}
