package sequencer

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// flightMax limits the exchanges in flight, except for those that NextPaced starts.
const flightMax = 2

// pendingMax limits the range leaders' requests (Joins) that wait to be sent. The pipelines of a node's ranges stay far
// below it.
const pendingMax = 1 << 17

// registrationsMax bounds the registrations of one request, and so the time for which it occupies the sequencer.
const registrationsMax = 256

// Exchanger is the client half of the protocol, one per node. Its driver
//
//  1. calls Open to begin a session, and sends the request to the sequencer,
//  2. calls Join for each request of a range leader, then Next until it returns false, and sends what Next returns
//     in order,
//  3. calls Receive for each answer, in any order, and Close when the connection failed or was silent too
//     long,
//  4. after each of these calls, gets the results with Take and delivers them in that order, one at a time.
//
// An Exchanger is not safe for concurrent use.
type Exchanger struct {
	node        ids.NodeID
	incarnation uint64

	n       uint64 // number of the newest session
	known   uint64 // the newest sequencer epoch seen
	current ids.Revision
	fresh   Fresh
	// fence is the oldest auth version (of users and roles) that the sequencer still accepts, as far as its answers
	// have said. promise is the oldest version with which this node still authorizes requests; see PromiseAuth.
	fence, promise uint64

	session *clientSession // nil between sessions
	// registered has the last registration that was sent for each range. standings has, for each range whose
	// registration the sequencer of the newest epoch has found superseded, the least term and generation that it
	// accepts. Within an epoch, standings only rise.
	registered map[ids.RangeID]held
	standings  map[ids.RangeID]Standing
	raised     uint64 // counts the changes of standings; see Result.Standings

	// State of the proofs that this node collects to show that the sequencer was not deposed; see unproven.go.
	prover    Prover // nil: the sequencer proves all responses
	authority *vouch.Authority
	lastProof *vouch.Proof
	proveNext bool
	unproven  []Delivery // results withheld until the sequencer's leadership is proven, in order

	pending []waiting
	out     []Delivery
	free    []*roundTrip
}

// clientSession is a session as the node sees it.
type clientSession struct {
	id     SessionID
	epoch  uint64 // 0 until the opening request is answered
	seq    uint64 // of the last exchange sent
	ack    uint64 // of the last answer processed
	flight []*roundTrip
	pacing time.Duration
	// promised is the greatest Request.AuthPromise sent in this session.
	promised uint64
}

// held is a range leader's registration that was sent to the sequencer.
type held struct {
	session, epoch, term uint64
	generation           ids.Generation
}

type waiting struct {
	exchange.Join
	since time.Duration
}

// roundTrip is an exchange in flight, with the range leaders' requests that it carries.
type roundTrip struct {
	seq      uint64
	wanted   int64
	joins    []exchange.Join
	answered bool
	answer   Answer

	offered, needsProof bool
	proof               *vouch.Proof
}

// Delivery is a result and the callback (Join.Done) to pass it to.
type Delivery struct {
	Done   func(exchange.Result)
	Result exchange.Result
}

// NewExchanger returns the exchanger of one process of a node.
func NewExchanger(node ids.NodeID, incarnation uint64) *Exchanger {
	return &Exchanger{node: node, incarnation: incarnation, fresh: Fresh{Floor: -1},
		registered: map[ids.RangeID]held{}, standings: map[ids.RangeID]Standing{}}
}

// Known returns the newest sequencer epoch seen. A range leader's ReadIndex is valid for an epoch only if it began
// after Known returned that epoch.
func (x *Exchanger) Known() uint64 { return x.known }

// Current returns the greatest current revision in any answer. Revisions issued from now on are greater.
func (x *Exchanger) Current() ids.Revision { return x.current }

// Fresh returns the cluster-wide values in the sequencer's latest answer, such as the compaction floor and the auth and
// settings versions.
func (x *Exchanger) Fresh() Fresh { return x.fresh }

// Session returns the session's number and epoch; ready is false until it is open.
func (x *Exchanger) Session() (n, epoch uint64, ready bool) {
	if x.session == nil {
		return x.n, 0, false
	}
	return x.n, x.session.epoch, x.session.epoch != 0
}

