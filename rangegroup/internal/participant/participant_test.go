package participant

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// world is the environment of a participant. It records responses, and its engine stands for the replicated state.
type world struct {
	leasestate.Queue // requests return to the queue only in the tests of package rangegroup
	leasestate.Worker
	leasestate.Clock

	t         *testing.T
	engine    *storage.Engine
	current   ids.Revision
	limits    Limits
	responses map[*leasestate.Request]proto.Message
}

func newWorld(t *testing.T) *world {
	engine, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = engine.Close() })
	return &world{t: t, engine: engine, current: 1, responses: map[*leasestate.Request]proto.Message{}}
}

func (w *world) Descriptor() *ids.Descriptor { return &ids.Descriptor{ID: 3, Span: ids.UserSpace} }
func (w *world) Now() time.Time              { return time.Unix(1, 0) }
func (w *world) Current() ids.Revision       { return w.current }
func (w *world) Floor() ids.Revision         { return 0 }
func (w *world) Transactions() Transactions  { return nil }
func (w *world) HasLeases() bool             { return false }
func (w *world) Limits() Limits              { return w.limits }
func (w *world) Logger() *zap.Logger         { return zap.NewNop() }

func (w *world) Finish(r *leasestate.Request, resp proto.Message, err error) {
	if _, twice := w.responses[r]; twice || err != nil {
		w.t.Fatalf("%v: second response: %v, error: %v", r.Op, twice, err)
	}
	w.responses[r] = resp
}

func (w *world) apply(ws *storage.WriteSet) {
	defer ws.Release()
	b := w.engine.NewBatch()
	defer b.Close()
	if err := errors.Join(b.ApplyWrites(ws.Bytes()), b.Commit(false)); err != nil {
		w.t.Fatal(err)
	}
}

// load returns the participant of a new leader.
func (w *world) load() *Participant {
	c := prometheus.NewCounter(prometheus.CounterOpts{Name: "test"})
	shared := &leasestate.Deps{Queue: w, Worker: w, Clock: w}
	leases := leasestate.NewAttachments(nil, nil)
	p := New(3, Deps{
		Deps: shared, Node: w, Reads: cached{}, Leases: leases, LeaseWaits: leasestate.NewWaits(shared, leases, c, c),
		Metrics: &Metrics{Prepared: c, Rejected: c, Unmet: c, LockWaits: c, Wounds: c},
	})
	view := w.engine.View()
	defer view.Close()
	if err := p.Load(view); err != nil {
		w.t.Fatal(err)
	}
	return p
}

// run evaluates a request, and then undoes it or takes it through the log. It returns the response, if there is one.
func (w *world) run(p *Participant, op proto.Message, undo bool) proto.Message {
	r := &Request{Op: op, yields: true}
	s := p.Evaluate(&eval.Env{Current: w.current, Self: eval.Pending(1)}, nil, r)
	switch {
	case s == nil:
	case undo:
		p.Undo(s)
	default:
		revs := Revisions{Exchanged: w.current, Latest: w.current}
		if s.Result.Mutates {
			w.current++
			revs.Own = w.current
		}
		s.Number(revs, nil)
		ws := storage.NewWriteSet()
		s.Write(ws)
		w.apply(ws)
		p.Appended(s)
		p.Committed(s)
		p.Respond(s)
		p.Applied(s, nil)
	}
	return w.responses[&r.Request]
}

func numberedKey(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "k%06d", i)) }

// modelTxn is what the model knows of an attempt, which locks one key.
type modelTxn struct {
	key         int
	token       uint64 // not 0 while it is prepared
	commitAfter ids.Revision
	outcome     pontoonpb.Outcome
	revision    int64
}

// TestStepsModel runs random steps, undoes some of them, and changes the leader. Responses, locks and the hold on
// claims must match a model that sees only the steps that were appended.
func TestStepsModel(t *testing.T) {
	for seed := range uint64(10) {
		rng, w := rand.New(rand.NewPCG(seed, 0)), newWorld(t)
		p, txns := w.load(), make([]modelTxn, 6)
		for i := range txns {
			txns[i].key = rng.IntN(3)
		}
		for range 300 {
			if rng.IntN(15) == 0 {
				p = w.load()
			}
			next, undo := slices.Clone(txns), rng.IntN(4) == 0
			if problem := modelStep(w, p, rng, next, undo); !undo {
				if txns = next; problem != "" {
					t.Fatalf("seed %d: %s", seed, problem)
				}
			}
			hold, prepared := w.current+1, 0
			for _, x := range txns {
				if x.token != 0 {
					hold, prepared = min(hold, x.commitAfter), prepared+1
				}
			}
			got, _ := p.Hold(w.current + 1)
			capped, locked := p.Cap(w.current+1, nil, nil), p.Locked(w.current+1)
			if err := p.Check(false); err != nil || got != hold || capped != hold || len(locked) != prepared {
				t.Fatalf("seed %d: hold %d, cap %d, locks %v, error %v; want %d and %d locks", seed, got, capped, locked, err, hold, prepared)
			}
		}
	}
}

