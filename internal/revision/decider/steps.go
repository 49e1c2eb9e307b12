package decider

import (
	"cmp"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// Request is a step of an attempt.
type Request struct {
	*pontoonpb.DecideCall
	// Done is called exactly once, and must not block. An *ids.AuthOldError means that the attempt has aborted.
	Done func(*pontoonpb.DecideReply, error)

	confirmed bool // a quorum has confirmed the leadership since the request arrived
}

func (r *Request) attempt() ids.Attempt {
	return wire.AttemptFromProto(cmp.Or(
		r.Open.GetAttempt(), r.Commit.GetAttempt(), r.Finish.GetAttempt(), r.Query.GetAttempt(), r.Forget.GetAttempt(),
	))
}

// Serve executes a step.
func (l *Leader) Serve(r Request) {
	switch a := l.attempts[r.attempt()]; {
	case a != nil && a.state == proposed:
		a.waiting = append(a.waiting, r)
	case r.Forget != nil:
		l.forget(a)
		l.reply(r, pontoonpb.Outcome_OUTCOME_UNKNOWN, 0)
	case a != nil && a.state == committed:
		reply := &pontoonpb.DecideReply{Outcome: pontoonpb.Outcome_OUTCOME_COMMITTED, Revision: int64(a.revision)}
		reply.AuthFence = l.group.AuthFence()
		if r.Query != nil {
			reply.Effects = EffectsFor(a.commit.Effects, wire.SpanFromProto(r.Query.Span))
		}
		if r.Done(reply, nil); r.Query.GetResolved() {
			l.dropEffects(a)
		}
	case a == nil && r.Open != nil:
		l.open(r)
	case (a == nil || r.Finish != nil) && !r.confirmed:
		// A newer leader may know the attempt, or may have given out greater revisions.
		r.confirmed = true
		l.group.Confirm(func(err error) { l.resume([]Request{r}, err) })
	case a == nil && r.Query != nil:
		l.reply(r, pontoonpb.Outcome_OUTCOME_ABORTED, 0)
	case a == nil:
		l.reply(r, pontoonpb.Outcome_OUTCOME_UNKNOWN, 0)
	case r.Commit != nil:
		l.commit(a, r)
	case r.Finish != nil:
		current, err := l.group.Allocate(exchange.Condition{Holders: exchange.HoldersFromProto(r.Finish.Holders)}, r.Auth)
		l.abort(a, r, current, err)
	case r.Query.GetAbort():
		l.abort(a, r, 0, nil)
	default:
		counter, _ := l.group.Counter()
		a.revision = max(a.revision, counter)
		l.reply(r, pontoonpb.Outcome_OUTCOME_UNDECIDED, a.revision)
	}
}

func (l *Leader) reply(r Request, o pontoonpb.Outcome, rev ids.Revision) {
	r.Done(&pontoonpb.DecideReply{Outcome: o, Revision: int64(rev), Generation: uint64(l.group.Generation())}, nil)
}

func (l *Leader) open(r Request) {
	switch _, serving := l.group.Counter(); {
	case !serving:
		r.Done(nil, &ids.NotLeaderError{Range: ids.PlacementRange})
	case !l.hasRoom(int(r.Open.Bytes)) || !l.group.MayStore(wire.SpansFromProto(r.Open.Writes)):
		l.reply(r, pontoonpb.Outcome_OUTCOME_ABORTED, 0)
	default:
		l.add(&attempt{id: r.attempt()}, open, int(r.Open.Bytes))
		l.reply(r, pontoonpb.Outcome_OUTCOME_UNDECIDED, 0)
	}
}

// abort closes an open attempt. That needs neither an entry nor a proof, because no other leader could commit it. held
// is a revision at which it still had all its locks, or 0.
func (l *Leader) abort(a *attempt, r Request, held ids.Revision, cause error) {
	if l.remove(a); errors.As(cause, new(*ids.AuthOldError)) {
		r.Done(nil, cause)
		return
	}
	l.reply(r, pontoonpb.Outcome_OUTCOME_ABORTED, held)
}

func (l *Leader) commit(a *attempt, r Request) {
	c := r.Commit
	encoded, err := proto.Marshal(c)
	// The counter is below a bound if this leader is deposed, or if a handover has taken revisions back.
	counter, _ := l.group.Counter()
	if err != nil || counter < max(a.revision, ids.Revision(c.Floor)) || !l.hasRoom(len(encoded)-a.bytes) {
		l.abort(a, r, 0, err)
		return
	}
	wanted := exchange.Condition{Wanted: 1 + int64(c.ExtraRevisions), Holders: exchange.HoldersFromProto(c.Holders)}
	current, err := l.group.Allocate(wanted, r.Auth)
	if errors.Is(err, exchange.ErrCeiling) {
		l.stalled = append(l.stalled, r)
		return
	} else if err != nil {
		l.abort(a, r, 0, err)
		return
	}
	l.remove(a)
	a.revision, a.commit, a.waiting = current+1, c, []Request{r}
	l.add(a, proposed, len(encoded))
	l.propose(&pontoonpb.Decision{Attempt: c.Attempt, Revision: int64(a.revision), Commit: encoded}, func(err error) {
		if l.remove(a); err == nil {
			l.add(a, committed, len(encoded))
		}
		l.resume(a.waiting, err)
		a.waiting = nil
	})
}

// dropEffects shrinks an outcome that is only kept for its coordinator, which may never return.
func (l *Leader) dropEffects(a *attempt) {
	if len(a.commit.Participants) == 0 {
		return
	}
	l.remove(a)
	a.commit = &pontoonpb.CommitRequest{}
	l.add(a, committed, 0)
	// If this entry is lost, the next leader reports the outcome again.
	l.propose(&pontoonpb.Decision{Attempt: wire.AttemptToProto(a.id), Revision: int64(a.revision)}, func(error) {})
}

// forget deletes an attempt, which may be nil. One that is still open has been aborted by its coordinator.
func (l *Leader) forget(a *attempt) {
	if a == nil {
		return
	}
	if l.remove(a); a.state == committed {
		l.forgotten = append(l.forgotten, wire.AttemptToProto(a.id))
	}
}
