package rangegroup

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Each step by itself, in the simulation's world without its schedule. Range 3 holds a and b, range 4 m and
// n. Unless a test says otherwise, the anchor is a.

// stepWorld makes steps, and lets everything happen until they are answered.
type stepWorld struct {
	*txnSim
	notices []string
	blocked []Blocked
	unforg  []Unforgotten
}

// notes is the transaction service of a test.
type notes struct{ w *stepWorld }

func (n notes) Blocked(b Blocked)         { n.w.blocked = append(n.w.blocked, b) }
func (n notes) Unforgotten(u Unforgotten) { n.w.unforg = append(n.w.unforg, u) }
func (n notes) Wound(a ids.Attempt)       { n.w.notices = append(n.w.notices, fmt.Sprint("wound ", a)) }

func newStepWorld(t *testing.T) *stepWorld {
	w := &stepWorld{txnSim: newTxnSim(t, 1)}
	for _, sr := range w.ranges {
		for _, r := range sr.replicas {
			r.host.pipelines.Transactions = notes{w}
		}
	}
	w.pump()
	return w
}

// pump lets everything happen that can. Replicas that were deposed and do not know it stay as they are.
func (w *stepWorld) pump() {
	for range 12 {
		w.round()
	}
	if w.fail != "" {
		w.t.Fatal(w.fail)
	}
}

// round lets each replica, sequencer client and log take one turn.
func (w *stepWorld) round() {
	for _, sr := range w.ranges {
		for _, r := range sr.replicas {
			r.process()
		}
	}
	for _, n := range w.nodes {
		n.exchange(10)
		n.deliver()
	}
	for _, sr := range w.ranges {
		w.commit(sr, 1<<20)
	}
}

func (w *stepWorld) now() time.Time { return w.ranges[0].leader().host.now() }

// later lets time pass, and everything happen that is due then.
func (w *stepWorld) later(d time.Duration) {
	w.wait(d)
	w.pump()
}

func (w *stepWorld) wait(d time.Duration) {
	seen := map[*Host]bool{}
	for _, sr := range w.ranges {
		for _, r := range sr.replicas {
			if !seen[r.host] {
				seen[r.host] = true
				r.host.wait(d)
			}
		}
	}
}

// pending is an answer that may not be there yet.
type pending struct {
	answers int
	m       proto.Message
	err     error
}

func (w *stepWorld) submitTo(r *simReplica, op proto.Message) *pending {
	p := &pending{}
	w.submit(r, op, func(m proto.Message, err error) {
		p.answers++
		p.m, p.err = m, err
	})
	return p
}

func (w *stepWorld) start(r int, op proto.Message) *pending {
	return w.submitTo(w.ranges[r-3].leader(), op)
}

// begins is start, followed by everything that can happen.
func (w *stepWorld) begins(r int, op proto.Message) *pending {
	p := w.start(r, op)
	w.pump()
	return p
}

func (w *stepWorld) answered(p *pending) proto.Message {
	w.t.Helper()
	if p.answers != 1 || p.err != nil {
		w.t.Fatalf("%d answers, error %v", p.answers, p.err)
	}
	return p.m
}

func (w *stepWorld) do(r int, op proto.Message) proto.Message {
	w.t.Helper()
	return w.answered(w.begins(r, op))
}

func attempt(n uint64) *pontoonpb.Attempt {
	return &pontoonpb.Attempt{Node: 9, Incarnation: 1, Seq: n, Number: 1}
}

func keys(ks ...string) (out []*pontoonpb.KeySpan) {
	for _, k := range ks {
		out = append(out, wire.SpanToProto(span(k, "")))
	}
	return out
}

func prepareOf(n uint64, age int64, exclusive bool, key string) *pontoonpb.PrepareRequest {
	return &pontoonpb.PrepareRequest{
		Attempt: attempt(n), Age: &pontoonpb.Age{Revision: age, Node: 9, Seq: n}, Anchor: ids.UserKey([]byte("a")),
		Participants: keys("a", "m"), Locks: []*pontoonpb.TxnLock{{Span: keys(key)[0], Exclusive: exclusive}},
		Observe: []*pontoonpb.Observe{{Span: keys(key)[0], Want: pontoonpb.Observe_VALUES}},
	}
}

