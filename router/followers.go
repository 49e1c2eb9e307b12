package router

import (
	"context"
	"errors"
	"math"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/replicas"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The first attempt of a read on another node goes to the replica that package replicas chooses, and all later ones to
// the leader. A follower asks the leader for a claim after the call has arrived, as it does for its own clients, unless the
// call brings the index of the reader's claim.

// errFollower replaces the error of a follower. The read is retried at once.
var errFollower error = &ids.UnavailableError{Reason: "a follower did not serve the read"}

// abandonedError is errFollower for a call that has not returned.
type abandonedError struct {
	at    replicas.Choice
	route *Route
}

func (*abandonedError) Error() string { return "a follower did not respond in time" }
func (*abandonedError) Unwrap() error { return errFollower }

// Replicas returns the node's choice of replicas, which reads and feeds share.
func (c *Client) Replicas() *replicas.Chooser { return c.leaders.replicas }

func (c *Client) newChooser() *replicas.Chooser {
	return replicas.New(replicas.Config{
		Self: c.self, Meter: c.Pace(), Usable: c.leaders.usable, Probe: c.probeReplica, Tasks: c.probes,
		CallLimit: c.cfg.ElectionTimeout,
		OnSuspend: func(d *ids.Descriptor, at replicas.Choice) {
			c.metrics.suspensions.Inc()
			c.cfg.Logger.Info("a follower is slow or failing; reading from its leader until it recovers",
				zap.Stringer("follower", at.Node), zap.Stringer("leader", at.Leader), zap.Uint64("range", uint64(d.ID)))
		},
	})
}

// probeReplica implements replicas.Config.Probe. An empty span meets no lock, and needs no permission.
func (c *Client) probeReplica(ctx context.Context, d *ids.Descriptor, at replicas.Choice) replicas.Result {
	ctx, cancel := context.WithTimeout(liveness.Interruptible(ctx), c.CallTimeout())
	defer cancel()
	d = c.RouteOf(d).desc // feeds and suspensions outlast generations
	call, err := encodeCall(d, pontoonpb.RangeCall_RANGE, &pb.RangeRequest{Key: []byte{0}, CountOnly: true}, callPart{
		auth: math.MaxUint64, span: ids.Span{Start: d.Span.Start, End: d.Span.Start}, leader: leaderFor(at),
		timeoutMs: millisLeft(ctx),
	})
	if err == nil {
		_, err = c.roundTrip(ctx, at.Node, CallRange, call)
	}
	switch {
	case err == nil:
		c.RouteOf(d).confirmLeader(at.Leader)
		return replicas.Served
	case isResponse(err):
		if !at.Follower() {
			c.HandleError(err, c.RouteOf(d), at.Leader) // serializable reads would never correct the route
		}
		return replicas.Rejected
	}
	return replicas.NoResponse
}

// leaderFor returns the leader field of a call.
func leaderFor(at replicas.Choice) uint64 {
	if at.Follower() {
		return uint64(at.Leader)
	}
	return 0
}

// choose returns the other node that serves a range in this attempt.
func (rd *reader) choose(r *Route) replicas.Choice {
	leader := rd.client.leaders.of(r, rd.guess)
	if rd.t.attempts > 0 {
		return replicas.Leader(leader)
	}
	return rd.client.Replicas().Nearest(r.desc, leader)
}

// indexFor returns the index from which any replica can read a span at a revision, or 0 if the claim does not tell.
func indexFor(claim *rangegroup.Claim, span ids.Span, at ids.Revision) uint64 {
	if locked, _ := lockedBelow(claim, []ids.Span{span}, at); len(locked) > 0 || claim.Revision < at {
		return 0
	}
	return claim.Index
}

// askReplica sends a read to another node, and waits for the response.
func (c *Client) askReplica(
	ctx context.Context, r *Route, at replicas.Choice, req *pb.RangeRequest, part callPart, resp proto.Message,
) error {
	if at.Node == c.self {
		return errNoLeader // the local replica is gone or never existed, so the other replicas are asked in turn
	}
	part.auth, part.trace, part.timeoutMs = permittedBy(ctx), c.requests.traceOf(ctx), millisLeft(ctx)
	part.leader = leaderFor(at)
	call, err := encodeCall(r.desc, pontoonpb.RangeCall_RANGE, req, part)
	if err != nil {
		return err
	}
	ch := make(chan answer, 1)
	c.leaders.send(liveness.Interruptible(ctx), r, at, CallRange, call, func(b []byte, err error) { ch <- answer{bytes: b, err: err} })
	select {
	case <-ctx.Done():
		return ctx.Err()
	case a := <-ch:
		switch {
		case a.err == nil:
			c.metrics.served(at)
			return decodeRead(a.bytes, req, resp)
		case at.Follower() && ctx.Err() == nil:
			return c.leaders.handleFollowerError(a.err, r, at)
		}
		return a.err
	}
}

// send is Sender.Go for a read. A call to a follower ends early if the follower is suspended.
func (lt *leaderTracker) send(
	ctx context.Context, r *Route, at replicas.Choice, kind CallKind, payload []byte, done func([]byte, error),
) {
	switch {
	case !at.Follower():
		lt.sender.Go(ctx, at.Node, kind, payload, done)
	case lt.replicas.Suspended(at):
		done(nil, errFollower)
	default:
		call := lt.replicas.Supervise(r.desc, at, func() { done(nil, &abandonedError{at, r}) })
		lt.sender.Go(ctx, at.Node, kind, payload, func(reply []byte, err error) {
			if call.End() {
				done(reply, err)
			}
		})
	}
}

// handleFollowerError updates the cache from the error of a call to a follower, and returns the reader's error. Unlike a
// leader, a follower that lacks the range does not disprove the route: it may be waiting for its snapshot.
func (lt *leaderTracker) handleFollowerError(err error, r *Route, at replicas.Choice) error {
	var (
		notLeader  *ids.NotLeaderError
		wrongRange *ids.WrongRangeError
	)
	switch {
	case errors.Is(err, errFollower):
		return err
	case errors.As(err, new(*ids.AuthOldError)), status.Code(err) == codes.OutOfRange:
		return err // it follows from the leader's claim
	case errors.As(err, &wrongRange) && lt.cache.learn(wrongRange.Descriptors):
	case errors.As(err, &notLeader) && notLeader.Leader != at.Leader:
		lt.handleError(err, r, at.Leader)
	default:
		lt.replicas.Suspect(r.desc, at)
	}
	return errFollower
}
