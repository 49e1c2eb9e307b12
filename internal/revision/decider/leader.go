package decider

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

var (
	// inFlightMax limits the bytes of the attempts that are open or proposed. A new ceiling of the sequencer may have to
	// be replicated behind them.
	inFlightMax = threshold.New("decider.inFlightMax", 8<<20, 8*attemptBytes)
	// storedMax also counts the committed attempts, which every placement replica keeps in memory.
	storedMax = threshold.New("decider.storedMax", 32<<20, 16*attemptBytes)
)

const (
	// attemptBytes is added to the size of each attempt, which limits their number.
	attemptBytes = 2 << 10
	// openMax is how long an attempt stays open. Its coordinator sends no Commit that late.
	openMax = 10 * time.Second
	// unforgottenAge is the age from which an outcome is reported to recovery.
	unforgottenAge = 2 * time.Second
	// sweepEvery is how often those ages are checked, and how long a Forget may wait for an entry to share.
	sweepEvery = 500 * time.Millisecond
)

// Group is the placement group, as its leader sees it in one term. Callbacks run on the goroutine that owns the Leader.
type Group interface {
	Now() time.Duration
	Generation() ids.Generation
	// Counter returns the sequencer's greatest revision. serving is false before and after its epoch.
	Counter() (_ ids.Revision, serving bool)
	// Allocate is sequencer.Machine.Allocate.
	Allocate(c exchange.Condition, auth uint64) (current ids.Revision, _ error)
	// AuthFence returns the fence of users and roles in the catalog, which is at least that of every Allocate so far.
	AuthFence() uint64
	// MayStore reports whether the placement rules allow keys of these spans on all nodes of the group.
	MayStore([]ids.Span) bool
	// Propose calls done once the command is applied. After an error, it was not appended or the term is over.
	Propose(c *pontoonpb.DecisionCommand, done func(error))
	// Confirm calls done once a quorum has confirmed the leadership.
	Confirm(done func(error))
	// Unforgotten reports an outcome that its coordinator should have deleted by now. It must not block.
	Unforgotten(Unforgotten)
}

// Unforgotten is a committed attempt that may not have reached all its participants.
type Unforgotten struct {
	Attempt      ids.Attempt
	Revision     ids.Revision
	Participants []ids.Span
	Age          time.Duration
}

// Leader decides attempts for one term of the placement leader. It is not safe for concurrent use.
type Leader struct {
	group            Group
	attempts         map[ids.Attempt]*attempt
	inFlight, stored int       // bytes; see inFlightMax and storedMax
	stalled          []Request // Commits that wait for a higher ceiling
	forgotten        []*pontoonpb.Attempt
	sweepAt          time.Duration
}

type state uint8

const (
	open state = iota
	proposed
	committed
)

type attempt struct {
	id    ids.Attempt
	state state
	bytes int
	// revision is the attempt's first one. While it is open, it is the greatest one that readers were promised it exceeds.
	revision        ids.Revision
	commit          *pontoonpb.CommitRequest // nil while it is open
	waiting         []Request                // while it is proposed
	since, reported time.Duration
}

// NewLeader returns the decider of a leader that has applied an entry of its own term, and so has all earlier decisions.
func NewLeader(g Group, decisions map[ids.Attempt]*pontoonpb.Decision) (*Leader, error) {
	l := &Leader{group: g, attempts: map[ids.Attempt]*attempt{}}
	for id, d := range decisions {
		a := &attempt{id: id, revision: ids.Revision(d.Revision), commit: &pontoonpb.CommitRequest{}}
		if err := proto.Unmarshal(d.Commit, a.commit); err != nil {
			return nil, fmt.Errorf("failed to decode the outcome of transaction %v: %w", id, err)
		}
		l.add(a, committed, len(d.Commit))
	}
	return l, nil
}

// Stored returns the bytes that count against the limit of all attempts.
func (l *Leader) Stored() int { return l.stored }

func (l *Leader) hasRoom(bytes int) bool {
	bytes += attemptBytes
	return l.inFlight+bytes <= inFlightMax.Get() && l.stored+bytes <= storedMax.Get()
}

func (l *Leader) add(a *attempt, s state, bytes int) {
	now := l.group.Now()
	a.state, a.bytes, a.since, a.reported = s, bytes+attemptBytes, now, now
	l.attempts[a.id] = a
	if l.stored += a.bytes; s != committed {
		l.inFlight += a.bytes
	}
}

func (l *Leader) remove(a *attempt) {
	delete(l.attempts, a.id)
	if l.stored -= a.bytes; a.state != committed {
		l.inFlight -= a.bytes
	}
}

// Stalled reports whether Tick should be called once the sequencer's ceiling has risen.
func (l *Leader) Stalled() bool { return len(l.stalled) > 0 }

// Tick retries stalled Commits, and cleans up after coordinators. It must be called regularly.
func (l *Leader) Tick() {
	stalled := l.stalled
	l.stalled = nil
	l.resume(stalled, nil)
	now := l.group.Now()
	if now < l.sweepAt {
		return
	}
	l.sweepAt = now + sweepEvery
	for _, a := range l.attempts {
		switch age := now - a.since; {
		case a.state == open && age >= openMax:
			l.remove(a)
		case a.state == committed && now-a.reported >= max(unforgottenAge, age/4): // its coordinator may be down for long
			a.reported = now
			l.group.Unforgotten(Unforgotten{a.id, a.revision, wire.SpansFromProto(a.commit.Participants), age})
		}
	}
	if len(l.forgotten) > 0 {
		l.propose(nil, func(error) {})
	}
}

// Stop fails the requests that do not wait for the Group. The Leader must not be used afterwards.
func (l *Leader) Stop(why error) { l.resume(l.stalled, why) }

// resume serves requests that had to wait, or fails them.
func (l *Leader) resume(requests []Request, err error) {
	for _, r := range requests {
		if err != nil {
			r.Done(nil, err)
		} else {
			l.Serve(r)
		}
	}
}

// propose logs a decision, which may be nil, and deletes the forgotten ones.
func (l *Leader) propose(d *pontoonpb.Decision, done func(error)) {
	c := &pontoonpb.DecisionCommand{Committed: d, Forgotten: l.forgotten}
	l.forgotten = nil
	l.group.Propose(c, func(err error) {
		if err != nil {
			l.forgotten = append(l.forgotten, c.Forgotten...)
		}
		done(err)
	})
}
