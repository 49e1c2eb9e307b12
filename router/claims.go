package router

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// Claimed is a leader's claim for a range, or the error that it answered with.
type Claimed struct {
	// Range is the descriptor that the leader was asked with. Its span covers that of the caller's.
	Range *ids.Descriptor
	By    ids.NodeID // the node that was asked
	Claim rangegroup.Claim
	Err   error
	route *Route
}

// sharedClaimsFrom is the number of ranges from which local leaders make their claims as for a read. That waits for a
// proof, but idle leaders then need no turn of their workers.
const sharedClaimsFrom = 64

// Claims asks the leaders of ranges for claims that are made after this call. Each other node gets one call
// for all its ranges. done is called once for each range, from any goroutine, and must not block.
//
// The claims show what is final. They may be unproven, so they cannot serve a linearizable read.
func (c *Client) Claims(ranges []*ids.Descriptor, done func(*Claimed)) {
	type asked struct {
		items  []confirmItem
		claims []*Claimed
	}
	var nodes map[ids.NodeID]*asked
	for _, d := range ranges {
		r := c.RouteOf(d)
		leader := c.leaders.of(r, rand.IntN(len(d.Replicas)))
		if r.desc.Generation > d.Generation && r.desc.Span.Covers(d.Span) {
			d = r.desc // a feed survives changes that keep the range's keys, so use the newer generation
		}
		item, cl := confirmItem{d.ID, d.Generation}, &Claimed{Range: d, By: leader, route: r}
		if leader == c.self && len(ranges) < sharedClaimsFrom {
			c.ranges.ConfirmUnproven(item.id, item.gen, func(claim rangegroup.Claim, err error) { c.claimed(cl, claim, err, done) })
			continue
		}
		if nodes == nil {
			nodes = make(map[ids.NodeID]*asked)
		}
		a := nodes[leader]
		if a == nil {
			a = &asked{}
			nodes[leader] = a
		}
		a.items, a.claims = append(a.items, item), append(a.claims, cl)
	}
	for node, a := range nodes {
		ok := c.served.Run(func(ctx context.Context) {
			for i, t := range c.confirms.joinAll(a.items, node) {
				claim, err := t.wait(ctx)
				c.claimed(a.claims[i], claim, err, done)
			}
		})
		for i := 0; !ok && i < len(a.items); i++ {
			err := &ids.UnavailableError{Reason: "closing, or overloaded"}
			c.claimed(a.claims[i], rangegroup.Claim{}, err, done)
		}
	}
}

func (c *Client) claimed(cl *Claimed, claim rangegroup.Claim, err error, done func(*Claimed)) {
	r, by := cl.route, cl.By
	if err != nil {
		c.HandleError(err, r, by)
		if newer := c.cache.successors(cl.Range); len(newer) > 0 {
			// A leader would respond so, but the old range may have none, while its keys are served elsewhere.
			err = &ids.WrongRangeError{Range: cl.Range.ID, Descriptors: newer}
		} else if errors.Is(err, errExpired) || by != c.self && !isResponse(err) {
			err = unreachable(r.desc.ID, by, err)
		}
	} else {
		r.confirmLeader(by)
	}
	cl.Claim, cl.Err = claim, err
	done(cl)
}

// Settle asks the leader to resolve each transaction lock that a claim lists, or to move it above the claim's revision.
// Then a replica that has applied index has every event up to that revision. If ok is false, a lock may still hold the
// claim back.
func (c *Client) Settle(ctx context.Context, cl *Claimed) (index uint64, ok bool) {
	spans, _ := lockedBelow(&cl.Claim, []ids.Span{cl.Range.Span}, cl.Claim.Revision)
	if len(spans) == 0 {
		return 0, false
	}
	index, err := c.settle(ctx, cl.Range.ID, &cl.Claim, cl.By, spans, cl.Claim.Revision).wait(ctx)
	if err != nil {
		if !errors.Is(err, errExpired) { // a healthy leader waits as long as the anchor does
			c.HandleError(err, cl.route, cl.By)
		}
		return 0, false
	}
	return max(cl.Claim.Index, index), true
}

// awaitClaim waits for the claim of the first of some tickets, which belong to one request's routes. If it fails,
// the routes of all other failed tickets are corrected too, and ranges whose leader has moved are asked again.
// Otherwise a request over many ranges would need one attempt for each leader that has moved.
func (c *Client) awaitClaim(
	ctx context.Context, routes []*Route, tickets []ticket, attempt int,
) (rangegroup.Claim, error) {
	claim, err := tickets[0].wait(ctx)
	for hop := 0; err != nil && len(tickets) > 1 && hop < hopsMax && c.redirect(ctx, routes, tickets, attempt); hop++ {
		claim, err = tickets[0].wait(ctx)
	}
	return claim, err
}

// redirect handles the errors of tickets, but leaves that of the first to the caller unless it names the leader.
// If it does, redirect replaces the tickets of all ranges whose new leaders are known, and returns true.
func (c *Client) redirect(ctx context.Context, routes []*Route, tickets []ticket, attempt int) bool {
	var moved []int
	for i, t := range tickets {
		if t.batch == nil {
			continue
		}
		_, err := t.wait(ctx)
		if ctx.Err() != nil {
			return false
		}
		notLeader := err != nil && errors.As(err, new(*ids.NotLeaderError))
		if err == nil || i == 0 && !notLeader {
			continue
		}
		if _, known := c.leaders.handleReadError(err, routes[i], t.asked); known && notLeader {
			moved = append(moved, i)
		}
	}
	if len(moved) == 0 || moved[0] != 0 {
		return false
	}
	again := make([]*Route, len(moved))
	for k, i := range moved {
		again[k] = routes[i]
	}
	for k, t := range c.askLeaders(nil, again, attempt) {
		tickets[moved[k]] = t
	}
	return true
}

// FindLeader asks a probable leader for a claim if the range's leader is unknown. That is worth a call before
// a subscription: it lasts long, and from the leader events arrive with one message.
func (c *Client) FindLeader(ctx context.Context, r *Route) {
	if r.leader.Load() != 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	asked := c.leaders.of(r, rand.IntN(len(r.desc.Replicas)))
	if _, err := c.confirms.join(r.desc.ID, r.desc.Generation, asked).wait(ctx); err != nil {
		c.HandleError(err, r, asked)
	} else {
		r.confirmLeader(asked)
	}
}

// findTimeout is how long FindLeader waits.
const findTimeout = time.Second