func (w *stepWorld) prepared(r int, n uint64, key string) *pontoonpb.PrepareReply {
	w.t.Helper()
	reply := w.do(r, prepareOf(n, int64(n), true, key)).(*pontoonpb.PrepareReply)
	if reply.Refused || reply.Token == 0 {
		w.t.Fatalf("prepare: %v", reply)
	}
	return reply
}

func effectsOf(value string, ks ...string) (out []*pontoonpb.Effects) {
	for i, k := range ks {
		out = append(out, &pontoonpb.Effects{Span: keys(k)[0], Writes: []*pontoonpb.TxnWrite{
			{Key: ids.UserKey([]byte(k)), Version: 1, Op: uint32(i), Value: []byte(value)}}})
	}
	return out
}

func commitOf(n, token uint64) *pontoonpb.CommitRequest {
	return &pontoonpb.CommitRequest{Attempt: attempt(n), Anchor: ids.UserKey([]byte("a")), Token: token,
		Participants: keys("a", "m"), Effects: effectsOf(fmt.Sprint("t", n), "a", "m")}
}

func resolveOf(n uint64, key string, rev int64) *pontoonpb.ResolveRequest {
	op := &pontoonpb.ResolveRequest{Attempt: attempt(n), Span: keys(key)[0], Commit: rev > 0, Revision: rev}
	if rev > 0 {
		op.Effects = effectsOf(fmt.Sprint("t", n), key)[0]
	}
	return op
}

func queryOf(n uint64, abort bool) *pontoonpb.QueryRequest {
	return &pontoonpb.QueryRequest{Attempt: attempt(n), Anchor: ids.UserKey([]byte("a")), Participants: keys("a", "m"),
		Span: keys("m")[0], Abort: abort}
}

func putOf(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
}

func settleOf(at ids.Revision, ks ...string) *pontoonpb.SettleRequest {
	return &pontoonpb.SettleRequest{Spans: keys(ks...), At: int64(at)}
}

// value returns what a replica has applied of a key: "value@revision".
func (w *stepWorld) value(r int, key string) string {
	return w.readAt(w.ranges[r-3].leader(), w.ranges[r-3], 1<<60)[key]
}

// claimOf asks a replica for a claim, and fails the test unless it answers.
func (w *stepWorld) claimOf(r *simReplica) (c Claim, err error) {
	answered := false
	r.inbox.push(event{confirm: &pipeline.Confirmation{Generation: 1, Done: func(got Claim, e error) { c, err, answered = got, e, true }}})
	w.pump()
	if !answered {
		w.t.Fatal("no claim and no error")
	}
	return c, err
}

func (w *stepWorld) claim(r int) Claim {
	w.t.Helper()
	c, err := w.claimOf(w.ranges[r-3].leader())
	if err != nil {
		w.t.Fatal(err)
	}
	return c
}

// records counts the records of a kind in a range's leader's engine.
func (w *stepWorld) records(r int, kind byte) (n int) {
	view := w.ranges[r-3].leader().host.engine.View()
	defer view.Close()
	_ = view.ScanKeyed(kind, w.ranges[r-3].span, func(_, _, _ []byte) bool { n++; return true })
	return n
}

func outcomeOf(m proto.Message) string {
	switch m := m.(type) {
	case *pontoonpb.CommitReply:
		return strings.TrimPrefix(m.Outcome.String(), "OUTCOME_")
	case *pontoonpb.FinishReply:
		return strings.TrimPrefix(m.Outcome.String(), "OUTCOME_")
	case *pontoonpb.QueryReply:
		return strings.TrimPrefix(m.Outcome.String(), "OUTCOME_")
	}
	return fmt.Sprint(m)
}

func (w *stepWorld) expect(want string, m proto.Message) {
	w.t.Helper()
	if got := outcomeOf(m); got != want {
		w.t.Fatalf("got %s, want %s", got, want)
	}
}

