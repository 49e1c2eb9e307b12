package pipeline

import (
	"slices"

	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"google.golang.org/protobuf/proto"
)

// queue holds the proposals that wait to be evaluated. Requests that had to wait for locks or leases return to it
// through leasestate.Queue.
type queue struct {
	deps    *Deps
	owner   Owner
	fetcher *fetcher
	items   []*Proposal
}

var _ leasestate.Queue = (*queue)(nil)

// waitable returns the proposal in the form that can wait for locks and leases. Most puts never need it.
func (p *Proposal) waitable() *participant.Request {
	if p.request == nil {
		p.request = &participant.Request{Op: p.Op, Arrived: p.Arrived, Handle: p}
	}
	return p.request
}

// proposalOf is the inverse of waitable.
func proposalOf(r *leasestate.Request) *Proposal { return r.Handle.(*Proposal) }

func (q *queue) len() int { return len(q.items) }

func (q *queue) add(p *Proposal) { q.items = append(q.items, p) }

// remove takes out the proposals for which f returns true.
func (q *queue) remove(f func(*Proposal) bool) { q.items = slices.DeleteFunc(q.items, f) }

// dropFront removes the first k proposals without keeping them reachable.
func (q *queue) dropFront(k int) {
	m := copy(q.items, q.items[k:])
	clear(q.items[m:])
	q.items = q.items[:m]
}

// finish responds to a proposal, unless it has no client.
func (q *queue) finish(p *Proposal, resp proto.Message, err error) {
	q.fetcher.release(p)
	if !p.internal {
		q.owner.Finish(p, resp, err)
	}
}

// newInternal returns a proposal that no client waits for.
func (q *queue) newInternal(op proto.Message) *Proposal {
	p := q.deps.NewProposal(op, q.owner.Descriptor().Generation, false, nil)
	p.internal = true
	return p
}

func (q *queue) Push(r *leasestate.Request) {
	p := proposalOf(r)
	p.Arrived = r.Arrived // a span deletion restarts the deadline for each piece
	q.add(p)
}

func (q *queue) PushInternal(op proto.Message) *leasestate.Request {
	p := q.newInternal(op)
	q.add(p)
	return &p.waitable().Request
}

func (q *queue) Contains(r *leasestate.Request) bool { return slices.Contains(q.items, proposalOf(r)) }

func (q *queue) Finish(r *leasestate.Request, resp proto.Message, err error) {
	q.finish(proposalOf(r), resp, err)
}
