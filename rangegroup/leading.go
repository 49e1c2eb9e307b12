package rangegroup

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"go.etcd.io/raft/v3/raftpb"
)

// A leadership transfer stops the pipeline for at most transferMax. It waits up to transferWait for the batches in
// flight. If the transfer fails, for example because the other replica still waits for a snapshot, the next one may
// start after transferPause.
const (
	transferMax       = time.Second
	transferWait      = 200 * time.Millisecond
	transferPause     = 5 * time.Second
	transferPokeEvery = 50 * time.Millisecond
)

// lead is what a replica knows only while it leads, in one term. All of it belongs to the worker.
type lead struct {
	term     uint64
	fenced   bool               // it serves nothing any more, mostly because a newer leader has registered
	pipeline *pipeline.Pipeline // nil if fenced
	// transfer is the replica that gets the leadership once no batch is in flight; 0: none.
	transfer         ids.ReplicaID
	transferBy       time.Time // the transfer's deadline
	transferPoke     time.Time // when to set the next timer for it
	noTransferBefore time.Time // set after a transfer that failed
	change           *change   // the split, merge or replica change in progress, or nil
	listing          listing
	offering         bool // it is quarantined, and looks for a successor
}

// inDoubtMax limits how long a client waits for the outcome of a batch that was appended before its leader stepped
// down. A replica that is partitioned, or whose disk hangs, may never apply the entry.
const inDoubtMax = 1500 * time.Millisecond

// giveUpInDoubt fails batches with an ambiguous error if they have been in doubt since before a time. A zero time means
// all batches.
func (r *Replica) giveUpInDoubt(before time.Time, reason string) {
	r.inDoubt = slices.DeleteFunc(r.inDoubt, func(b *pipeline.InDoubt) bool {
		if !before.IsZero() && b.Since.After(before) {
			return false
		}
		b.Fail(&ids.AmbiguousError{Range: r.id, Reason: reason})
		return true
	})
}

// startLeading begins a term.
func (r *Replica) startLeading(s multiraft.Status) {
	r.lead = &lead{term: s.Term, pipeline: pipeline.New(r.host.pipelines, owner{r}, r.id, s.Term, s.Last)}
	r.load.leasedBytes.Store(-1)
	r.host.metrics.terms.Inc()
}

// stopLeading ends a term. Appended batches are in doubt: they get their responses later, when the log shows whether
// they committed. An appended change of the range fails as ambiguous. All other requests fail with why.
func (r *Replica) stopLeading(why error) {
	l := r.lead
	r.lead = nil
	l.unlist(r)
	r.load.leases.Store(0)
	r.load.leasesByUser.Store(nil)
	if c := l.change; c != nil && c.index != 0 {
		r.finish(c.p, nil, &ids.AmbiguousError{Range: r.id, Reason: "the leader changed before the range change was applied"})
	} else if c != nil {
		r.finish(c.p, nil, why)
	}
	if l.pipeline == nil {
		return
	}
	if b := l.pipeline.Stop(why); len(b) > 0 {
		r.inDoubt = append(r.inDoubt, b...)
		r.host.replicas.After(inDoubtMax, r.schedule)
	}
	if l.transfer != 0 {
		next := leasestate.Successor{Range: r.id, Generation: r.desc.Generation, AfterTerm: l.term}
		l.pipeline.LeaseRecords().Timers().HandOver(r.desc.Span, next)
	}
	if r.frozen() {
		r.frozenTimers = frozenTimers{r.desc.Generation, l.pipeline.LeaseRecords().Timers()}
	}
}

// notePredecessors tells a new leader's pipeline the term of the last entry of earlier leaders. applied is the
// term of the entry before the ones that are about to be applied.
func (l *lead) notePredecessors(applied uint64, entries []*raftpb.Entry) {
	if applied == l.term {
		return
	}
	for _, e := range entries {
		if e.GetTerm() != l.term {
			applied = e.GetTerm()
		}
	}
	l.pipeline.LeaseRecords().SetAfterTerm(applied)
}

// frozenTimers are the lease timers of a leader that stopped while its range was frozen. They are only valid for
// that freeze: after a thaw, other leaders may renew the leases.
type frozenTimers struct {
	generation ids.Generation
	timers     *leasestate.Timers
}

// handOverLeases passes on the timers of the leases that a split or a merge gave to another range. term is that
// of the entry, and l this replica's leadership, which has stopped by now. It is nil on a follower.
func (o *outcomeOfChange) handOverLeases(l *lead, term uint64) {
	d := o.ranges[len(o.ranges)-1]
	switch right := o.absorbed; {
	case right != nil && right.frozenTimers.generation == right.desc.Generation:
		right.frozenTimers.timers.HandOver(right.desc.Span, leasestate.Successor{Range: d.ID, Term: term, Generation: d.Generation})
	case right == nil && l != nil && l.term == term && l.pipeline != nil:
		first := leasestate.Successor{Range: d.ID, Generation: d.Generation, AfterTerm: InitialTerm}
		l.pipeline.LeaseRecords().Timers().HandOver(d.Span, first)
	}
}

// fence stops a leader from serving for the rest of its term. Waiting requests fail with why.
func (r *Replica) fence(why error) {
	term := r.lead.term
	r.stopLeading(why)
	r.lead = &lead{term: term, fenced: true}
}

// advance runs the leader's pipeline as far as it can without waiting, and publishes its progress.
func (r *Replica) advance(g group) {
	if l := r.serving(); l != nil && l.pipeline.Ready() {
		l.hold(r)
		l.pipeline.HighWater.Raise(max(r.applied.MaxRevision, r.claims.adopted()))
		l.pipeline.Advance()
		if l.pipeline.HighWater.Ahead() {
			r.host.ahead.report(r)
		}
		r.load.leases.Store(int64(l.pipeline.LeaseRecords().Len()))
		r.load.leasesByUser.Store(l.pipeline.LeaseRecords().Counts())
		r.load.leasedBytes.Store(l.pipeline.LeasedBytes())
		r.maybeTransfer(g, l)
		r.maybeChange(g, l)
	}
	r.lead.publish(r, g)
}

// maybeTransfer transfers the leadership once no batch is in flight, so that no request fails. If that takes longer
// than transferWait, for example because the sequencer does not respond, it transfers anyway. Then the log decides the
// outcome of the appended requests, and the others must be retried at the next leader.
func (r *Replica) maybeTransfer(g group, l *lead) {
	if l.transfer == 0 {
		return
	}
	now := r.host.now()
	if now.After(l.transferBy) {
		// The other replica did not take over. The requests that wait are served here, and the next attempt
		// leaves time for that.
		l.transfer, l.noTransferBefore = 0, now.Add(transferPause)
		g.Schedule()
		return
	}
	busy := l.pipeline.Busy() || l.pipeline.LeaseRecords().AwaitsTimers()
	if !busy || now.After(l.transferBy.Add(transferWait-transferMax)) {
		g.TransferLeader(l.transfer)
	}
	if now.After(l.transferPoke) {
		l.transferPoke = now.Add(transferPokeEvery)
		r.host.replicas.After(transferPokeEvery+time.Millisecond, r.schedule) // poll until it succeeds or times out
	}
}
