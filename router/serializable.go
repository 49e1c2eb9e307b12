package router

import (
	"errors"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	// freshFor is the maximum age of a claim that a serializable read uses without asking the leader.
	freshFor = 100 * time.Millisecond
	// freshBudget is how long a serializable read waits for a newer claim before it uses the one it has.
	freshBudget = 50 * time.Millisecond
	// localTriesMax is how often a serializable read tries the local replicas before it relies on the leaders.
	localTriesMax = 2
	// sequencerLostAfter is the number of election timeouts after which an unreachable sequencer is not just failing
	// over.
	sequencerLostAfter = 4
)

// serializable makes one attempt. It reads the local replicas at the newest revision that all their claims cover, so
// it works even if no other node is reachable. It briefly tries to renew old claims. If the claims miss a revision
// that this node has shown to clients, the read becomes linearizable.
func (rd *reader) serializable(attempt int) (*Route, ids.NodeID, error) {
	client := rd.client
	if named := ids.Revision(rd.req.Revision); named > 0 && named < client.Compacted() {
		return nil, 0, rpctypes.ErrGRPCCompacted
	}
	var err error
	if rd.routes, err = client.resolver.locate(&rd.ctx, rd.routes[:0], rd.span); err != nil {
		return nil, 0, err
	}
	rd.t.on(rd.routes[0])
	rd.claims = rd.claims[:0]
	least, stale := ids.Revision(math.MaxInt64), false
	for _, r := range rd.routes {
		if !r.local {
			return rd.linearizable(attempt) // a read of one range is forwarded, and stays serializable
		}
		c, ok := client.cachedClaim(r.desc.ID, rd.span)
		rd.claims = append(rd.claims, c)
		least, stale = min(least, c.Revision), stale || !client.seen.fresh(c, ok)
	}
	if rd.localTries >= localTriesMax || !rd.recentEnough(least) {
		return rd.linearizable(attempt)
	}
	rd.localTries++
	rd.lagging = nil // the replicas have applied their own claims
	if stale {
		rd.freshen(attempt)
	}
	failed, asked, err := rd.readAtClaims()
	var unavailable *ids.UnavailableError
	if err != nil && rd.req.Revision > 0 && errors.As(err, &unavailable) {
		if st, _ := client.ranges.Status(unavailable.Range); ids.Revision(rd.req.Revision) < st.GCFloor {
			return nil, 0, rpctypes.ErrGRPCCompacted // the local replica has already removed this history
		}
	}
	return failed, asked, err
}

// cachedClaim returns the local replica's best claim for a serializable read of a span. A busy range nearly always has
// a lock whose Resolve is delayed, which must not send the readers of other keys to the leader. A claim beside locks is
// only used while it is fresh: without quorum, a later read of a wider span could not match its revision.
func (c *Client) cachedClaim(id ids.RangeID, span ids.Span) (rangegroup.Claim, bool) {
	if claim, ok := c.ranges.LocalClaimBesideLocks(id, span); c.seen.fresh(claim, ok) {
		return claim, true
	}
	return c.ranges.LocalClaim(id)
}

// recentEnough reports whether a serializable read may be served from the state at a revision. As in etcd, that
// state has to include every revision that this node reported before the read.
//
// Without quorum, a range cannot prove that it had no writes up to a revision that came from another range. To keep
// reads available then, the state only has to include what this node reported about these keys.
func (rd *reader) recentEnough(rev ids.Revision) bool {
	switch named := ids.Revision(rd.req.Revision); {
	case rev == 0:
		// Without a claim, it is unknown which revisions of the replica are final. The greatest applied revision
		// does not help: a transaction over several ranges may still add smaller ones.
		return false
	case rev >= rd.reported:
		return true
	case named > 0 && named <= rd.reported:
		return rev >= named
	}
	return rd.client.cutOff(rd.span) && rev >= rd.client.exposed.in(rd.span)
}