// Pending returns how many requests of range leaders wait to be sent.
func (x *Exchanger) Pending() int { return len(x.pending) }

// InFlight returns how many exchanges are under way.
func (x *Exchanger) InFlight() int {
	if x.session == nil {
		return 0
	}
	return len(x.session.flight)
}

// Pacing is the least time that the sequencer wants between two exchanges of this node.
func (x *Exchanger) Pacing() time.Duration {
	if x.session == nil {
		return 0
	}
	return x.session.pacing
}

// Join queues a range leader's request for the next exchange.
func (x *Exchanger) Join(now time.Duration, j exchange.Join) {
	if len(x.pending) >= pendingMax {
		x.fail(j, exchange.ErrNoSequencer)
		return
	}
	if j.Auth < x.AuthBar() {
		// No later request of its range is queued yet. So rejecting it now wastes no revisions of other requests.
		x.fail(j, exchange.ErrAuthOld)
		return
	}
	x.pending = append(x.pending, waiting{j, now})
}

// PromiseAuth declares that this node no longer authorizes requests with a version of users and roles below the given
// one. The next exchange tells the sequencer.
func (x *Exchanger) PromiseAuth(version uint64) { x.promise = max(x.promise, version) }

// AuthBar returns the oldest version of users and roles that is accepted in Join.Auth.
func (x *Exchanger) AuthBar() uint64 { return max(x.promise, x.fence) }

// Open closes the current session and returns the request that opens the next one. Range leaders' requests that were
// not sent yet stay queued.
func (x *Exchanger) Open() Request {
	x.Close()
	x.n++
	x.session = &clientSession{id: SessionID{x.node, x.incarnation, x.n}}
	return Request{Session: x.session.id}
}

// Close ends the session. The range leaders' requests that are in flight fail with ErrSessionLost. Answers that still
// arrive for the session are dropped.
func (x *Exchanger) Close() {
	s := x.session
	if s == nil {
		return
	}
	x.session = nil
	for _, e := range s.flight {
		for _, j := range e.joins {
			x.fail(j, exchange.ErrSessionLost)
		}
	}
}

// Expire fails the range leaders' requests that were queued before the given time and are still unsent.
func (x *Exchanger) Expire(before time.Duration, err error) {
	n := 0
	for n < len(x.pending) && x.pending[n].since < before {
		x.fail(x.pending[n].Join, err)
		n++
	}
	x.pending = x.pending[:copy(x.pending, x.pending[n:])]
}

func (x *Exchanger) fail(j exchange.Join, err error) {
	x.emit(&j, exchange.Result{Err: err, Session: x.n, Current: x.current, Floor: x.fresh.Floor})
}

// Next returns the next exchange to send, if range leaders' requests are queued and fewer than flightMax exchanges are
// in flight. An idle node calls it with keepAlive from time to time, to notice a failed sequencer and to refresh the
// cluster-wide values (Fresh).
func (x *Exchanger) Next(keepAlive bool) (Request, bool) { return x.next(keepAlive, flightMax) }

// NextPaced is Next with a higher limit, for a driver that paces its exchanges on a slow network.
func (x *Exchanger) NextPaced() (Request, bool) { return x.next(false, pace.InFlightMax) }

