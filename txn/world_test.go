package txn

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// world is a cluster in memory, as transactions see it. Its ranges follow the protocol. Its network loses,
// delays and repeats messages. State is stored by key, so bounds and leaders of ranges may change at any
// time. An entry is committed when it is evaluated; the network simulates entries that never reach the log,
// and lost answers.
type world struct {
	faults faults
	begun  time.Time
	slowTo map[string]time.Duration // "node:key": how much longer a Prepare takes
	// forgetCommit loses the answer to the first Commit. Before the Commit is sent again, the outcome is
	// resolved and forgotten.
	forgetCommit bool
	// abortForgotten makes that take 12 s. Then another node asks for an abort.
	abortForgotten bool
	configure      func(*Config) // the first incarnation of a node
	race           *race         // nil: comparisons follow the state
	leases         *worldLeases  // nil: there are no leases
	noReaders      bool          // no reader waits for a lock
	leaderless     ids.Span      // no step is ever sent to these keys
	unlocatable    ids.Span      // Locate fails for these keys
	routeLost      bool          // it blocks instead, and no route is cached for them
	routeCached    atomic.Bool   // Locate finds the unlocatable keys once more
	// intercept sees each step before it is sent. If it returns true, the step ends with its error.
	intercept func(ctx context.Context, key []byte, req, reply proto.Message) (bool, error)

	mu       sync.Mutex
	rnd      *rand.Rand
	current  ids.Revision
	token    uint64
	bounds   [][]byte // where ranges begin, in order; range i+1 of the id space
	leaders  map[string]ids.NodeID
	locks    []*lock
	waiters  []*waiter
	outcomes map[ids.Attempt]*pontoonpb.OutcomeRecord
	born     map[ids.Attempt]time.Time // when an outcome was first seen
	finished map[ids.Attempt]ids.Revision
	latest   map[string]storage.Version
	history  []event
	nodes    map[ids.NodeID]*node
	steps    map[pontoonpb.RangeCall_Kind]int // calls of Net.Step

	// The checks use these. A decision is final, and no later one may contradict it.
	decided map[ids.Attempt]decision
	unsure  map[string]bool // attempts and parts whose Prepare had an unknown outcome
	wrong   []string
}

// faults configures the faults of the network.
type faults struct {
	lost, slow, refuse, nodeCalls float64       // probabilities
	delay                         time.Duration // of a message, at most
	dieAt                         float64       // probability that a node dies at a point of an attempt
	cutAt                         float64       // that it is cut off for a while there
	cutFor                        time.Duration
	large                         float64 // that a range finds a part too large to return
	restless                      bool    // leaders and bounds change
	batches                       bool    // coordinators batch transactions, and send short lists
}

type event struct {
	revision ids.Revision
	op       uint32
	key      string
	version  storage.Version
	attempt  ids.Attempt
}

type decision struct {
	commit       bool
	revision     ids.Revision
	at           time.Time
	participants []ids.Span
}

// lock is a PreparedRecord at a leader.
type lock struct {
	attempt      ids.Attempt
	age          ids.Age
	anchor       []byte
	participants []ids.Span
	span         ids.Span
	locks        []*pontoonpb.TxnLock
	token        uint64
	promised     ids.Revision // the record's p
	commitAfter  ids.Revision // p, or a higher value that it was raised to
	seen         time.Time    // by its leader
	revoke       *pontoonpb.LeaseName
}

// waiter is a Prepare, or a plain write, that waits for locks.
type waiter struct {
	attempt  ids.Attempt
	age      ids.Age
	locks    []*pontoonpb.TxnLock
	relock   func() []*pontoonpb.TxnLock // nil: they do not change
	grant    func()
	refuse   func(err error)
	since    time.Time
	patience time.Duration // 0: none
	stuck    func()        // refuses it when its patience ends
}

type node struct {
	w       *world
	id      ids.NodeID
	number  uint64 // incarnation
	svc     *Service
	process context.Context // ends when the node starts again
	replace context.CancelFunc
	dead    bool
	died    time.Time
	cut     time.Time // until then no message reaches or leaves it
	cutFrom time.Time
	bounds  [][]byte // the routes that it has cached
}

