package router

import (
	"context"
	"errors"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrNoRoute is the error if no range is known for a key, even after asking the directory.
var ErrNoRoute = errors.New("no range is known for the key")

// errNoLeader is the error if the leader of a range is unknown.
var errNoLeader = errors.New("no leader is known for the range")

// errExpired is the error if a request, or one of its waits, has timed out.
var errExpired error = expired{}

// expired is the type of errExpired. Sent to another node, it becomes context.DeadlineExceeded, so a client there
// gets etcd's timeout error.
type expired struct{}

func (expired) Error() string    { return context.DeadlineExceeded.Error() }
func (expired) Code() codes.Code { return codes.DeadlineExceeded }

// Leader returns the range that holds an addressed key and the node that probably leads it, or 0 if this node
// does not know that. It asks no other node.
func (c *Client) Leader(key []byte) (span ids.Span, leader ids.NodeID) {
	d, leader := c.Cached(key)
	if d == nil {
		return span, 0
	}
	return d.Span, leader
}

// Cached is like Leader, but returns the range's descriptor, or nil.
func (c *Client) Cached(key []byte) (d *ids.Descriptor, leader ids.NodeID) {
	r := c.cache.lookup(key)
	if r == nil {
		return nil, 0
	}
	if l := r.leader.Load(); l != 0 {
		return r.desc, ids.NodeID(l)
	}
	if r.local {
		if st, ok := c.ranges.Status(r.desc.ID); ok {
			return r.desc, st.Leader
		}
	}
	return r.desc, 0
}

// Avoid sets the nodes that lead no range because they are slow or draining, and clears the leader hints that name
// them. Otherwise the first request to each of their former ranges would wait for their redirect.
func (c *Client) Avoid(nodes []ids.NodeID) { c.leaders.avoid(nodes) }

// HandleError updates the cache from the error of a node that was asked for a range. err may be nil.
func (c *Client) HandleError(err error, r *Route, asked ids.NodeID) {
	if err != nil {
		c.leaders.handleReadError(err, r, asked)
	}
}

// RouteOf returns the cached route of a range. If the cache has another range there, it returns a new route
// outside the cache.
func (c *Client) RouteOf(d *ids.Descriptor) *Route {
	if r := c.cache.lookup(d.Span.Start); r != nil && r.desc.ID == d.ID {
		return r
	}
	r := &Route{desc: d}
	r.local = Readable(d, c.self)
	return r
}

// IsStatus reports whether an error is a gRPC status. Such an error is final.
func IsStatus(err error) bool {
	_, ok := status.FromError(err)
	return ok
}

// IsContext reports whether an error is a context's timeout or cancellation.
func IsContext(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// TimeoutError returns etcd's error for a request that has timed out. last is the error of its last attempt.
func TimeoutError(ctx context.Context, last error) error {
	var (
		notLeader *ids.NotLeaderError
		typed     *ids.UnavailableError
	)
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return rpctypes.ErrGRPCCanceled
	case last == nil || errors.As(last, &typed):
		return rpctypes.ErrGRPCTimeout
	case errors.As(last, &notLeader), errors.Is(last, errNoLeader):
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	case IsStatus(last) || IsContext(last) || ids.Retryable(last) || errors.Is(last, ErrNoRoute):
		return rpctypes.ErrGRPCTimeout
	}
	return rpctypes.ErrGRPCTimeoutDueToConnectionLost
}

// writeError returns the client's error for a mutation that is not retried. remote means that the last attempt went
// to another node, in which case a failed connection leaves the outcome unknown.
func writeError(ctx context.Context, err error, remote bool) error {
	var ambiguous *ids.AmbiguousError
	switch {
	case errors.As(err, &ambiguous):
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	case IsContext(err) || errors.Is(err, errExpired):
		return TimeoutError(ctx, nil)
	case IsStatus(err):
		return Safe(err)
	case remote:
		return rpctypes.ErrGRPCTimeoutDueToConnectionLost
	}
	return Safe(err)
}

// TxnError returns the client's error for a failed cross-range transaction.
func TxnError(ctx context.Context, err error) error {
	if ids.Retryable(err) {
		return TimeoutError(ctx, err)
	}
	return writeError(ctx, err, false)
}

// ReadError returns the client's error for a failed read or idempotent request, for which it does not matter whether
// an attempt had an effect.
func ReadError(ctx context.Context, err error) error {
	var ambiguous *ids.AmbiguousError
	switch {
	case IsContext(err) || errors.Is(err, errExpired):
		return TimeoutError(ctx, nil)
	case ids.Retryable(err) || errors.As(err, &ambiguous):
		return rpctypes.ErrGRPCTimeout
	}
	return Safe(err)
}

// repeating has the two messages on which etcd's client retries a mutation, even though it may have been applied.
var repeating = []string{"there is no address available", "there is no connection available"}

// Safe converts any error into a gRPC status. It replaces messages that would make clients retry a mutation.
func Safe(err error) error {
	s, ok := status.FromError(err)
	if !ok {
		s = status.New(codes.Unknown, err.Error())
	}
	for _, text := range repeating {
		if strings.Contains(s.Message(), text) {
			return rpctypes.ErrGRPCTimeoutDueToConnectionLost
		}
	}
	return s.Err()
}