func (x *Exchanger) next(keepAlive bool, limit int) (Request, bool) {
	s := x.session
	if s == nil || s.epoch == 0 || len(s.flight) >= limit {
		return Request{}, false
	}
	keepAlive = keepAlive || s.promised < x.promise
	if len(x.pending) == 0 && !keepAlive {
		return Request{}, false
	}
	e := x.newExchange(s.seq + 1)
	req := Request{
		Session: s.id, Seq: e.seq, Epoch: s.epoch, Ack: s.ack, AuthLeast: exchange.Internal, AuthPromise: s.promised, Local: true,
	}
	n := 0
	for ; n < len(x.pending); n++ {
		w := &x.pending[n]
		if e.wanted > 0 && e.wanted+int64(w.Want) > wantedMax || len(req.Registrations) == registrationsMax {
			break // the rest stay queued for the next exchange
		}
		if err := x.admit(s, &w.Join, &req); err != nil {
			x.fail(w.Join, err)
			continue
		}
		e.joins = append(e.joins, w.Join)
		e.wanted += int64(w.Want)
		if len(w.Holders) > 0 {
			req.Conditions = append(req.Conditions, exchange.Condition{Wanted: int64(w.Want), Holders: w.Holders})
		}
		req.AuthLeast = min(req.AuthLeast, w.Auth)
		req.Local = req.Local && (w.Local || w.Want == 0)
		req.WantsActivity = req.WantsActivity || w.WantsActivity
	}
	if n == len(x.pending) {
		req.AuthPromise = x.promise // only now: the queue may have held requests authorized by older versions
	}
	rest := copy(x.pending, x.pending[n:])
	clear(x.pending[rest:])
	x.pending = x.pending[:rest]
	if len(e.joins) == 0 && !keepAlive {
		x.recycle(e)
		return Request{}, false
	}
	s.seq, s.promised = e.seq, req.AuthPromise
	s.flight = append(s.flight, e)
	req.Wanted = e.wanted
	x.offer(e, &req, keepAlive)
	return req, true
}

// admit returns an error if a range leader's request must not be sent. Otherwise it adds the leader's registration to
// req, unless this session has sent it already.
func (x *Exchanger) admit(s *clientSession, j *exchange.Join, req *Request) error {
	if j.Range == 0 {
		return nil
	}
	if err := x.standing(j); err != nil {
		return err
	}
	h := x.registered[j.Range]
	sameEpoch := h.epoch == s.epoch
	switch {
	case sameEpoch && h.term > j.Term:
		return exchange.ErrSuperseded // this node has registered a higher term itself
	case h.session == s.id.N && h.term == j.Term && h.generation >= j.Generation:
		return nil // a new generation registers again, because a merge must end the activity's extension of claims
	case j.Proven < s.epoch && !(sameEpoch && h.term == j.Term):
		return exchange.ErrNeedProof
	}
	req.Registrations = append(
		req.Registrations,
		Registration{Range: j.Range, Term: j.Term, Generation: j.Generation,
			Parent: j.Parent, ParentGeneration: j.ParentGeneration},
	)
	x.registered[j.Range] = held{session: s.id.N, epoch: s.epoch, term: j.Term, generation: j.Generation}
	return nil
}

// standing returns an error if the sequencer has reported that the request's term or range generation is superseded.
func (x *Exchanger) standing(j *exchange.Join) error {
	st, ok := x.standings[j.Range]
	switch {
	case !ok:
		return nil
	case j.Term < st.Term:
		return exchange.ErrSuperseded
	case j.Generation < st.Generation:
		return exchange.ErrBehind
	}
	return nil
}

// Receive handles the answer to request seq of session n. It reports whether the session continues.
func (x *Exchanger) Receive(n, seq uint64, a Answer) bool {
	s := x.find(n)
	switch {
	case s == nil:
		return true // from an ended session: dropped
	case a.Refusal != Served:
		x.Close()
		return false
	case seq == 0:
		return x.opened(s, a)
	case a.Epoch != s.epoch:
		x.Close()
		return false
	}
	for _, e := range s.flight {
		if e.seq == seq && !e.answered {
			e.answered, e.answer = true, a
			x.attachProof(e)
		}
	}
	x.processAnswered(s)
	return true
}

func (x *Exchanger) find(n uint64) *clientSession {
	if x.session != nil && x.session.id.N == n {
		return x.session
	}
	return nil
}

// opened handles the answer that opens a session, and records its epoch. A range leader's ReadIndex is valid for that
// epoch only if it begins afterwards.
func (x *Exchanger) opened(s *clientSession, a Answer) bool {
	switch {
	case s.epoch != 0:
		return true // a second answer to the same request
	case a.Epoch < x.known || a.Epoch == 0:
		x.Close()
		return false
	case a.Epoch > x.known:
		x.known, x.authority = a.Epoch, nil
		clear(x.standings)
		clear(x.registered)
	}
	s.epoch = a.Epoch
	x.note(s, a)
	return true
}

// processAnswered processes the answers that have arrived, in order, up to the first gap.
func (x *Exchanger) processAnswered(s *clientSession) {
	for i := 0; i < len(s.flight); {
		e := s.flight[i]
		if !e.answered {
			return
		}
		s.flight = append(s.flight[:i], s.flight[i+1:]...)
		x.process(s, e)
		x.recycle(e)
	}
}