func TestCommitAndResolve(t *testing.T) {
	w := newStepWorld(t)
	w.do(3, putOf("a", "old"))
	pa := w.prepared(3, 1, "a")
	if rec := pa.Observations[0].Records; len(rec) != 1 || string(rec[0].Value) != "old" {
		t.Fatalf("saw %v", rec)
	}
	w.prepared(4, 1, "m")
	w.expect("UNKNOWN", w.do(3, commitOf(1, pa.Token+1)))
	c := w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply)
	w.expect("COMMITTED", c)
	if got, want := w.value(3, "a"), fmt.Sprint("t1@", c.Revision); got != want {
		t.Errorf("a is %s, want %s", got, want)
	}
	if again := w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply); again.Revision != c.Revision {
		t.Errorf("a repeat answers %v", again)
	}
	if q := w.do(3, queryOf(1, true)).(*pontoonpb.QueryReply); outcomeOf(q) != "COMMITTED" || q.Revision != c.Revision ||
		len(q.Effects.Writes) != 1 {
		t.Errorf("the query answers %v", q)
	}
	for range 2 { // the second one is of an attempt that is unknown by then
		w.do(4, resolveOf(1, "m", c.Revision))
		if got, want := w.value(4, "m"), fmt.Sprint("t1@", c.Revision); got != want {
			t.Errorf("m is %s, want %s", got, want)
		}
	}
	if w.records(3, storage.KeyedLock)+w.records(4, storage.KeyedLock) != 0 || w.records(3, storage.KeyedOutcome) != 1 {
		t.Error("records are left or missing")
	}
	w.do(3, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a"))})
	w.do(3, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a"))})
	for _, sr := range w.ranges {
		if !sr.leader().idle() {
			t.Errorf("range %d is not idle", sr.id)
		}
	}
	if w.records(3, storage.KeyedOutcome) != 0 {
		t.Error("the outcome is still there")
	}
	w.expect("UNKNOWN", w.do(3, commitOf(1, pa.Token)))
	w.expect("UNKNOWN", w.do(3, queryOf(1, false)))
}

func TestPrepareAgainAtNewLeader(t *testing.T) {
	w := newStepWorld(t)
	w.do(3, putOf("a", "old"))
	first := w.prepared(3, 1, "a")
	w.elect(w.ranges[0], 1-w.ranges[0].real)
	w.pump()
	again := w.prepared(3, 1, "a")
	if first.Token != again.Token || first.Floor != again.Floor || !proto.Equal(first.Observations[0], again.Observations[0]) {
		t.Errorf("first %v\nagain %v", first, again)
	}
	// The lock also holds there, and can be committed.
	p := w.begins(3, putOf("a", "other"))
	if p.answers != 0 {
		t.Fatal("a put went past a lock")
	}
	w.expect("COMMITTED", w.do(3, commitOf(1, first.Token)))
	w.answered(p)
}

func TestAbortByRecovery(t *testing.T) {
	w := newStepWorld(t)
	pa := w.prepared(3, 1, "a")
	if q := w.do(3, queryOf(1, false)).(*pontoonpb.QueryReply); outcomeOf(q) != "UNDECIDED" || q.Revision < pa.Current {
		t.Fatalf("query: %v", q)
	}
	w.expect("ABORTED", w.do(3, queryOf(1, true)))
	w.expect("ABORTED", w.do(3, commitOf(1, pa.Token)))
	w.expect("ABORTED", w.do(3, queryOf(1, false)))
	if w.value(3, "a") != "" || w.records(3, storage.KeyedLock) != 0 {
		t.Error("something of it is left")
	}
	if reply := w.do(3, prepareOf(1, 1, true, "a")).(*pontoonpb.PrepareReply); !reply.Refused {
		t.Error("an aborted attempt was prepared again")
	}
}

func TestQueryBeforePrepare(t *testing.T) {
	w := newStepWorld(t)
	w.expect("UNKNOWN", w.do(3, queryOf(1, false)))
	w.expect("ABORTED", w.do(3, queryOf(1, true)))
	w.elect(w.ranges[0], 1-w.ranges[0].real)
	w.pump()
	if reply := w.do(3, prepareOf(1, 1, true, "a")).(*pontoonpb.PrepareReply); !reply.Refused {
		t.Error("an aborted attempt was prepared")
	}
	w.expect("ABORTED", w.do(3, commitOf(1, 77)))
}

// TestCommitNeedsItsPrepared: an attempt was aborted and forgotten too early, and a duplicate of its Prepare
// came late. Its coordinator wakes up and commits. That must not do half of the transaction.
func TestCommitNeedsItsPrepared(t *testing.T) {
	w := newStepWorld(t)
	pa := w.prepared(3, 1, "a")
	w.prepared(4, 1, "m")
	w.expect("ABORTED", w.do(3, queryOf(1, true)))
	w.do(4, resolveOf(1, "m", 0))
	w.do(3, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a"))})
	w.prepared(3, 1, "a")
	w.expect("UNKNOWN", w.do(3, commitOf(1, pa.Token)))

}

func TestFinish(t *testing.T) {
	w := newStepWorld(t)
	pa := w.prepared(3, 1, "a")
	rev := ids.Revision(headerOf(w.do(3, putOf("b", "x"))))
	op := &pontoonpb.FinishRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a")), Token: pa.Token + 1}
	w.expect("UNKNOWN", w.do(3, op))
	op.Token = pa.Token
	f := w.do(3, op).(*pontoonpb.FinishReply)
	if outcomeOf(f) != "ABORTED" || ids.Revision(f.Revision) < rev {
		t.Fatalf("finish: %v, after %d was answered", f, rev)
	}
	if again := w.do(3, op); !proto.Equal(f, again) {
		t.Errorf("again: %v", again)
	}
	w.expect("ABORTED", w.do(3, commitOf(1, pa.Token)))
	w.answered(w.begins(3, putOf("a", "x")))
}

// TestWaiting: which requests wait outside the pipeline, when they continue, and which transactions are
// notified.
func TestWaiting(t *testing.T) {
	w := newStepWorld(t)
	w.prepared(3, 5, "a")
	put := w.begins(3, putOf("a", "p"))
	older := w.begins(3, prepareOf(2, 2, true, "a"))
	shared := w.begins(3, prepareOf(3, 3, false, "a"))
	other := w.begins(3, putOf("b", "p"))
	get := w.begins(3, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{
		RequestRange: &pb.RangeRequest{Key: []byte("a")}}}}})
	w.answered(other)
	if put.answers+older.answers+shared.answers+get.answers != 0 {
		t.Fatal("somebody went past a lock")
	}
	if !slices.Contains(w.notices, "wound 9/5.1") {
		t.Errorf("the younger holder was not wounded: %v", w.notices)
	}
	w.do(3, resolveOf(5, "a", 0))
	if reply := w.answered(older).(*pontoonpb.PrepareReply); reply.Refused || !reply.Waited {
		t.Errorf("the oldest: %v", reply)
	}
	if shared.answers != 0 {
		t.Fatal("a younger transaction went past an exclusive lock")
	}
	// Yield refuses the Prepare of its attempt if that waits, and no other request.
	w.do(3, &pontoonpb.YieldRequest{Attempt: attempt(2)})
	w.do(3, &pontoonpb.YieldRequest{Attempt: attempt(3)})
	if reply := w.answered(shared).(*pontoonpb.PrepareReply); !reply.Refused {
		t.Errorf("after yield: %v", reply)
	}
	w.do(3, resolveOf(2, "a", 0))
	w.answered(get)
	w.answered(put)
	// A shared lock only holds up writers.
	w.do(3, prepareOf(6, 6, false, "a"))
	w.do(3, prepareOf(7, 7, false, "a"))
	w.do(3, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{
		RequestRange: &pb.RangeRequest{Key: []byte("a")}}}}})
	put = w.begins(3, putOf("a", "q"))
	if put.answers != 0 {
		t.Fatal("a put went past a shared lock")
	}
	// A request that waits too long is refused, without effect.
	w.later(5 * time.Second)
	if !ids.Retryable(put.err) {
		t.Fatalf("after its time: %v", put.err)
	}
	waits := w.begins(3, prepareOf(8, 8, true, "a"))
	w.elect(w.ranges[0], 1-w.ranges[0].real)
	w.learn(w.ranges[0], w.ranges[0].replicas[1-w.ranges[0].real])
	if !ids.Retryable(waits.err) {
		t.Fatalf("after the end of the term: %v", waits.err)
	}
}

