package decider

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// group is a placement group whose entries and confirmations wait until the test calls settle.
type group struct {
	t           *testing.T
	leader      *Leader
	now         time.Duration
	counter     ids.Revision
	allocateErr error
	forbids     bool
	authFence   uint64
	stored      map[ids.Attempt]*pontoonpb.Decision
	pending     []func(error)
	reported    []Unforgotten
}

func newGroup(t *testing.T) *group {
	g := &group{t: t, counter: 10, stored: map[ids.Attempt]*pontoonpb.Decision{}}
	g.elect()
	g.expect("UNDECIDED 0", openOf(1, 100))
	return g
}

func (g *group) Now() time.Duration            { return g.now }
func (g *group) Generation() ids.Generation    { return 1 }
func (g *group) Counter() (ids.Revision, bool) { return g.counter, true }
func (g *group) AuthFence() uint64             { return g.authFence }
func (g *group) MayStore([]ids.Span) bool      { return !g.forbids }
func (g *group) Confirm(done func(error))      { g.pending = append(g.pending, done) }
func (g *group) Unforgotten(u Unforgotten)     { g.reported = append(g.reported, u) }

func (g *group) Allocate(c exchange.Condition, _ uint64) (ids.Revision, error) {
	if g.allocateErr != nil {
		return 0, g.allocateErr
	} else if len(c.Holders) > 0 {
		return 0, exchange.ErrLapsed
	}
	g.counter += ids.Revision(c.Wanted)
	return g.counter - ids.Revision(c.Wanted), nil
}

func (g *group) Propose(c *pontoonpb.DecisionCommand, done func(error)) {
	g.pending = append(g.pending, func(err error) {
		if err == nil && c.Committed != nil {
			g.stored[wire.AttemptFromProto(c.Committed.Attempt)] = c.Committed
		}
		for i := 0; err == nil && i < len(c.Forgotten); i++ {
			delete(g.stored, wire.AttemptFromProto(c.Forgotten[i]))
		}
		done(err)
	})
}

func (g *group) elect() {
	var err error
	if g.leader, err = NewLeader(g, g.stored); err != nil {
		g.t.Fatal(err)
	}
}

func (g *group) settle(err error) {
	for ; len(g.pending) > 0; g.pending = g.pending[1:] {
		g.pending[0](err)
	}
}

func (g *group) wait(d time.Duration) {
	g.now += d
	g.leader.Tick()
}

// send returns the response, which is empty until there is one.
func (g *group) send(call *pontoonpb.DecideCall) *string {
	got := new(string)
	g.leader.Serve(Request{DecideCall: call, Done: func(r *pontoonpb.DecideReply, err error) {
		if err != nil {
			*got += "error"
			return
		}
		*got += fmt.Sprintf("%s %d", strings.TrimPrefix(r.Outcome.String(), "OUTCOME_"), r.Revision)
		if r.AuthFence > 0 {
			*got += fmt.Sprint(" fence ", r.AuthFence)
		}
		for _, w := range r.Effects.GetWrites() {
			*got += " " + string(w.Key)
		}
	}})
	return got
}

func (g *group) check(want string, got *string) {
	if g.t.Helper(); *got != want {
		g.t.Errorf("got %q, want %q", *got, want)
	}
}

func (g *group) expect(want string, call *pontoonpb.DecideCall) {
	g.t.Helper()
	got := g.send(call)
	g.settle(nil)
	g.check(want, got)
}

var spanOfX = &pontoonpb.KeySpan{Start: []byte("x"), End: []byte("y")}

func id(n int) *pontoonpb.Attempt { return &pontoonpb.Attempt{Node: 1, Seq: uint64(n)} }

func openOf(n, bytes int) *pontoonpb.DecideCall {
	return &pontoonpb.DecideCall{Open: &pontoonpb.OpenRequest{Attempt: id(n), Bytes: uint32(bytes)}}
}

// commitOf takes three revisions, and writes a and x.
func commitOf(n, bytes int) *pontoonpb.DecideCall {
	writes := []*pontoonpb.TxnWrite{{Key: []byte("a"), Value: make([]byte, bytes)}, {Key: []byte("x")}}
	return &pontoonpb.DecideCall{Commit: &pontoonpb.CommitRequest{
		Attempt: id(n), ExtraRevisions: 2, Participants: []*pontoonpb.KeySpan{spanOfX}, Effects: []*pontoonpb.Effects{{Writes: writes}},
	}}
}

func query(abort bool) *pontoonpb.DecideCall {
	return &pontoonpb.DecideCall{Query: &pontoonpb.QueryRequest{Attempt: id(1), Span: spanOfX, Abort: abort}}
}

var (
	finish = &pontoonpb.DecideCall{Finish: &pontoonpb.FinishRequest{Attempt: id(1)}}
	forget = &pontoonpb.DecideCall{Forget: &pontoonpb.ForgetRequest{Attempt: id(1)}}
)