// modelStep runs one step in the participant and in the model, and describes any difference in the response.
func modelStep(w *world, p *Participant, rng *rand.Rand, txns []modelTxn, undo bool) string {
	i := rng.IntN(len(txns))
	x, attempt, key := &txns[i], &pontoonpb.Attempt{Node: 1, Seq: uint64(i + 1)}, numberedKey(txns[i].key)
	decided := x.outcome != pontoonpb.Outcome_OUTCOME_UNKNOWN
	var resp proto.Message
	switch rng.IntN(6) {
	case 0, 1:
		lock := lockToProto(locktable.Lock{Span: ids.Span{Start: key, End: ids.Next(key)}, Exclusive: true})
		op := &pontoonpb.PrepareRequest{Attempt: attempt, Age: wire.AgeToProto(ids.Age{Seq: attempt.Seq}), Anchor: key, Locks: []*pontoonpb.TxnLock{lock}}
		reply, _ := w.run(p, op, undo).(*pontoonpb.PrepareReply)
		blocked := x.token == 0 && slices.ContainsFunc(txns, func(o modelTxn) bool { return o.token != 0 && o.key == x.key })
		if reply.GetRefused() != (decided || blocked) || x.token != 0 && reply.GetToken() != x.token {
			return fmt.Sprintf("Prepare of %+v: %v", *x, reply)
		}
		if x.token == 0 {
			x.token, x.commitAfter = reply.GetToken(), w.current
		}
		return ""
	case 2:
		token := x.token + uint64(rng.IntN(4)/3) // sometimes that of another Prepare
		if !decided && x.token != 0 && token == x.token {
			x.token, x.outcome, x.revision = 0, pontoonpb.Outcome_OUTCOME_COMMITTED, int64(w.current+1)
		}
		resp = w.run(p, &pontoonpb.CommitRequest{Attempt: attempt, Anchor: key, Token: token}, undo)
	case 3:
		if !decided {
			x.token, x.outcome = 0, pontoonpb.Outcome_OUTCOME_ABORTED
		}
		resp = w.run(p, &pontoonpb.QueryRequest{Attempt: attempt, Anchor: key, Abort: true}, undo)
	case 4:
		x.token = 0
		w.run(p, &pontoonpb.ResolveRequest{Attempt: attempt, Commit: rng.IntN(2) == 0, Revision: int64(w.current + 1)}, undo)
		return ""
	default:
		x.outcome, x.revision = pontoonpb.Outcome_OUTCOME_UNKNOWN, 0
		w.run(p, &pontoonpb.ForgetRequest{Attempt: attempt, Anchor: key}, undo)
		return ""
	}
	reply, ok := resp.(interface {
		GetOutcome() pontoonpb.Outcome
		GetRevision() int64
	})
	if !ok || reply.GetOutcome() != x.outcome || reply.GetRevision() != x.revision {
		return fmt.Sprintf("got %v, want the outcome of %+v", resp, *x)
	}
	return ""
}

// TestInheritedDeletionCountsInTurns: a new leader finds out in bounded steps where a deletion continues.
func TestInheritedDeletionCountsInTurns(t *testing.T) {
	const deleted, live, piece = 200, 600, 5 << pieceGrowthMax
	w := newWorld(t)
	w.limits.DeletionPiece = piece >> pieceGrowthMax
	s, p := w.halfDeleted(deleted, live), w.load()
	d := &spanDeletion{uncounted: []storage.SpanDelete{{Span: ids.UserSpace, At: 5, Op: 7, Limit: deleted + live}}}
	turns := 0
	for ; len(d.uncounted) > 0 && turns < 100; turns++ {
		if err := p.countSpanDeletion(s, &preparedTxn{inherited: true, spanDeletion: d}); err != nil {
			t.Fatal(err)
		}
	}
	if turns != (deleted+live)/piece || len(d.left) != 1 {
		t.Fatalf("after %d turns: %+v", turns, d.left)
	}
	if got := d.left[0]; got.Op != 7+deleted || got.Limit != live || string(got.Span.Start) != string(numberedKey(deleted)) {
		t.Errorf("left: %+v", got)
	}
}

// halfDeleted returns a state whose first keys are tombstones at revision 5, followed by live keys.
func (w *world) halfDeleted(deleted, live int) *overlay.State {
	ws := storage.NewWriteSet()
	for i := range deleted + live {
		v := storage.Version{Mod: 5, Tombstone: true}
		if i >= deleted {
			v = storage.Version{Mod: 2, Create: 2, Version: 1}
		}
		ws.PutVersion(numberedKey(i), &v)
	}
	w.apply(ws)
	view := w.engine.View()
	w.t.Cleanup(func() { view.Close() })
	return new(overlay.Overlay).Over(view)
}

// TestObservePaysForTombstones: a Prepare leaves a span with many deleted keys to its coordinator.
func TestObservePaysForTombstones(t *testing.T) {
	state := newWorld(t).halfDeleted(20_000, 1)
	for _, want := range []pontoonpb.Observe_Want{pontoonpb.Observe_COUNT, pontoonpb.Observe_VALUES} {
		state.NextRequest()
		o := observer{state: state, optional: true, room: observedBytesMax, spanRoom: observedBytesMax}
		if _, err := o.observe(&pontoonpb.Observe{Span: wire.SpanToProto(ids.UserSpace), Want: want}); !errors.Is(err, eval.ErrManyWrites) {
			t.Errorf("%v: %v", want, err)
		}
	}
}

// cached is the Reads of a range whose disk is never cold.
type cached struct{}

func (cached) Prepares(ids.Attempt) []*Request     { return nil }
func (cached) Warm([]ids.Span, int64, func()) bool { return false }