// TestFlush: if a step is flushed, its changes of the table are undone.
func TestFlush(t *testing.T) {
	w := newStepWorld(t)
	pa := w.prepared(3, 1, "a")
	g := w.ranges[0].leader().g
	for _, op := range []proto.Message{
		prepareOf(2, 2, true, "b"), commitOf(1, pa.Token), putOf("a", "after"), resolveOf(2, "b", 0), putOf("b", "after"),
	} {
		p := w.start(3, op)
		g.refuse = true
		w.ranges[0].leader().process()
		w.answeredBy(p)
	}
	if got := w.value(3, "a") + w.value(3, "b"); !strings.HasPrefix(got, "after@") || strings.Count(got, "after@") != 2 {
		t.Errorf("a and b are %s", got)
	}
}

func (w *stepWorld) answeredBy(p *pending) {
	w.t.Helper()
	w.pump()
	w.answered(p)
}

// TestClaims: the claims in each phase of a transaction.
func TestClaims(t *testing.T) {
	w := newStepWorld(t)
	if c := w.claim(4); len(c.Locked) > 0 {
		t.Fatalf("at first: %+v", c)
	}
	pa := w.prepared(3, 1, "a")
	pm := w.prepared(4, 1, "m")
	w.do(4, putOf("n", "x"))
	c := w.claim(4)
	if len(c.Locked) != 1 || int64(c.Safe()) != pm.Floor || c.Revision <= c.Safe() || !c.Locked[0].Span.Contains(ids.UserKey([]byte("m"))) {
		t.Fatalf("prepared: %+v, floor %d", c, pm.Floor)
	}
	r := w.ranges[1].leader()
	if have, _ := r.claims.newest(); int64(have.Revision) > pm.Floor {
		t.Errorf("the replica itself believes in %+v", have)
	}
	// If the anchor raises the commit-after bound, the claim rises.
	q := w.do(3, queryOf(1, false)).(*pontoonpb.QueryReply)
	r.raiseCommitAfter(wire.AttemptFromProto(attempt(1)), ids.Revision(q.Revision))
	if c = w.claim(4); int64(c.Safe()) != min(q.Revision, int64(c.Revision)) {
		t.Errorf("raised to %d: %+v", q.Revision, c)
	}
	done := w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply)
	w.do(3, putOf("b", "x"))
	if c = w.claim(3); len(c.Locked) != 0 {
		t.Errorf("committed at the anchor: %+v", c)
	}
	if c = w.claim(4); int64(c.Safe()) >= done.Revision {
		t.Errorf("committed at %d, not resolved: %+v", done.Revision, c)
	}
	// Appended, but not committed: the lock still counts, since the leader may be lost with the entry.
	p := w.start(4, resolveOf(1, "m", done.Revision))
	r.process()
	var got *Claim
	r.inbox.push(event{confirm: &pipeline.Confirmation{Generation: 1, Done: func(c Claim, _ error) { got = &c }}})
	r.process()
	for _, n := range w.nodes {
		n.exchange(10)
		n.deliver()
	}
	r.process()
	if got == nil || int64(got.Safe()) >= done.Revision || p.answers != 0 {
		t.Fatalf("resolved, not committed: %+v", got)
	}
	w.answeredBy(p)
	if c = w.claim(4); len(c.Locked) != 0 || int64(c.Safe()) < done.Revision {
		t.Errorf("resolved: %+v", c)
	}
}