func TestCommitsOnce(t *testing.T) {
	g := newGroup(t)
	g.expect("UNDECIDED 10", query(false))
	first := g.send(commitOf(1, 1))
	g.wait(2 * openMax)
	retry, reader, recovery := g.send(commitOf(1, 1)), g.send(query(false)), g.send(query(true))
	for _, confirm := range g.pending[1:] { // a ReadIndex does not wait for the entry
		confirm(nil)
	}
	g.check("", new(*first+*retry+*reader+*recovery))
	g.settle(nil)
	g.check("COMMITTED 11", first)
	g.check("COMMITTED 11", retry)
	g.check("COMMITTED 11 x", reader)
	g.check("COMMITTED 11 x", recovery)
	g.elect()
	g.expect("COMMITTED 11 x", query(true))
	g.send(forget)
	g.wait(sweepEvery)
	g.expect("UNKNOWN 0", commitOf(1, 1))
	if g.counter != 13 || len(g.stored) > 0 || g.leader.Stored() != 0 {
		t.Errorf("the counter is %d, and %d outcomes with %d bytes remain", g.counter, len(g.stored), g.leader.Stored())
	}
}

func TestOutcomeHasAuthFence(t *testing.T) {
	g := newGroup(t)
	g.authFence = 7
	g.expect("COMMITTED 11 fence 7", commitOf(1, 1))
	g.elect()
	g.expect("COMMITTED 11 fence 7 x", query(false))
}

func TestClosedAttemptNeverCommits(t *testing.T) {
	lapsed := []*pontoonpb.LockHolder{{RangeId: 3}}
	with := func(c *pontoonpb.CommitRequest) func(*group) {
		return func(g *group) { g.expect("ABORTED 0", &pontoonpb.DecideCall{Commit: c}) }
	}
	for name, end := range map[string]func(*group){
		"recovery":    func(g *group) { g.expect("ABORTED 0", query(true)) },
		"finish":      func(g *group) { g.expect("ABORTED 10", finish) },
		"coordinator": func(g *group) { g.send(forget) },
		"timeout":     func(g *group) { g.wait(openMax) },
		"new leader":  (*group).elect,
		"lost locks":  with(&pontoonpb.CommitRequest{Attempt: id(1), Holders: lapsed}),
		"high floor":  with(&pontoonpb.CommitRequest{Attempt: id(1), Floor: 11}),
		"too large":   with(commitOf(1, inFlightMax.Get()).Commit),
		"finish with lost locks": func(g *group) {
			g.expect("ABORTED 0", &pontoonpb.DecideCall{Finish: &pontoonpb.FinishRequest{Attempt: id(1), Holders: lapsed}})
		},
		"revisions taken back": func(g *group) {
			g.expect("UNDECIDED 10", query(false))
			g.counter--
			g.expect("ABORTED 0", commitOf(1, 1))
		},
		"old permission": func(g *group) {
			g.allocateErr = &ids.AuthOldError{}
			g.expect("error", commitOf(1, 1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			end(g)
			g.expect("UNKNOWN 0", commitOf(1, 1))
			if g.expect("ABORTED 0", query(false)); g.leader.Stored() != 0 {
				t.Errorf("%d bytes remain", g.leader.Stored())
			}
		})
	}
}

// A deposed leader knows neither the attempts nor the revisions of its successor.
func TestDeposedLeaderPresumesNothing(t *testing.T) {
	g := newGroup(t)
	finished := g.send(finish)
	g.elect()
	aborted, unknown := g.send(query(false)), g.send(commitOf(1, 1))
	g.settle(errors.New("deposed"))
	for _, got := range []*string{finished, aborted, unknown} {
		g.check("error", got)
	}
}

func TestCommitWaitsForCeiling(t *testing.T) {
	g := newGroup(t)
	g.allocateErr = exchange.ErrCeiling
	got := g.send(commitOf(1, 1))
	g.wait(0)
	g.allocateErr = nil
	g.wait(0)
	g.settle(nil)
	g.check("COMMITTED 11", got)
}

func TestDeclines(t *testing.T) {
	g, size := newGroup(t), inFlightMax.Get()/2
	g.forbids = true
	g.expect("ABORTED 0", openOf(2, 1))
	g.forbids = false
	for n := 2; n <= storedMax.Get()/size; n++ {
		g.expect("UNDECIDED 0", openOf(n, size))
		g.expect("ABORTED 0", openOf(100, size))
		g.expect(fmt.Sprint("COMMITTED ", g.counter+1), commitOf(n, size))
	}
	g.expect("ABORTED 0", openOf(100, size))
	// Recovery resolves an outcome whose coordinator is down. That makes room, but the coordinator can still learn it.
	if g.wait(unforgottenAge); len(g.reported) != len(g.stored) {
		t.Errorf("%d of %d outcomes were reported", len(g.reported), len(g.stored))
	}
	g.expect("COMMITTED 11", &pontoonpb.DecideCall{Query: &pontoonpb.QueryRequest{Attempt: id(2), Resolved: true}})
	g.elect()
	g.expect("UNDECIDED 0", openOf(100, size))
	g.expect("COMMITTED 11", commitOf(2, size))
}