func newWorld(seed uint64, f faults, nodes int, bounds ...string) *world {
	w := &world{
		faults: f, begun: time.Now(), rnd: rand.New(rand.NewPCG(seed, 1)), current: 1,
		leaders: map[string]ids.NodeID{}, outcomes: map[ids.Attempt]*pontoonpb.OutcomeRecord{},
		born: map[ids.Attempt]time.Time{}, finished: map[ids.Attempt]ids.Revision{}, latest: map[string]storage.Version{},
		nodes: map[ids.NodeID]*node{}, decided: map[ids.Attempt]decision{}, unsure: map[string]bool{},
		steps: map[pontoonpb.RangeCall_Kind]int{},
	}
	w.bounds = [][]byte{ids.UserSpace.Start}
	for _, b := range bounds {
		w.bounds = append(w.bounds, ids.UserKey([]byte(b)))
	}
	for i := range nodes {
		w.boot(ids.NodeID(i+1), 1)
	}
	return w
}

// boot starts a node's service. The world must not be locked.
func (w *world) boot(id ids.NodeID, incarnation uint64) {
	n := &node{w: w, id: id, number: incarnation}
	cfg := Config{Node: id, Incarnation: incarnation, Clock: clock.NewVirtual(1, time.Hour), Step: n.at}
	cfg.View = n.view
	if w.configure != nil && incarnation == 1 {
		w.configure(&cfg)
	}
	svc, err := newService(cfg, n, n)
	if err != nil {
		panic(err)
	}
	n.svc = svc
	w.mu.Lock()
	defer w.mu.Unlock()
	n.bounds = w.bounds
	n.process, n.replace = context.WithCancel(context.Background())
	if old := w.nodes[id]; old != nil {
		old.replace()
	}
	w.nodes[id] = n
}