func TestSettle(t *testing.T) {
	for _, how := range []string{"raised", "aborted", "committed"} {
		w := newStepWorld(t)
		pa := w.prepared(3, 1, "a")
		pm := w.prepared(4, 1, "m")
		w.do(4, putOf("n", "x"))
		at := w.claim(4).Revision
		if how == "committed" {
			at = ids.Revision(w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply).Revision)
		}
		w.do(4, settleOf(at, "n"))
		w.do(4, settleOf(ids.Revision(pm.Floor), "m"))
		p := w.begins(4, settleOf(at, "n", "m"))
		if p.answers != 0 {
			t.Fatalf("%s: settled at %d, the floor is %d", how, at, pm.Floor)
		}
		w.later(3 * time.Millisecond)
		if len(w.blocked) != 1 || w.blocked[0].At != at || w.blocked[0].Expired || string(w.blocked[0].Anchor) != "\x02a" {
			t.Errorf("%s: told %+v", how, w.blocked)
		}
		r := w.ranges[1].leader()
		switch how {
		case "raised":
			r.raiseCommitAfter(wire.AttemptFromProto(attempt(1)), at)
		case "aborted":
			w.do(4, resolveOf(1, "m", 0))
		case "committed":
			w.do(4, resolveOf(1, "m", int64(at)))
			if got, want := w.value(4, "m"), fmt.Sprint("t1@", at); got != want {
				t.Errorf("m is %s, want %s", got, want)
			}
		}
		if reply := w.answered(p).(*pontoonpb.SettleReply); reply.Index > r.g.last() || reply.Index == 0 {
			t.Errorf("%s: %v", how, reply)
		}
	}
}

