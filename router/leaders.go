package router

import (
	"errors"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/replicas"
)

// leaderTracker chooses the node that a request for a range is sent to, and corrects routes from the errors that
// come back.
type leaderTracker struct {
	self     ids.NodeID
	ranges   Ranges
	sender   Sender
	cache    *cache
	resolver *resolver
	replicas *replicas.Chooser
	avoided  atomic.Pointer[[]ids.NodeID] // see Client.Avoid
}

// of returns the probable leader of a range: the cached hint, else the leader that the local replica knows,
// else a guess that rotates with the attempt.
func (lt *leaderTracker) of(r *Route, attempt int) ids.NodeID {
	if l := r.leader.Load(); l != 0 {
		return ids.NodeID(l)
	}
	if r.local {
		if st, ok := lt.ranges.Status(r.desc.ID); ok && st.Leader != 0 {
			r.leader.CompareAndSwap(0, uint64(st.Leader))
			return st.Leader
		}
	}
	return lt.guess(r, attempt)
}

// guess returns a different replica of a range for each attempt, in turn. The first round skips nodes that are avoided
// or unreachable.
func (lt *leaderTracker) guess(r *Route, attempt int) ids.NodeID {
	all := r.desc.Replicas
	if attempt < len(all) {
		for i := range all {
			if n := all[(attempt+i)%len(all)].Node; lt.usable(n) {
				return n
			}
		}
	}
	return all[attempt%len(all)].Node
}

// usable reports whether a node is reachable and not avoided.
func (lt *leaderTracker) usable(n ids.NodeID) bool {
	avoided := lt.avoided.Load()
	return (avoided == nil || !slices.Contains(*avoided, n)) && (n == lt.self || lt.sender.Alive(n))
}

// handleError updates the cache from the error that a node returned for a range. If retry is set, the request had no
// effect and may be retried. If now is set, no backoff is needed, because the right node is known.
func (lt *leaderTracker) handleError(err error, r *Route, asked ids.NodeID) (retry, now bool) {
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
	case errors.Is(err, errFollower):
		return true, true
	case errors.As(err, &notLeader):
		hint := notLeader.Leader
		if hint == asked {
			hint = 0
		}
		next := hint
		if hint == 0 && lt.sleepsUnder(r, asked) {
			next = lt.self
		}
		if l := r.leader.Load(); l == 0 || l == uint64(asked) {
			r.leader.CompareAndSwap(l, uint64(next))
		}
		if hint == 0 {
			lt.resolver.noteLeaderless(r)
		}
		return true, hint != 0
	case errors.As(err, &wrongRange):
		changed := lt.cache.learn(wrongRange.Descriptors)
		if len(wrongRange.Descriptors) == 0 {
			r.leader.CompareAndSwap(uint64(asked), 0)
			lt.cache.forget(r)
		}
		return true, changed
	case errors.As(err, &notAppended), errors.As(err, &unavailable):
		return true, false
	case errors.As(err, &authOld):
		return true, true // checkAgain has authorized the request again
	case errors.Is(err, ErrNoRoute):
		return true, false
	case errors.Is(err, errNoLeader), // the route may still name this node, which has lost its replica
		asked != lt.self && asked != 0 && lt.sender.NotSent(err):
		r.leader.CompareAndSwap(uint64(asked), 0)
		lt.resolver.noteLeaderless(r)
		return true, false
	}
	return false, false
}

// sleepsUnder reports whether the local replica sleeps, and takes another node for its leader. If that node's replica has
// stopped, the local one would name it forever, unless it gets a request, which wakes it.
func (lt *leaderTracker) sleepsUnder(r *Route, leader ids.NodeID) bool {
	if !r.local || leader == lt.self {
		return false
	}
	st, ok := lt.ranges.Status(r.desc.ID)
	return ok && st.Raft.Asleep && st.Leader == leader
}

// handleReadError is handleError for reads and idempotent requests, so it also allows a retry after a lost connection
// or response.
func (lt *leaderTracker) handleReadError(err error, r *Route, asked ids.NodeID) (retry, now bool) {
	if retry, now = lt.handleError(err, r, asked); retry {
		return retry, now
	}
	if IsStatus(err) || IsContext(err) {
		return false, false
	}
	var ambiguous *ids.AmbiguousError
	if asked != lt.self || errors.Is(err, errExpired) || errors.As(err, &ambiguous) {
		r.leader.CompareAndSwap(uint64(asked), 0)
		return true, false
	}
	return false, false
}

// avoid implements Client.Avoid.
func (lt *leaderTracker) avoid(nodes []ids.NodeID) {
	lt.avoided.Store(&nodes)
	for _, n := range nodes {
		lt.cache.table.Load().Scan(func(e tableEntry) bool {
			e.route.leader.CompareAndSwap(uint64(n), 0)
			return true
		})
	}
}
