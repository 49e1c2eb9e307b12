package rangeclient

import (
	"context"
	"errors"
	"slices"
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
	r := c.cache.lookup(key)
	if r == nil {
		return span, 0
	}
	if l := r.leader.Load(); l != 0 {
		return r.desc.Span, ids.NodeID(l)
	}
	if r.local {
		if st, ok := c.ranges.Status(r.desc.ID); ok {
			return r.desc.Span, st.Leader
		}
	}
	return r.desc.Span, 0
}

// Avoid sets the nodes that lead no range because they are slow or draining, and clears the leader hints that name
// them. Otherwise the first request to each of their former ranges would wait for their redirect.
func (c *Client) Avoid(nodes []ids.NodeID) {
	c.avoided.Store(&nodes)
	for _, n := range nodes {
		c.cache.table.Load().Scan(func(e tableEntry) bool {
			e.route.leader.CompareAndSwap(uint64(n), 0)
			return true
		})
	}
}

// guessLeader returns a different replica of a range for each attempt, in turn. The first round skips avoided nodes.
func (c *Client) guessLeader(r *Route, attempt int) ids.NodeID {
	replicas := r.desc.Replicas
	if avoided := c.avoided.Load(); avoided != nil && attempt < len(replicas) {
		for i := range replicas {
			if n := replicas[(attempt+i)%len(replicas)].Node; !slices.Contains(*avoided, n) {
				return n
			}
		}
	}
	return replicas[attempt%len(replicas)].Node
}

// leaderOf returns the probable leader of a range: the cached hint, else the leader that the local replica knows,
// else a guess that rotates with the attempt.
func (c *Client) leaderOf(r *Route, attempt int) ids.NodeID {
	if l := r.leader.Load(); l != 0 {
		return ids.NodeID(l)
	}
	if r.local {
		if st, ok := c.ranges.Status(r.desc.ID); ok && st.Leader != 0 {
			r.leader.CompareAndSwap(0, uint64(st.Leader))
			return st.Leader
		}
	}
	return c.guessLeader(r, attempt)
}

// handleError updates the cache from the error that a node returned for a range. If retry is set, the request had no
// effect and may be retried. If now is set, no backoff is needed, because the right node is known.
func (c *Client) handleError(err error, r *Route, asked ids.NodeID) (retry, now bool) {
	var (
		notLeader   *ids.NotLeaderError
		wrongRange  *ids.WrongRangeError
		notAppended *ids.NotAppendedError
		unavailable *ids.UnavailableError
		authOld     *ids.AuthOldError
	)
	switch {
	case r == nil: // the request has not been sent: the range is unknown, or the directory could not be read
		return ids.Retryable(err) || !IsContext(err), false
	case errors.As(err, &notLeader):
		hint := notLeader.Leader
		if hint == asked {
			hint = 0
		}
		if l := r.leader.Load(); l == 0 || l == uint64(asked) {
			r.leader.CompareAndSwap(l, uint64(hint))
		}
		return true, hint != 0
	case errors.As(err, &wrongRange):
		changed := c.cache.learn(wrongRange.Descriptors)
		if len(wrongRange.Descriptors) == 0 {
			r.leader.CompareAndSwap(uint64(asked), 0)
			c.cache.forget(r)
		}
		return true, changed
	case errors.As(err, &notAppended), errors.As(err, &unavailable):
		return true, false
	case errors.As(err, &authOld):
		return true, true // checkAgain has authorized the request again
	case errors.Is(err, ErrNoRoute):
		return true, false
	case errors.Is(err, errNoLeader):
		// The route may still name this node, which has lost its replica.
		r.leader.CompareAndSwap(uint64(asked), 0)
		return true, false
	case asked != c.self && asked != 0 && c.sender.NotSent(err):
		r.leader.CompareAndSwap(uint64(asked), 0)
		c.resolver.noteUnreachable(r, asked)
		return true, false
	}
	return false, false
}

// handleReadError is handleError for reads and idempotent requests, so it also allows a retry after a lost connection
// or response.
func (c *Client) handleReadError(err error, r *Route, asked ids.NodeID) (retry, now bool) {
	if retry, now = c.handleError(err, r, asked); retry {
		return retry, now
	}
	if IsStatus(err) || IsContext(err) {
		return false, false
	}
	var ambiguous *ids.AmbiguousError
	if asked != c.self || errors.Is(err, errExpired) || errors.As(err, &ambiguous) {
		r.leader.CompareAndSwap(uint64(asked), 0)
		return true, false
	}
	return false, false
}

// HandleError updates the cache from the error of a node that was asked for a range. err may be nil.
func (c *Client) HandleError(err error, r *Route, asked ids.NodeID) {
	if err != nil {
		c.handleReadError(err, r, asked)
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
