package router

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/protobuf/proto"
)

// This file handles reads that meet undecided transactions. A claim (R, i) lists the exclusive locks that it
// does not cover. The transaction of such a lock may still commit at a revision above the lock's
// CommitAfter, which may be at or below R.
//
//	claim (R, i, locked) ──(no lock below the read's revision)──────────────► wait for i, read
//	        └── Settle the locked spans, at the leader ──► index j: no lock ──► wait for i and j, read
//
// The leader answers when it knows the outcome, or when it knows that the transaction's revision will be
// above the read's. In both cases the read keeps its revision.

// lockedBelow returns the parts of spans that an undecided transaction may still change at or below a
// revision. It also returns the least CommitAfter of those locks.
func lockedBelow(
	c *rangegroup.Claim, spans []ids.Span, at ids.Revision,
) (locked []ids.Span, after ids.Revision) {
	for i := range c.Locked {
		l := &c.Locked[i]
		if l.CommitAfter >= at {
			continue
		}
		for _, s := range spans {
			if !l.Span.Overlaps(s) {
				continue
			}
			if len(locked) == 0 || l.CommitAfter < after {
				after = l.CommitAfter
			}
			locked = append(locked, l.Span.Intersect(s))
		}
	}
	return locked, after
}

// lockedError ends a Get that has met a lock. Its claim was made after the request began, so Read can continue with it.
type lockedError struct {
	route  *Route
	leader ids.NodeID // the node that made the claim
	claim  rangegroup.Claim
}

func (*lockedError) Error() string { return "a transaction has locked the key" }

// reuseClaim takes over the claim of a Get that has met a lock, and reports whether it did. The claim is useless if the
// key is in another range by now. It serves only one attempt, because a retry may have to ask another leader.
func (rd *reader) reuseClaim() bool {
	locked := rd.locked
	rd.locked = nil
	if locked == nil || locked.route != rd.routes[0] {
		return false
	}
	rd.tickets = append(rd.tickets[:0], ticket{asked: locked.leader})
	rd.claims = append(rd.claims[:0], locked.claim)
	return true
}

// settlement is a Settle that is under way, with the leader's answer when it comes.
type settlement struct {
	client *Client
	asked  ids.NodeID
	answer chan answer // has a buffer for one answer
}

// settle asks the leader that made a claim to settle spans at a revision. It does not wait. If another node
// leads, ctx ends the call.
func (c *Client) settle(
	ctx context.Context, id ids.RangeID, claim *rangegroup.Claim, leader ids.NodeID, spans []ids.Span,
	at ids.Revision,
) *settlement {
	c.metrics.settles.Inc()
	s := &settlement{client: c, asked: leader, answer: make(chan answer, 1)}
	req := &pontoonpb.SettleRequest{Spans: wire.SpansToProto(spans), At: int64(at)}
	if leader == c.self {
		c.ranges.Submit(rangegroup.Request{Range: id, Generation: claim.Generation, Op: req},
			func(m proto.Message, err error) { s.answer <- answer{message: m, err: err} })
		return s
	}
	call, err := encodeCall(&ids.Descriptor{ID: id, Generation: claim.Generation}, pontoonpb.RangeCall_SETTLE,
		req, callPart{})
	if err != nil {
		s.answer <- answer{err: err}
		return s
	}
	c.sender.Go(liveness.Interruptible(ctx), leader, CallRange, call,
		func(b []byte, err error) { s.answer <- answer{bytes: b, err: err} })
	return s
}

// wait returns the index that a replica must have applied. If the leader does not answer within the timeout
// of a claim, wait returns errExpired. The read then tries again with the leader of that time.
func (s *settlement) wait(ctx context.Context) (index uint64, err error) {
	timeout := time.NewTimer(s.client.confirms.timeout)
	defer timeout.Stop()
	select {
	case a := <-s.answer:
		if a.err != nil {
			return 0, a.err
		}
		reply, ok := a.message.(*pontoonpb.SettleReply)
		if !ok {
			reply = &pontoonpb.SettleReply{}
			if err := decodeReply(a.bytes, reply); err != nil {
				return 0, err
			}
		}
		return reply.Index, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-timeout.C:
		return 0, errExpired
	}
}

// beginSettles sends a Settle for each local part with locks in the way of the read, all at once. If another
// node reads a part, that node settles it.
func (rd *reader) beginSettles(at ids.Revision, read ...ids.Span) {
	rd.settles, rd.caughtUp = nil, false
	for i, r := range rd.routes {
		c := &rd.claims[i]
		if !rd.here(r) || len(c.Locked) == 0 {
			continue
		}
		spans, _ := lockedBelow(c, read, at)
		if len(spans) == 0 {
			continue
		}
		if rd.settles == nil {
			rd.settles = make([]*settlement, len(rd.routes))
		}
		rd.settles[i] = rd.client.settle(rd.ctx.real(), r.desc.ID, c, rd.tickets[i].asked, spans, at)
	}
}

// settled returns the index that the local replica of part i must have applied: the greater one of the claim
// and its Settle. asked is the node that an error comes from.
func (rd *reader) settled(ctx context.Context, i int) (index uint64, asked ids.NodeID, err error) {
	index = rd.claims[i].Index
	if rd.settles == nil || rd.settles[i] == nil {
		return index, rd.client.self, nil
	}
	begun := time.Now()
	at, err := rd.settles[i].wait(ctx)
	rd.t.settle.add(time.Since(begun), rd.routes[i], rd.settles[i].asked)
	return max(index, at), rd.settles[i].asked, err
}

// catchUp waits until the local replicas have applied everything at or below the revision of beginSettles.
func (rd *reader) catchUp() error {
	if rd.caughtUp {
		return nil
	}
	for i, r := range rd.routes {
		if !rd.here(r) {
			continue
		}
		index, asked, err := rd.settled(&rd.ctx, i)
		if err != nil {
			return rd.fail(r, asked, err)
		}
		begun := time.Now()
		err = rd.waitApplied(r.desc.ID, index)
		if rd.t.apply.add(time.Since(begun), r, rd.client.self); err != nil {
			return rd.fail(r, rd.client.self, err)
		}
	}
	rd.caughtUp = true
	return nil
}