// headerRevision returns the header revision of a read whose claims reach current. A read at a past revision needs no
// recent claim, but its header revision must not go backward.
func (rd *reader) headerRevision(current ids.Revision) ids.Revision {
	if rd.req.Revision > 0 {
		return max(current, rd.reported)
	}
	return current
}

// cutOff reports whether waiting for an election is unlikely to yield new claims for a span.
func (c *Client) cutOff(span ids.Span) bool {
	if by := c.seen.connectedBy.Load(); by != nil && time.Now().Before(*by) {
		return false
	}
	routes, _ := c.cache.locate(nil, span)
	if slices.ContainsFunc(routes, func(r *Route) bool { return c.MayLackQuorum(r.desc) }) {
		return true
	}
	return c.sequencer.Silent() > sequencerLostAfter*c.cfg.ElectionTimeout
}

// MayLackQuorum reports whether this node cannot reach a quorum of a range's voters. It is only a hint: the
// descriptor may be stale, and other nodes may reach the voters.
func (c *Client) MayLackQuorum(d *ids.Descriptor) bool { return c.breakers.LacksQuorum(d) }

// NoteEvent records that watchers of this node are about to get an event. Later reads include it.
func (c *Client) NoteEvent(key []byte, rev ids.Revision) { c.exposed.noteKey(key, rev) }

// NoteSeen makes later serializable reads of a span include a revision, even without quorum.
func (c *Client) NoteSeen(span ids.Span, rev ids.Revision) {
	c.NoteAnswered(int64(rev))
	c.exposed.note(rev, span)
}

// freshen renews the claims of all parts within freshBudget. A claim that cannot be renewed in time is kept.
func (rd *reader) freshen(attempt int) {
	client := rd.client
	begun := time.Now()
	ctx := deadlineContext{Context: &rd.ctx, at: begun.Add(freshBudget)}
	defer ctx.release()
	cached := slices.Clone(rd.claims)
	rd.tickets = client.askLeaders(rd.tickets[:0], rd.routes, attempt)
	for i, r := range rd.routes {
		c, err := rd.tickets[i].wait(&ctx)
		if err == nil {
			err = client.ranges.WaitApplied(&ctx, r.desc.ID, c.Index)
		}
		switch {
		case err == nil:
			rd.claims[i] = c
		case !IsContext(err):
			client.leaders.handleReadError(err, r, rd.tickets[i].asked) // so that the next attempt asks a better node
		}
	}
	rd.t.claim.add(time.Since(begun), rd.routes[0], rd.tickets[0].asked)
	rd.settleOrStepBack(&ctx, cached)
}

// settleOrStepBack settles locks below the claims' revision, if that is possible within the budget. Otherwise
// it lowers the claim's revision to below the lock. So a serializable read never waits for a transaction
// whose coordinator or anchor may be dead. It never steps back behind the cached claims, by which the read was found
// recent enough.
func (rd *reader) settleOrStepBack(ctx *deadlineContext, cached []rangegroup.Claim) {
	client, at := rd.client, rd.claims[0].Revision
	for i := range rd.claims {
		at = min(at, rd.claims[i].Revision)
	}
	if named := ids.Revision(rd.req.Revision); named > 0 {
		at = min(at, named)
	}
	rd.beginSettles(at, rd.span)
	for i, r := range rd.routes {
		c := &rd.claims[i]
		if rd.settles != nil && rd.settles[i] != nil {
			index, asked, err := rd.settled(ctx, i)
			if err == nil {
				asked, err = client.self, client.ranges.WaitApplied(ctx, r.desc.ID, index)
			}
			if err == nil {
				c.Index = index
			} else {
				if !IsContext(err) {
					client.leaders.handleReadError(err, r, asked)
				}
				_, after := lockedBelow(c, []ids.Span{rd.span}, at)
				c.Revision = max(after, 1)
				if local, ok := client.ranges.LocalClaim(r.desc.ID); ok && local.Revision > after {
					*c = local
				}
				if cached[i].Revision > c.Revision {
					*c = cached[i]
				}
			}
		}
		c.Locked = nil // no remaining lock concerns this read
	}
	rd.settles = nil
}
