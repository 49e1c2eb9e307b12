package router

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/replicas"
	"google.golang.org/protobuf/proto"
)

// Go sends a call to another node, see Sender.
func (c *Client) Go(
	ctx context.Context, to ids.NodeID, kind CallKind, payload []byte, done func([]byte, error),
) {
	c.sender.Go(ctx, to, kind, payload, done)
}

// CallAny calls one other node with a replica of a range after the other, until one answers or says that the
// route is wrong. It returns the node that was called last. The call must be idempotent: a node that cannot
// be reached yields an ids.UnavailableError, and does not hide the error of a node that did respond.
// A replica in this node's zone is called first.
func (c *Client) CallAny(
	ctx context.Context, r *Route, kind CallKind, req, reply proto.Message,
) (node ids.NodeID, err error) {
	return c.TryReplicas(ctx, r, func(ctx context.Context, node ids.NodeID) error {
		return c.Call(ctx, node, kind, req, reply)
	})
}

// Call sends a call to another node and waits for its reply.
func (c *Client) Call(ctx context.Context, to ids.NodeID, kind CallKind, req, reply proto.Message) error {
	payload, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	b, err := c.roundTrip(ctx, to, kind, payload)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, reply)
}

// roundTrip is Call for encoded messages.
func (c *Client) roundTrip(ctx context.Context, to ids.NodeID, kind CallKind, payload []byte) ([]byte, error) {
	ch := make(chan answer, 1)
	c.sender.Go(ctx, to, kind, payload, func(b []byte, err error) { ch <- answer{bytes: b, err: err} })
	select {
	case a := <-ch:
		return a.bytes, a.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// TryReplicas is CallAny for a call that differs from node to node. try makes it.
func (c *Client) TryReplicas(
	ctx context.Context, r *Route, try func(context.Context, ids.NodeID) error,
) (node ids.NodeID, err error) {
	if at := c.Replicas().Nearest(r.desc, c.leaders.of(r, 0)); at.Follower() {
		served, abandoned := c.tryFollower(ctx, r, at, try)
		if served {
			return at.Node, nil
		}
		if ctx.Err() != nil {
			return at.Node, ctx.Err()
		}
		defer func(begun time.Time) {
			if abandoned && err == nil && node != at.Node {
				c.Replicas().NoteRetry(r.desc, at, time.Since(begun))
			}
		}(time.Now())
	}
	err = &ids.UnavailableError{Range: r.desc.ID, Reason: "no other node has a replica"}
	responded := false
	for _, node = range c.candidates(r) {
		one, cancel := context.WithTimeout(ctx, c.CallTimeout())
		failure := try(one, node)
		cancel()
		switch {
		case failure == nil:
			return node, nil
		case ctx.Err() != nil:
			err = ctx.Err()
		case isResponse(failure):
			err, responded = failure, true
		case !responded:
			err = unreachable(r.desc.ID, node, failure)
		}
		before := c.cache.lookup(r.desc.Span.Start)
		c.HandleError(failure, r, node)
		if ctx.Err() != nil || c.cache.lookup(r.desc.Span.Start) != before {
			break
		}
	}
	return node, err
}

// tryFollower reports whether a follower has served a call, or has taken too long.
func (c *Client) tryFollower(
	ctx context.Context, r *Route, at replicas.Choice, try func(context.Context, ids.NodeID) error,
) (served, abandoned bool) {
	ctx, cancel := context.WithTimeout(ctx, c.CallTimeout())
	defer cancel()
	call := c.Replicas().Supervise(r.desc, at, cancel)
	if served = try(ctx, at.Node) == nil; served {
		c.metrics.served(at)
	} else {
		c.Replicas().Suspect(r.desc, at)
	}
	return served, !call.End()
}

// isResponse reports whether the error of a call came from the other node, rather than from the transport or
// a timeout.
func isResponse(err error) bool { return ids.Retryable(err) || IsStatus(err) }

// unreachable returns the error of an idempotent call that got no response. It is retryable, because the
// range's other replicas may well have a quorum.
func unreachable(id ids.RangeID, node ids.NodeID, cause error) error {
	return &ids.UnavailableError{Range: id, Reason: fmt.Sprintf("no response from node %v: %v", node, cause)}
}

// CallTimeout is how long a node may take to answer before the next one is asked.
func (c *Client) CallTimeout() time.Duration { return c.confirms.timeout }

// candidates returns the other nodes with replicas of a range: first the leader's, then those that are alive
// and not suspended.
func (c *Client) candidates(r *Route) []ids.NodeID {
	var out, dead []ids.NodeID
	leader := c.leaders.of(r, rand.IntN(len(r.desc.Replicas)))
	for _, rep := range r.desc.Replicas {
		switch {
		case rep.Node == c.self:
		case c.Replicas().Suspended(replicas.Choice{Node: rep.Node, Leader: c.leaders.of(r, 0)}):
			dead = append(dead, rep.Node)
		case rep.Node == leader:
			out = slices.Insert(out, 0, leader)
		case c.sender.Alive(rep.Node):
			out = append(out, rep.Node)
		default:
			dead = append(dead, rep.Node)
		}
	}
	return append(out, dead...)
}