// TestDeposedLeaderSettlesNothing: a leader that was deposed without knowing it does not know either what its
// successor has prepared. So it settles nothing above its own claim, even if its node has seen a later revision.
func TestDeposedLeaderSettlesNothing(t *testing.T) {
	w := newStepWorld(t)
	old := w.ranges[1].leader()
	w.claim(4)
	w.elect(w.ranges[1], 1-w.ranges[1].real)
	w.pump()
	w.prepared(4, 1, "m")
	w.do(4, putOf("n", "x"))
	c := w.claim(4)
	if len(c.Locked) != 1 || !old.believes() {
		t.Fatal("not the case that was meant")
	}
	for _, n := range w.nodes {
		n.seen = c.Revision
	}
	p := w.submitTo(old, settleOf(c.Revision, "m"))
	w.pump()
	if p.answers == 1 && p.err == nil {
		t.Errorf("settled: %v", p.m)
	}
}

// TestPrepareRegistersFirst: once a transaction is prepared, no older leader can claim anything.
func TestPrepareRegistersFirst(t *testing.T) {
	w := newStepWorld(t)
	old := w.ranges[1].leader()
	w.claim(4)
	w.elect(w.ranges[1], 1-w.ranges[1].real)
	w.pump()
	pa := w.prepared(3, 1, "a")
	w.prepared(4, 1, "m")
	done := w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply)
	c, err := w.claimOf(old)
	if err == nil && int64(c.Safe()) >= done.Revision {
		t.Errorf("claimed %+v; the transaction is at %d", c, done.Revision)
	}

}