// process delivers one answer. It first records superseded registrations, then serves the requests for revisions, and
// then those that only confirm leadership. So when a confirmation arrives, its range already knows all revisions of
// this answer and of earlier ones.
func (x *Exchanger) process(s *clientSession, e *roundTrip) {
	x.note(s, e.answer)
	s.ack = e.seq
	first, lapsed := e.answer.Current+1, e.answer.Lapsed
	for i := range e.joins {
		j := &e.joins[i]
		if len(j.Holders) > 0 && len(lapsed) > 0 {
			if lapsed[0] {
				j.Want = 0
			} else {
				j.Holders = nil // they are verified
			}
			lapsed = lapsed[1:]
		}
		if j.Want > 0 {
			x.deliver(s, j, e, first)
			first += ids.Revision(j.Want)
		}
	}
	x.confirm(s, e)
}

func (x *Exchanger) confirm(s *clientSession, e *roundTrip) {
	for i := range e.joins {
		if j := &e.joins[i]; j.Want == 0 {
			x.deliver(s, j, e, 0)
		}
	}
}

// deliver queues the result of one range leader's request. The answer is valid for the range unless the sequencer has
// reported its registration as superseded. The registration was sent with this exchange or with an earlier one of the
// session.
func (x *Exchanger) deliver(s *clientSession, j *exchange.Join, e *roundTrip, first ids.Revision) {
	a := &e.answer
	if err := x.standing(j); err != nil && j.Range != 0 {
		x.fail(*j, err)
		return
	}
	if a.AuthOld && (j.Want > 0 || j.Auth < a.AuthFence) {
		x.fail(*j, exchange.ErrAuthOld)
		return
	}
	if len(j.Holders) > 0 {
		x.fail(*j, exchange.ErrLapsed)
		return
	}
	x.emit(j, exchange.Result{
		Session: s.id.N, Epoch: s.epoch, Current: a.Current, First: first, Floor: x.fresh.Floor, Keep: x.fresh.Keep,
		Fence: a.AuthFence, Proof: e.proof, Standings: x.raised, Activity: a.Activity,
	})
}

// note stores the values of an answer that concern the whole node.
func (x *Exchanger) note(s *clientSession, a Answer) {
	x.current = max(x.current, a.Current)
	x.fresh.Floor = max(x.fresh.Floor, a.Fresh.Floor)
	x.fresh.AuthRevision = max(x.fresh.AuthRevision, a.Fresh.AuthRevision)
	x.fresh.AuthVersion = max(x.fresh.AuthVersion, a.Fresh.AuthVersion)
	x.fresh.SettingsVersion = max(x.fresh.SettingsVersion, a.Fresh.SettingsVersion)
	x.fresh.FloorsVersion = max(x.fresh.FloorsVersion, a.Fresh.FloorsVersion)
	x.fence = max(x.fence, a.AuthFence)
	x.fresh.Keep = a.Fresh.Keep // answers are processed in their order
	s.pacing = a.Pacing
	for _, st := range a.Standings {
		old := x.standings[st.Range]
		x.standings[st.Range] = Standing{st.Range, max(st.Term, old.Term), max(st.Generation, old.Generation)}
		if x.standings[st.Range] != old {
			x.raised++
		}
	}
}

// Take moves the results that are ready to buf.
func (x *Exchanger) Take(buf []Delivery) []Delivery {
	x.releaseProven()
	buf = append(buf, x.out...)
	clear(x.out)
	x.out = x.out[:0]
	return buf
}

func (x *Exchanger) newExchange(seq uint64) *roundTrip {
	if n := len(x.free); n > 0 {
		e := x.free[n-1]
		x.free = x.free[:n-1]
		e.seq = seq
		return e
	}
	return &roundTrip{seq: seq}
}

func (x *Exchanger) recycle(e *roundTrip) {
	clear(e.joins)
	*e = roundTrip{joins: e.joins[:0]}
	if len(x.free) <= pace.InFlightMax {
		x.free = append(x.free, e)
	}
}
