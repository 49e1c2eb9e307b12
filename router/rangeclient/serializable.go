package rangeclient

import (
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	// freshFor is the maximum age of a claim that a serializable read uses without asking the leader.
	freshFor = 100 * time.Millisecond
	// freshBudget is how long a serializable read waits for a newer claim before it uses the one it has.
	freshBudget = 50 * time.Millisecond
)

// serializable is one attempt. It reads the local replicas at the newest revision that all their claims
// cover, so it works even if no other node can be reached. If claims are old, or older than what this node
// has answered before, it tries to renew them within a short time.
func (rd *reader) serializable(attempt int) (*Route, ids.NodeID, error) {
	client := rd.client
	var err error
	if rd.routes, err = client.locate(&rd.ctx, rd.routes[:0], rd.span); err != nil {
		return nil, 0, err
	}
	rd.t.on(rd.routes[0])
	for _, r := range rd.routes {
		if r.local {
			continue
		}
		if len(rd.routes) == 1 {
			return rd.forward(attempt)
		}
		return rd.linearizable(attempt)
	}
	rd.claims = rd.claims[:0]
	stale := false
	for _, r := range rd.routes {
		c, ok := client.ranges.LocalClaim(r.desc.ID)
		rd.claims = append(rd.claims, c)
		stale = stale || !client.fresh(c, ok)
	}
	if stale {
		rd.freshen(attempt)
	}
	for i, r := range rd.routes {
		if rd.claims[i].Revision == 0 {
			// Without a claim, it is unknown which revisions of the replica are final. So there is nothing to
			// read. The greatest applied revision does not help: a transaction over several ranges may still
			// add smaller ones.
			return r, 0,
				&ids.UnavailableError{Range: r.desc.ID, Reason: "the replica does not know yet what is final"}
		}
	}
	failed, asked, err := rd.readAtClaims()
	var unavailable *ids.UnavailableError
	if err != nil && rd.req.Revision > 0 && errors.As(err, &unavailable) {
		return nil, 0, rpctypes.ErrGRPCCompacted // the local replica has already removed this history
	}
	return failed, asked, err
}

// freshen renews the claims of all parts within the budget. A claim that cannot be renewed in time stays as
// it is.
func (rd *reader) freshen(attempt int) {
	client := rd.client
	begun := time.Now()
	ctx := deadlineContext{Context: &rd.ctx, at: begun.Add(freshBudget)}
	defer ctx.release()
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
			client.handleReadError(err, r, rd.tickets[i].asked) // so that the next attempt asks a better node
		}
	}
	rd.t.claim.add(time.Since(begun), rd.routes[0], rd.tickets[0].asked)
	rd.settleOrStepBack(&ctx)
}

// settleOrStepBack settles locks below the claims' revision, if that is possible within the budget. Otherwise
// it lowers the claim's revision to below the lock. So a serializable read never waits for a transaction
// whose coordinator or anchor may be dead.
func (rd *reader) settleOrStepBack(ctx *deadlineContext) {
	client, at := rd.client, rd.claims[0].Revision
	for i := range rd.claims {
		at = min(at, rd.claims[i].Revision)
	}
	if named := ids.Revision(rd.req.Revision); named > 0 {
		at = min(at, named)
	}
	rd.beginSettles(at)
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
					client.handleReadError(err, r, asked)
				}
				_, after := lockedBelow(c, []ids.Span{rd.sub(i)}, at)
				c.Revision = max(after, 1)
				if local, ok := client.ranges.LocalClaim(r.desc.ID); ok && local.Revision > after {
					*c = local
				}
			}
		}
		c.Locked = nil // no remaining lock concerns this read
	}
	rd.settles = nil
}