// TestSpanDelete: the keys of a span are deleted in parts, after the decision. The lock stays until the last
// part is applied.
func TestSpanDelete(t *testing.T) {
	w := newStepWorld(t)
	for _, k := range []string{"a", "b", "m", "n"} {
		w.do(3+int(k[0])/int('m'), putOf(k, "x"))
	}
	var tokens [2]uint64
	for i, sr := range w.ranges {
		op := prepareOf(1, 1, true, sr.keys[0])
		op.Locks[0].Span, op.Observe[0] = wire.SpanToProto(sr.span), &pontoonpb.Observe{Span: wire.SpanToProto(sr.span)}
		reply := w.do(3+i, op).(*pontoonpb.PrepareReply)
		if reply.Observations[0].Count != 2 {
			t.Fatalf("counted %v", reply)
		}
		tokens[i] = reply.Token
	}
	c := commitOf(1, tokens[0])
	c.Effects = nil
	for i, sr := range w.ranges {
		c.Effects = append(c.Effects, &pontoonpb.Effects{Span: wire.SpanToProto(sr.span), Deletes: []*pontoonpb.SpanDelete{
			{Span: wire.SpanToProto(sr.span), Op: uint32(2 * i), Count: 2}}})
	}
	p := w.start(3, c)
	put := w.start(3, putOf("a", "new"))
	w.pump()
	w.expect("COMMITTED", w.answered(p))
	rev := p.m.(*pontoonpb.CommitReply).Revision
	if put.answers > 0 {
		t.Error("somebody got at a span that is not deleted yet")
	}
	w.do(3, &pontoonpb.ResolveRequest{Attempt: attempt(1), Span: wire.SpanToProto(w.ranges[0].span), Commit: true,
		Revision: rev, Effects: c.Effects[0]})
	w.answered(put)
	if got := w.value(3, "a") + w.value(3, "b"); !strings.HasPrefix(got, "new@") {
		t.Errorf("a and b are %s", got)
	}
	w.do(4, &pontoonpb.ResolveRequest{Attempt: attempt(1), Span: wire.SpanToProto(w.ranges[1].span), Commit: true,
		Revision: rev, Effects: c.Effects[1]})
	view := w.ranges[1].leader().host.engine.View()
	defer view.Close()
	var got []string
	_ = view.Versions(w.ranges[1].span, ids.Revision(rev)-1, ids.Revision(rev), func(key []byte, v *storage.Version) bool {
		got = append(got, fmt.Sprint(string(ids.EtcdKey(key)), v.Tombstone, v.Op))
		return true
	})
	if want := []string{"mtrue 2", "ntrue 3"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestSpanDeleteAtNewLeader: a new leader continues a deletion with the ordinal at which its predecessor stopped.
func TestSpanDeleteAtNewLeader(t *testing.T) {
	const n = 6
	w := newStepWorld(t)
	sr := w.ranges[1]
	all := wire.SpanToProto(sr.span)
	for i := range n {
		w.do(4, putOf(fmt.Sprint("m", i), "x"))
	}
	op := prepareOf(1, 1, true, "m")
	op.Locks[0].Span = all
	w.do(4, op)
	rev := ids.Revision(w.do(3, putOf("a", "takes a revision")).(*pb.PutResponse).Header.Revision)
	ordinals := func() (ops []uint32) {
		view := sr.leader().host.engine.View()
		defer view.Close()
		_ = view.Versions(sr.span, rev-1, rev, func(_ []byte, v *storage.Version) bool {
			ops = append(ops, v.Op)
			return true
		})
		return ops
	}
	resolve := &pontoonpb.ResolveRequest{Attempt: attempt(1), Span: all, Commit: true, Revision: int64(rev),
		Effects: &pontoonpb.Effects{Span: all, Deletes: []*pontoonpb.SpanDelete{{Span: all, Count: n}}}}
	w.start(4, resolve)
	for i := 0; i < 20 && len(ordinals()) == 0; i++ {
		w.round()
	}
	w.elect(sr, 1-sr.real)
	w.pump()
	deleted, before := len(ordinals()), sr.leader().g.last()
	if deleted == 0 || deleted == n {
		t.Fatalf("%d of %d keys were deleted before the election", deleted, n)
	}
	p := w.begins(4, resolve)
	w.pump()
	w.answered(p)
	if got := int(sr.leader().g.last() - before); got != n-deleted {
		t.Errorf("the new leader appended %d entries for %d keys, want one for each", got, n-deleted)
	}
	if got, want := ordinals(), []uint32{0, 1, 2, 3, 4, 5}; !slices.Equal(got, want) {
		t.Errorf("ordinals %v, want %v", got, want)
	}
}

// TestRecordsOutliveLeaders: a replica that starts from its engine and leads has the locks and outcomes, and
// reports them.
func TestRecordsOutliveLeaders(t *testing.T) {
	w := newStepWorld(t)
	pa := w.prepared(3, 1, "a")
	w.prepared(3, 2, "b")
	w.expect("COMMITTED", w.do(3, commitOf(1, pa.Token)))
	sr := w.ranges[0]
	i := 1 - sr.real
	for range 20 {
		w.learn(sr, sr.replicas[i])
	}
	w.restart(sr, i)
	w.elect(sr, i)
	w.pump()
	if sr.leader().idle() {
		t.Fatal("a range with a lock sleeps")
	}
	if c := w.claim(3); len(c.Locked) != 1 {
		t.Errorf("claim: %+v", c)
	}
	sr.leader().host.wait(2 * time.Second)
	w.pump()
	if len(w.blocked) != 1 || !w.blocked[0].Expired || len(w.unforg) != 1 || !w.unforg[0].Committed {
		t.Errorf("told %+v and %+v", w.blocked, w.unforg)
	}
}

// TestSleepsOverOutcomes: a range sleeps although it has the outcome of a coordinator that is away for days.
// The range reports the outcome now and then.
func TestSleepsOverOutcomes(t *testing.T) {
	w := newStepWorld(t)
	w.expect("COMMITTED", w.do(3, commitOf(1, w.prepared(3, 1, "a").Token)))
	w.do(3, &pontoonpb.ResolveRequest{
		Attempt: attempt(1), Span: wire.SpanToProto(w.ranges[0].span), Commit: true, Revision: 1 << 40,
	})
	r := w.ranges[0].leader()
	if r.idle() {
		t.Fatal("a young outcome does not keep its range awake")
	}
	for _, c := range []struct {
		wait time.Duration
		told int
	}{{time.Hour, 1}, {15 * time.Minute, 1}, {10 * time.Minute, 2}} {
		if w.later(c.wait); !r.idle() || len(w.unforg) != c.told {
			t.Errorf("%v later: idle %v, told %d times, want %d", c.wait, r.idle(), len(w.unforg), c.told)
		}
	}
	w.prepared(3, 2, "b")
	if w.later(2 * time.Second); r.idle() || len(w.blocked) != 1 {
		t.Errorf("a new lock: idle %v, told %+v", r.idle(), w.blocked)
	}
}

// TestSuspects: a lock that a request waits for is reported long before its deadline, because its coordinator
// may be gone. Other locks are not.
func TestSuspects(t *testing.T) {
	w := newStepWorld(t)
	w.prepared(3, 1, "a")
	w.later(600 * time.Millisecond)
	if len(w.blocked) != 0 {
		t.Errorf("nobody waits, and told %+v", w.blocked)
	}
	w.begins(3, putOf("a", "x"))
	w.later(600 * time.Millisecond)
	if len(w.blocked) != 1 || w.blocked[0].Expired || w.blocked[0].At != 0 {
		t.Errorf("told %+v", w.blocked)
	}
}

func TestPrepareRefusals(t *testing.T) {
	w := newStepWorld(t)
	big := strings.Repeat("v", 1<<20)
	for i := range 9 {
		w.do(3, putOf(fmt.Sprint("a", i), big))
	}
	op := prepareOf(1, 1, true, "a")
	op.Locks[0].Span = wire.SpanToProto(span("a", "b"))
	op.Observe[0].Span = op.Locks[0].Span
	p := w.begins(3, op)
	if status.Code(p.err) != codes.ResourceExhausted || !w.ranges[0].leader().idle() {
		t.Errorf("more than fits: %v", p.err)
	}
	op.Observe[0].Want = pontoonpb.Observe_VERSIONS
	if reply := w.do(3, op).(*pontoonpb.PrepareReply); len(reply.Observations[0].Records) != 9 || reply.Observations[0].Records[0].Value != nil {
		t.Error("versions only")
	}
	// While leadership is moving, no new locks are taken, and no request waits.
	l := w.ranges[0].leader().lead
	l.transfer, l.transferBy = 2, w.now().Add(transferMax)
	p = w.begins(3, prepareOf(2, 2, true, "b"))
	if reply := w.answered(p).(*pontoonpb.PrepareReply); !reply.Refused {
		t.Errorf("during a transfer: %v", reply)
	}
	p = w.begins(3, &pontoonpb.ResolveRequest{Attempt: attempt(2), Span: keys("m")[0]})
	if p.answers != 0 {
		t.Error("the pipeline goes on during a transfer")
	}
}
