package rangegroup

import (
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"google.golang.org/protobuf/proto"
)

// owner is a Replica as its pipeline sees it. It is a type of its own, so that only the pipeline can call
// these methods.
type owner struct{ r *Replica }

var _ pipeline.Owner = owner{}

func (o owner) Descriptor() *ids.Descriptor { return o.r.desc }
func (o owner) Applied() uint64             { return o.r.applied.Index }
func (o owner) AppliedAuthFence() uint64    { return o.r.applied.AuthFence }

// Gate implements pipeline.Owner.
func (o owner) Gate() pipeline.Gate {
	switch l := o.r.lead; {
	case l == nil || o.r.handing(l):
		return pipeline.GateClosed
	case l.transfer != 0:
		return pipeline.GatePaused
	case l.change != nil && l.change.moves:
		return pipeline.GateDraining
	}
	return pipeline.GateOpen
}

func (o owner) Propose(data []byte) (uint64, error) { return (*o.r.group.Load()).Propose(data) }
func (o owner) TellCommit(index uint64)             { (*o.r.group.Load()).TellCommit(index) }
func (o owner) Watched() bool                       { return o.r.watched() }
func (o owner) Subscribed() bool                    { return o.r.watched() || o.r.feeds.hasSubscribers() }
func (o owner) NoteClaim(c Claim)                   { o.r.claims.noteWithLocks(c, o.r.applied.Index) }
func (o owner) NotLeader() error                    { return o.r.notLeader() }
func (o owner) WrongRange() error                   { return o.r.wrongRange() }

func (o owner) Finish(p *pipeline.Proposal, resp proto.Message, err error) { o.r.finish(p, resp, err) }

// Served implements pipeline.Owner.
func (o owner) Served(p *pipeline.Proposal) {
	load := &o.r.load
	n, stands := load.writes.Add()
	countWrite(o.r, n, p)
	if stands > 0 {
		noteWrite(o.r.host.heat, o.r.id, p, stands)
	}
	load.writeBytes.AddBytes(p.Size)
}

// ReadIndex implements pipeline.Owner. It first asks the voters' nodes whether they have seen a later term, which wakes
// no sleeping replica. If that fails, Raft's own round of heartbeats proves the term or finds the newer leader.
func (o owner) ReadIndex(ctx string) error {
	g := *o.r.group.Load()
	done := func(proven bool) {
		o.Post(func() {
			if proven {
				o.r.readState(g, multiraft.ReadState{Context: ctx})
			} else {
				_ = g.ReadIndex(ctx) // it fails only if the term is over, which ends the pipeline
			}
		})
	}
	switch proven, known := g.Prove(o.r.lead.term, done); {
	case proven:
		done(true)
	case known:
		return g.ReadIndex(ctx)
	}
	return nil
}

// Superseded implements pipeline.Owner.
func (o owner) Superseded() { o.r.fence(o.r.notLeader()) }

// Post implements pipeline.Owner.
func (o owner) Post(f func()) {
	if turn, _ := o.r.inbox.push(event{run: func(*Replica) { f() }}); turn {
		o.r.schedule()
	}
}

// Deliver implements pipeline.Owner.
func (o owner) Deliver(a *pipeline.Exchanged) {
	turn, ok := o.r.inbox.push(event{answer: a})
	if turn {
		o.r.schedule()
	}
	if !ok { // the replica was closed meanwhile
		a.Fail(o.r.closing())
	}
}

// Turn implements pipeline.Owner.
func (o owner) Turn(after time.Duration) {
	if after <= 0 {
		o.r.schedule()
		return
	}
	o.r.host.replicas.After(after, o.r.schedule)
}