// at is the service's Step. It kills nodes, or cuts them off, at points of the protocol.
func (n *node) at(point string, _ ids.Attempt) {
	w := n.w
	cutAt := w.faults.cutAt
	if point == PointBeforeCommit {
		cutAt *= 5
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if n.dead {
		return
	}
	switch roll := w.rnd.Float64(); {
	case roll < w.faults.dieAt:
		w.killLocked(n)
	case roll < w.faults.dieAt+cutAt:
		n.cutFrom = time.Now().Add(time.Duration(w.rnd.IntN(10)) * time.Millisecond)
		n.cut = n.cutFrom.Add(w.faults.cutFor)
	}
}

func (w *world) killLocked(n *node) {
	n.dead, n.died = true, time.Now()
	go func() {
		_ = n.svc.Close()
		time.Sleep(time.Duration(w.roll(6000)) * time.Millisecond)
		w.boot(n.id, n.number+1)
	}()
}

func (w *world) roll(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rnd.IntN(n)
}

func (w *world) chance(p func(*faults) float64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rnd.Float64() < p(&w.faults)
}

func (w *world) failLocked(format string, args ...any) {
	w.wrong = append(w.wrong, fmt.Sprintf("%v: ", time.Since(w.begun))+fmt.Sprintf(format, args...))
}

// ---- ranges

// owner returns the range of a key, given the bounds.
func owner(bounds [][]byte, key []byte) (i int, span ids.Span) {
	i = sort.Search(len(bounds), func(i int) bool { return bytes.Compare(key, bounds[i]) < 0 }) - 1
	span = ids.Span{Start: bounds[i], End: ids.UserSpace.End}
	if i+1 < len(bounds) {
		span.End = bounds[i+1]
	}
	return i, span
}

// leaderLocked returns the service of the node that leads a key's range, or nil if the node is gone.
func (w *world) leaderLocked(key []byte) (ids.RangeID, *node) {
	i, span := owner(w.bounds, key)
	at := string(span.Start)
	n := w.nodes[w.leaders[at]]
	if n == nil || n.dead && time.Since(n.died) > 500*time.Millisecond {
		alive := slices.DeleteFunc(slices.Sorted(maps.Keys(w.nodes)), func(id ids.NodeID) bool { return w.nodes[id].dead })
		if len(alive) == 0 {
			return ids.RangeID(i + 1), nil
		}
		n = w.nodes[alive[w.rnd.IntN(len(alive))]]
		w.leaders[at] = n.id
		w.newTermLocked(span)
	}
	return ids.RangeID(i + 1), n
}

// newTermLocked simulates a new leader. It has loaded the records, and no request waits there yet.
func (w *world) newTermLocked(span ids.Span) {
	for _, l := range w.locks {
		if span.Contains(l.span.Start) {
			l.seen = time.Now()
		}
	}
	var keep []*waiter
	for _, x := range w.waiters {
		if span.Contains(x.locks[0].Span.Start) {
			x.refuse(&ids.NotAppendedError{Reason: "the term has ended"})
		} else {
			keep = append(keep, x)
		}
	}
	w.waiters = keep
}

func conflict(a, b []*pontoonpb.TxnLock) bool {
	for _, x := range a {
		for _, y := range b {
			if (x.Exclusive || y.Exclusive) && wire.SpanFromProto(x.Span).Overlaps(wire.SpanFromProto(y.Span)) {
				return true
			}
		}
	}
	return false
}

// waitLocked grants x as soon as it does not have to wait for any lock or older waiter.
func (w *world) waitLocked(x *waiter) {
	x.since = time.Now()
	w.waiters = append(w.waiters, x)
	w.grantLocked()
}

func (w *world) grantLocked() {
	for again := true; again; {
		again = false
		for i, x := range w.waiters {
			if x.relock != nil {
				x.locks = x.relock()
			}
			blocked := slices.ContainsFunc(w.locks, func(l *lock) bool { return conflict(x.locks, l.locks) }) ||
				slices.ContainsFunc(w.waiters, func(y *waiter) bool {
					return y != x && y.age.Compare(x.age) < 0 && conflict(x.locks, y.locks)
				})
			if !blocked {
				w.waiters = slices.Delete(w.waiters, i, i+1)
				x.grant()
				again = true
				break
			}
		}
	}
}

// scanLocked calls fn for the live keys of a span in order.
func (w *world) scanLocked(span ids.Span, fn func(key string, v storage.Version)) {
	for _, key := range slices.Sorted(maps.Keys(w.latest)) {
		if v := w.latest[key]; span.Contains([]byte(key)) && !v.Tombstone {
			fn(key, v)
		}
	}
}

// handleLocked evaluates a step at the range that owns key; done may be called later.
func (w *world) handleLocked(key []byte, m proto.Message, done func(proto.Message, error)) {
	_, span := owner(w.bounds, key)
	covers := func(spans ...*pontoonpb.KeySpan) bool {
		for _, s := range spans {
			if s != nil && !span.Covers(wire.SpanFromProto(s)) {
				return false
			}
		}
		return true
	}
	wrong := &ids.WrongRangeError{}
	switch r := m.(type) {
	case *pontoonpb.PrepareRequest:
		if !covers(r.RevokeSpan) {
			done(nil, wrong)
			return
		}
		for _, l := range r.Locks {
			if !covers(l.Span) {
				done(nil, wrong)
				return
			}
		}
		for _, o := range r.Observe {
			if !covers(o.Span) {
				done(nil, wrong)
				return
			}
		}
		if r.ObserveBytes == 0 && w.largeLocked(r) {
			done(nil, status.Error(codes.ResourceExhausted, "the transaction would read too much"))
			return
		}
		w.prepareLocked(r, done)
	case *pontoonpb.CommitRequest:
		done(w.commitLocked(r), nil)
	case *pontoonpb.FinishRequest:
		done(w.finishLocked(r), nil)
	case *pontoonpb.ResolveRequest:
		if !covers(r.Span) {
			done(nil, wrong)
			return
		}
		done(&pontoonpb.ResolveReply{Dropped: w.resolveLocked(r)}, nil)
	case *pontoonpb.RevokeHereRequest:
		if !covers(r.Span) {
			done(nil, wrong)
			return
		}
		w.revokeHereLocked(r, done)
	case *pontoonpb.QueryRequest:
		done(w.queryLocked(r), nil)
	case *pontoonpb.ForgetRequest:
		w.forgetLocked(wire.AttemptFromProto(r.Attempt))
		done(&pontoonpb.ForgetReply{}, nil)
	case *pontoonpb.YieldRequest:
		w.yieldLocked(wire.AttemptFromProto(r.Attempt), span)
		done(&pontoonpb.YieldReply{}, nil)
	default:
		panic(fmt.Sprintf("%T", m))
	}
}

func (w *world) lockOf(a ids.Attempt, span ids.Span) *lock {
	for _, l := range w.locks {
		if l.attempt == a && span.Contains(l.span.Start) {
			return l
		}
	}
	return nil
}

func (w *world) prepareLocked(r *pontoonpb.PrepareRequest, done func(proto.Message, error)) {
	refuse := func(reason string) { done(&pontoonpb.PrepareReply{Refused: true, Reason: reason}, nil) }
	a := wire.AttemptFromProto(r.Attempt)
	if w.outcomes[a] != nil || w.rnd.Float64() < w.faults.refuse {
		refuse("no locks are taken now")
		return
	}
	l := &lock{
		attempt: a, age: wire.AgeFromProto(r.Age), anchor: r.Anchor, participants: wire.SpansFromProto(r.Participants),
		locks: r.Locks, revoke: r.Revoke,
	}
	var spans []ids.Span
	for _, x := range r.Locks {
		spans = append(spans, wire.SpanFromProto(x.Span))
	}
	if l.span = ids.Hull(spans...); r.Revoke != nil {
		l.span = wire.SpanFromProto(r.RevokeSpan)
	}
	locks, skipped := w.skipLocked(r)
	if len(skipped) > 0 && len(locks) == 0 {
		done(&pontoonpb.PrepareReply{Skipped: skipped}, nil)
		return
	}
	var leases worldLeasePart
	relock := func() []*pontoonpb.TxnLock {
		leases = w.leasePartLocked(r)
		return append(slices.Clip(locks), leases.locks...)
	}
	waited := false
	w.waitLocked(&waiter{
		attempt: a, age: l.age, locks: relock(), relock: relock, refuse: func(err error) {
			if err != nil {
				done(nil, err)
			} else {
				refuse("an older one waits")
			}
		},
		patience: time.Duration(r.LockWaitMs) * time.Millisecond,
		stuck:    func() { done(&pontoonpb.PrepareReply{Refused: true, Stuck: true}, nil) },
		grant: func() {
			if _, owned := owner(w.bounds, l.span.Start); w.lockOf(a, owned) != nil {
				done(nil, &ids.WrongRangeError{}) // the coordinator saw two ranges that are one now
				return
			}
			l.locks = relock()
			w.token++
			l.token, l.promised, l.commitAfter, l.seen = w.token, w.current, w.current, time.Now()
			w.locks = append(w.locks, l)
			reply := &pontoonpb.PrepareReply{Token: l.token, Floor: int64(l.commitAfter), Current: int64(w.current), Waited: waited,
				NoLease: leases.absent, Revoked: leases.found, Skipped: skipped}
			for _, o := range r.Observe {
				seen := &pontoonpb.Observation{}
				w.scanLocked(wire.SpanFromProto(o.Span), func(key string, v storage.Version) {
					seen.Count++
					if o.Want == pontoonpb.Observe_COUNT {
						return
					}
					rec := &pontoonpb.Record{Key: []byte(key), Create: int64(v.Create), Mod: int64(v.Mod), Version: v.Version, Lease: v.Lease}
					if o.Want == pontoonpb.Observe_VALUES {
						rec.Value = v.Value
					}
					seen.Records = append(seen.Records, rec)
				})
				reply.Observations = append(reply.Observations, seen)
			}
			if r.ObserveBytes > 0 && w.largeLocked(r) {
				reply.Observations = nil
			}
			done(reply, nil)
		},
	})
	waited = true
}

// largeLocked decides whether the keys of a Prepare count as too large.
func (w *world) largeLocked(r *pontoonpb.PrepareRequest) bool {
	return w.faults.large > 0 && len(r.Observe) > 0 && w.rnd.Float64() < w.faults.large
}

// partsLocked splits participants at the bounds of ranges, because adjacent participants are named as one.
func (w *world) partsLocked(participants []ids.Span) (out []ids.Span) {
	for _, p := range participants {
		for !p.Empty() {
			_, span := owner(w.bounds, p.Start)
			out = append(out, p.Intersect(span))
			p.Start = span.End
		}
	}
	return out
}

// allLockedLocked checks that all locks of an attempt still hold when it is about to be committed.
func (w *world) allLockedLocked(a ids.Attempt, participants []ids.Span, what string) {
	for _, p := range w.partsLocked(participants) {
		if w.lockOf(a, p) == nil {
			w.failLocked("%v is %s while %v is not locked", a, what, p)
		}
	}
}

func (w *world) decideLocked(a ids.Attempt, d decision) {
	d.at = time.Now()
	old, ok := w.decided[a]
	if ok && old.commit && !d.commit && !slices.ContainsFunc(w.locks, func(l *lock) bool { return l.attempt == a }) {
		return // a late question, after the outcome was forgotten: the record does no harm
	}
	if ok && (old.commit || d.commit) {
		w.failLocked("%v is decided twice: %+v, %+v", a, old, d)
	}
	w.decided[a] = d
}

func (w *world) commitLocked(r *pontoonpb.CommitRequest) *pontoonpb.CommitReply {
	a := wire.AttemptFromProto(r.Attempt)
	if o := w.outcomes[a]; o != nil {
		if o.Committed {
			return committedAt(o.Revision)
		}
		return &pontoonpb.CommitReply{Outcome: pontoonpb.Outcome_OUTCOME_ABORTED}
	}
	_, span := owner(w.bounds, r.Anchor)
	l := w.lockOf(a, span)
	if l == nil || l.token != r.Token {
		return &pontoonpb.CommitReply{Outcome: pontoonpb.Outcome_OUTCOME_UNKNOWN}
	}
	participants := wire.SpansFromProto(r.Participants)
	w.allLockedLocked(a, participants, "committed")
	w.writesLockedLocked(a, r.Effects)
	for _, p := range w.partsLocked(participants) {
		if l := w.lockOf(a, p); l != nil && int64(l.promised) > r.Floor {
			w.failLocked("%v commits with floor %d, but a participant promised %d", a, r.Floor, l.promised)
		}
	}
	w.current++
	rev := w.current // requests that wait for the locks get later revisions
	w.current += ids.Revision(r.ExtraRevisions)
	w.decideLocked(a, decision{commit: true, revision: rev, participants: participants})
	w.outcomes[a] = &pontoonpb.OutcomeRecord{
		Attempt: r.Attempt, Anchor: r.Anchor, Committed: true, Revision: int64(rev), Participants: r.Participants,
		Effects: r.Effects,
	}
	w.born[a] = time.Now()
	for _, e := range r.Effects {
		if span.Covers(wire.SpanFromProto(e.Span)) {
			w.applyLocked(a, e, rev)
		}
	}
	w.dropLocked(l)
	w.unlockLocked(l)
	return committedAt(int64(rev))
}

func (w *world) finishLocked(r *pontoonpb.FinishRequest) *pontoonpb.FinishReply {
	a := wire.AttemptFromProto(r.Attempt)
	if o := w.outcomes[a]; o != nil {
		if o.Committed {
			w.failLocked("%v is finished, but committed", a)
		}
		return &pontoonpb.FinishReply{Outcome: pontoonpb.Outcome_OUTCOME_ABORTED, Revision: int64(w.finished[a])}
	}
	_, span := owner(w.bounds, r.Anchor)
	l := w.lockOf(a, span)
	if l == nil || l.token != r.Token {
		return &pontoonpb.FinishReply{Outcome: pontoonpb.Outcome_OUTCOME_UNKNOWN}
	}
	w.allLockedLocked(a, wire.SpansFromProto(r.Participants), "finished")
	w.finished[a] = w.current
	if r.DropLease {
		w.dropLocked(l)
	}
	w.abortedLocked(a, r.Anchor, r.Participants)
	return &pontoonpb.FinishReply{Outcome: pontoonpb.Outcome_OUTCOME_ABORTED, Revision: int64(w.finished[a])}
}

// abortedLocked appends Aborted at the anchor.
func (w *world) abortedLocked(a ids.Attempt, anchor []byte, participants []*pontoonpb.KeySpan) {
	w.decideLocked(a, decision{participants: wire.SpansFromProto(participants)})
	w.outcomes[a] = &pontoonpb.OutcomeRecord{Attempt: wire.AttemptToProto(a), Anchor: anchor, Participants: participants}
	w.born[a] = time.Now()
	_, span := owner(w.bounds, anchor)
	w.yieldLocked(a, span)
	if l := w.lockOf(a, span); l != nil {
		w.unlockLocked(l)
	}
}

func (w *world) unlockLocked(l *lock) {
	w.locks = slices.DeleteFunc(w.locks, func(o *lock) bool { return o == l })
	w.grantLocked()
}

func (w *world) applyLocked(a ids.Attempt, e *pontoonpb.Effects, r ids.Revision) {
	for _, t := range e.GetWrites() {
		v := storage.Version{Mod: r + ids.Revision(t.ModOffset), Create: ids.Revision(t.Create), Version: t.Version, Lease: t.Lease, Op: t.Op,
			Tombstone: t.Tombstone, Value: t.Value}
		if v.Create == 0 && !v.Tombstone {
			v.Create = r + ids.Revision(t.CreateOffset)
		}
		w.writeLocked(a, string(t.Key), v)
	}
	for _, d := range e.GetDeletes() {
		op, n := d.Op, int64(0)
		w.scanLocked(wire.SpanFromProto(d.Span), func(key string, _ storage.Version) {
			w.writeLocked(a, key, storage.Version{Mod: r, Tombstone: true, Op: op})
			op++
			n++
		})
		if n != d.Count {
			w.failLocked("%v deletes %d keys of %v, and had counted %d", a, n, wire.SpanFromProto(d.Span), d.Count)
		}
	}
}

func (w *world) writeLocked(a ids.Attempt, key string, v storage.Version) {
	if old := w.latest[key]; old.Mod > v.Mod || old.Mod == v.Mod && old.Op >= v.Op {
		w.failLocked("%v writes %q at %d after %d", a, key, v.Mod, old.Mod)
	}
	w.leaseWriteLocked(a, key, v)
	w.latest[key] = v
	w.history = append(w.history, event{v.Mod, v.Op, key, v, a})
}

func (w *world) resolveLocked(r *pontoonpb.ResolveRequest) (dropped bool) {
	a, span := wire.AttemptFromProto(r.Attempt), wire.SpanFromProto(r.Span)
	l := w.lockOf(a, span)
	if l == nil {
		return false
	}
	d, decided := w.decided[a]
	switch {
	case r.Commit && !(decided && d.commit && int64(d.revision) == r.Revision):
		w.failLocked("%v is resolved as committed at %d, which it is not: %+v", a, r.Revision, d)
	case r.Commit && r.AuthFence != fenceAt(r.Revision):
		w.failLocked("%v is resolved without the auth fence of its outcome", a)
	case !r.Commit && d.commit:
		w.failLocked("%v is resolved as aborted, but committed at %d", a, d.revision)
	}
	if r.Commit {
		if ids.Revision(r.Revision) <= l.commitAfter {
			w.failLocked("%v: committed at %d, not above %d, at %v", a, r.Revision, l.commitAfter, l.span)
		}
		w.applyLocked(a, r.Effects, ids.Revision(r.Revision))
	}
	if r.Commit || r.DropLease {
		w.dropLocked(l)
	}
	w.unlockLocked(l)
	return r.DropLease
}

func (w *world) queryLocked(r *pontoonpb.QueryRequest) *pontoonpb.QueryReply {
	a := wire.AttemptFromProto(r.Attempt)
	o := w.outcomes[a]
	_, span := owner(w.bounds, r.Anchor)
	switch l := w.lockOf(a, span); {
	case o != nil && o.Committed:
		reply := &pontoonpb.QueryReply{
			Outcome: pontoonpb.Outcome_OUTCOME_COMMITTED, Revision: o.Revision, Effects: &pontoonpb.Effects{Span: r.Span},
			AuthFence: fenceAt(o.Revision),
		}
		for _, e := range o.Effects {
			if want := wire.SpanFromProto(r.Span); wire.SpanFromProto(e.Span).Overlaps(want) {
				e = cutEffects(e, want)
				reply.Effects.Writes = append(reply.Effects.Writes, e.Writes...)
				reply.Effects.Deletes = append(reply.Effects.Deletes, e.Deletes...)
			}
		}
		return reply
	case o != nil:
	case r.Abort:
		w.abortedLocked(a, r.Anchor, r.Participants)
	case l != nil:
		return &pontoonpb.QueryReply{Outcome: pontoonpb.Outcome_OUTCOME_UNDECIDED, Revision: int64(w.current)}
	default:
		return &pontoonpb.QueryReply{Outcome: pontoonpb.Outcome_OUTCOME_UNKNOWN}
	}
	return &pontoonpb.QueryReply{Outcome: pontoonpb.Outcome_OUTCOME_ABORTED}
}

func (w *world) forgetLocked(a ids.Attempt) {
	o := w.outcomes[a]
	if o == nil {
		return
	}
	for _, l := range w.locks {
		if l.attempt == a && o.Committed {
			w.failLocked("%v is forgotten while %v is locked", a, l.span)
		}
	}
	delete(w.outcomes, a)
	delete(w.born, a)
}

// forgetNowLocked spreads the outcome of a Commit and forgets it.
func (w *world) forgetNowLocked(r *pontoonpb.CommitRequest) {
	w.forgetCommit = false
	a := wire.AttemptFromProto(r.Attempt)
	for _, e := range r.Effects {
		w.resolveLocked(&pontoonpb.ResolveRequest{Attempt: r.Attempt, Span: e.Span, Commit: true,
			Revision: w.outcomes[a].Revision, Effects: e})
	}
	w.forgetLocked(a)
	if w.abortForgotten {
		w.abortedLocked(a, r.Anchor, r.Participants)
	}
}

func (w *world) yieldLocked(a ids.Attempt, span ids.Span) {
	for i, x := range w.waiters {
		if x.attempt == a && span.Contains(x.locks[0].Span.Start) {
			w.waiters = slices.Delete(w.waiters, i, i+1)
			x.refuse(nil)
			w.grantLocked()
			return
		}
	}
}

// ---- what the leaders do without a request

// tick is called every 10 ms until the world ends.
func (w *world) tick(n int) {
	w.mu.Lock()
	var calls []func()
	tell := func(key []byte, f func(r ids.RangeID, s *Service)) {
		if r, n := w.leaderLocked(key); n != nil && !n.dead {
			calls = append(calls, func() { f(r, n.svc) })
		}
	}
	now := time.Now()
	for _, x := range slices.Clone(w.waiters) {
		if now.Sub(x.since) > 5*time.Second {
			w.waiters = slices.DeleteFunc(w.waiters, func(y *waiter) bool { return y == x })
			x.refuse(nil)
			continue
		}
		if x.patience > 0 && now.Sub(x.since) > x.patience {
			w.waiters = slices.DeleteFunc(w.waiters, func(y *waiter) bool { return y == x })
			x.stuck()
			continue
		}
		if n%5 != 0 {
			continue
		}
		for _, l := range w.locks {
			if l.age.Compare(x.age) > 0 && conflict(l.locks, x.locks) {
				tell(l.span.Start, func(_ ids.RangeID, s *Service) { s.Wound(l.attempt) })
			}
		}
	}
	w.grantLocked()
	for _, l := range w.locks {
		age := now.Sub(l.seen)
		b := rangegroup.Blocked{Attempt: l.attempt, Anchor: l.anchor, Participants: l.participants,
			Spans: []ids.Span{l.span}, Age: age, Expired: age > 2*time.Second}
		if b.Expired && n%20 == 0 || n%3 == 0 && w.rnd.IntN(4) == 0 {
			if w.rnd.IntN(2) == 0 && !w.noReaders {
				b.At = w.current
			}
			tell(l.span.Start, func(r ids.RangeID, s *Service) {
				b.Range = r
				s.Blocked(b)
			})
		}
	}
	if n%50 == 0 {
		for a, o := range w.outcomes {
			u := rangegroup.Unforgotten{Attempt: a, Anchor: o.Anchor, Committed: o.Committed, Revision: ids.Revision(o.Revision),
				Participants: wire.SpansFromProto(o.Participants), Age: now.Sub(w.born[a])}
			if u.Age > 300*time.Millisecond {
				tell(o.Anchor, func(r ids.RangeID, s *Service) {
					u.Range = r
					s.Unforgotten(u)
				})
			}
		}
	}
	if w.faults.restless && n%60 == 0 {
		w.moveLocked()
	}
	w.mu.Unlock()
	for _, f := range calls {
		f()
	}
}

// moveLocked changes a leader, or the bounds of ranges without locks.
func (w *world) moveLocked() {
	i := w.rnd.IntN(len(w.bounds))
	_, span := owner(w.bounds, w.bounds[i])
	both := span // with the left neighbour
	if i > 0 {
		both.Start = w.bounds[i-1]
	}
	busy := slices.ContainsFunc(w.locks, func(l *lock) bool { return both.Overlaps(l.span) })
	switch w.rnd.IntN(6) {
	case 0:
		delete(w.leaders, string(span.Start))
		w.leaderLocked(span.Start)
		w.newTermLocked(span)
	case 1:
		key := ids.UserKey([]byte{'a' + byte(w.rnd.IntN(26))})
		if span.Contains(key) && !bytes.Equal(key, span.Start) && !busy && len(w.bounds) < 8 {
			w.newTermLocked(span)
			w.bounds = slices.Insert(slices.Clone(w.bounds), i+1, key)
		}
	case 2:
		if i > 0 && !busy {
			w.newTermLocked(both)
			w.bounds = slices.Delete(slices.Clone(w.bounds), i, i+1)
		}
	}
}
