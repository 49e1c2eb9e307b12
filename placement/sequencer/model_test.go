package sequencer

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The model test runs real Machines and Exchangers with a small raft for the placement group and for two
// ranges, and with small range leaders. A seeded scheduler drives them in one goroutine, under virtual time.
// See TestModel and TestEveryRuleIsNeeded.

const modelD = 1000 * time.Millisecond

// laneRules switch off rules for the range leaders and the world around this package. Each comment has the
// rule.
type laneRules struct {
	clockStops  bool // the lease's clock runs on while a machine is suspended
	staleProof  bool // a proof counts for an epoch only if it began after the epoch was learnt
	noInFlight  bool // a confirmation is used only after every revision delivered before it was appended
	noStop      bool // a leader that learns it is superseded stops for its term
	earlyChange bool // a change of users and roles is answered after an exchange that began after its commit
	// a read is checked again if its exchange had a fence above the version that permitted it
	readsPass  bool
	earlyGrant bool // a change that only gives is answered after such an exchange, too
	// A refusal rests on a copy as new as an exchange that began after the request came.
	refuseAtOnce bool
	// These need Config.Quorum:
	noMajority   bool // a proof needs the answers of a majority of the placement group
	earlyNumbers bool // revisions leave the sequencer only after their proof
	// askers is no broken rule: nodes offer to prove responses. It needs Config.Quorum.
	askers bool
	unprovenRules
}

type world struct {
	rng                   *rand.Rand
	lane                  laneRules
	now                   time.Duration
	event                 int
	nodes                 [3]*wnode
	groups                [3]*group
	conns                 []*conn
	ops                   int
	given                 map[ids.Revision]bool
	acked                 ids.Revision // greatest revision acknowledged to a client
	serves                []serve
	quorum                bool
	bound                 ids.Revision // of the transaction that was prepared last
	unaware, unawareUntil int          // see depose
	// unproven has revisions that left the sequencer before the proof with that number
	// (laneRules.earlyNumbers).
	unproven map[ids.Revision]uint64
	// Versions of users and roles. version counts all changes, and changed is the last one that took
	// something away. held and granted are the greatest of either kind whose change was answered.
	version, changed, held, granted uint64
	viol                            string
	trace                           *strings.Builder
	count                           struct{ acks, serves, epochs, superseded, held, stale, refused, unproven int }
}

type wnode struct {
	paused, cut, down bool
	rate              int64 // local time per 1000 of true time
	skew              time.Duration
	m                 *Machine
	state             State
	// versions that its placement replica has applied: the newest, and the last that took
	auth, taken uint64
	copy        uint64 // version by which it permits requests
	x           *Exchanger
	boot        uint64
	read        time.Duration // the last time that it read from its clock
	conn        *conn
	proof       uint64 // of the sequencer's leadership, under way; 0: none
	proofTerm   uint64
	prover      *modelProver
	untold      bool // its replica has promised a term that its Machine does not know
}

// conn carries one session. It may outlive the session, and then still contains late requests and answers.
type conn struct {
	writes   map[uint64]int64 // revisions wanted by exchanges that request nothing else
	n        uint64
	from, to int
	boot     [2]uint64
	req      []Request
	resp     []reply
	closed   bool // the node closed the session
}

type reply struct {
	seq uint64
	a   Answer
}

type tag struct {
	c   *conn
	seq uint64
}

type op struct {
	id    int
	floor ids.Revision // greatest revision acknowledged before it began
	done  bool
	auth  uint64 // the version of users and roles that permitted it
	held  uint64 // the greatest version whose change was answered before it joined

	bound      ids.Revision // of a Commit
	registered uint64       // the greatest term of its range that had registered before it joined
	reader     *modelProver // of a read that proves its claim itself
	offered    *vouch.Proof
}

type put struct {
	rev ids.Revision
	op  *op
}

// lead is the state of a range leader.
type lead struct {
	term   uint64
	proven uint64
	reading,
	readEpoch uint64
	fenced bool
	inbox  []got
	claims []claim

	registered             bool
	claimed, provenCurrent ids.Revision
	unproven               []unprovenClaim
}

type got struct {
	op    *op
	write bool
	res   exchange.Result
}

type claim struct {
	op   *op
	v    ids.Revision
	i    int
	term uint64
}

// serve is an answer to a client: all of the group's puts ≤ v lie at log positions ≤ i.
type serve struct {
	g    int
	v    ids.Revision
	i    int
	what string
}

func newWorld(seed uint64, lane laneRules, quorum, trace bool) *world {
	w := &world{quorum: quorum, unproven: map[ids.Revision]uint64{}, rng: rand.New(rand.NewPCG(seed, 7)), lane: lane, given: map[ids.Revision]bool{}}
	if trace {
		w.trace = &strings.Builder{}
	}
	for g := range w.groups {
		w.groups[g] = &group{id: g}
		for n := range 3 {
			w.groups[g].reps[n] = &replica{node: n, group: g}
		}
	}
	for n := range 3 {
		w.nodes[n] = &wnode{rate: []int64{950, 1000, 1050}[w.rng.IntN(3)], skew: time.Duration(w.rng.Int64N(int64(time.Hour))), state: State{Ceiling: 1}}
		w.start(n)
	}
	return w
}

func (w *world) start(n int) {
	nd := w.nodes[n]
	nd.boot++
	nd.m = NewMachine(Config{
		Node: ids.NodeID(n + 1), LeaseDuration: modelD, Quorum: w.quorum,
	}, w.local(n), nd.state, nd.fresh())
	nd.x = NewExchanger(ids.NodeID(n+1), nd.boot)
	nd.conn, nd.down, nd.proof, nd.copy = nil, false, 0, 0
	if w.lane.askers {
		nd.prover = &modelProver{w: w}
		nd.x.UseProver(nd.prover)
	}
}

func (nd *wnode) fresh() Fresh { return Fresh{Floor: -1, AuthRevision: nd.taken, AuthVersion: nd.auth} }

func (w *world) tr(f string, a ...any) {
	if w.trace != nil {
		fmt.Fprintf(w.trace, "%4d %7v  %s\n", w.event, w.now, fmt.Sprintf(f, a...))
	}
}

func (w *world) fail(f string, a ...any) {
	if w.viol == "" {
		w.viol = fmt.Sprintf(f, a...)
		w.tr("VIOLATION %s", w.viol)
	}
}

func (w *world) up(n int) bool { return !w.nodes[n].paused && !w.nodes[n].down }
func (w *world) talk(a, b int) bool {
	return w.up(a) && w.up(b) && !w.nodes[a].cut && !w.nodes[b].cut
}
func (w *world) local(n int) time.Duration {
	return w.nodes[n].skew + w.now*time.Duration(w.nodes[n].rate)/1000
}

func (w *world) pass(d time.Duration) {
	w.now += d
	for _, nd := range w.nodes {
		if (w.lane.clockStops || w.quorum) && nd.paused {
			nd.skew -= d * time.Duration(nd.rate) / 1000
		}
	}
}

// ---- callbacks from raft ----

func (w *world) becameLeader(r *replica) {
	nd := w.nodes[r.node]
	if r.group == 0 {
		w.tell(r.node)
		nd.m.Changed(true, r.term)
		return
	}
	r.l = &lead{term: r.term, proven: nd.x.Known()}
}

func (w *world) stoppedLeading(r *replica) {
	if r.group != 0 {
		r.l = nil
	}
}

// ---- checks ----

func (w *world) checkCommit(g *group, index int, p put) {
	// This also applies to a write whose client gets no answer, because a read of the past shows the order.
	if p.rev <= p.op.floor {
		w.fail("op%d took effect at revision %d although %d was acknowledged before it began", p.op.id, p.rev, p.op.floor)
	}
	for _, s := range w.serves {
		if s.g == g.id && p.rev <= s.v && index > s.i {
			w.fail("g%d: revision %d commits at index %d after %s said all ≤ %d lie ≤ index %d", g.id, p.rev, index, s.what, s.v, s.i)
		}
	}
	last := ids.Revision(0)
	for i, e := range g.committed {
		q, ok := e.cmd.(put)
		if !ok {
			continue
		}
		if q.rev <= last {
			w.fail("g%d: revision %d at index %d after %d", g.id, q.rev, i+1, last)
		}
		last = q.rev
	}
}

func (w *world) ack(p put) {
	p.op.done = true
	w.count.acks++
	w.tr("op%d is acknowledged at revision %d", p.op.id, p.rev)
	if p.rev <= p.op.floor {
		w.fail("op%d got revision %d although %d was acknowledged before it began", p.op.id, p.rev, p.op.floor)
	}
	w.acked = max(w.acked, p.rev)
}

func (w *world) served(g *group, o *op, v ids.Revision, i int, what string) {
	w.count.serves++
	if o != nil && v < o.floor {
		w.fail("g%d: op%d reads at %d although %d was acknowledged before it began", g.id, o.id, v, o.floor)
	}
	for x := i; x < len(g.committed); x++ {
		if p, ok := g.committed[x].cmd.(put); ok && p.rev <= v {
			w.fail("g%d: %s at %d misses revision %d, committed at index %d > %d", g.id, what, v, p.rev, x+1, i)
		}
	}
	w.serves = append(w.serves, serve{g.id, v, i, what})
}

// ---- range leaders ----

func (w *world) newOp() *op {
	w.ops++
	return &op{id: w.ops, floor: w.acked, auth: w.nodes[w.rng.IntN(3)].copy}
}

// ask makes a leader of a range join for a new write or read.
func (w *world) ask(r *replica, write bool, o *op) bool {
	l := r.l
	if l == nil || !r.lead || l.fenced || !w.up(r.node) || r.applid < r.own || l.proven == 0 {
		return false
	}
	if o == nil {
		o = w.newOp()
	}
	nd := w.nodes[r.node]
	want, auth := 0, exchange.Internal
	if write {
		want, auth = 1, o.auth
	}
	if o.held = w.held; auth < nd.x.AuthBar() {
		o.auth = nd.copy // it is checked again
		return false
	}
	w.tr("g%d n%d term %d: op%d joins, write %v", r.group, r.node, l.term, o.id, write)
	j := exchange.Join{
		Range: ids.RangeID(r.group), Term: l.term, Want: want, Proven: l.proven, Auth: auth,
		Done: func(res exchange.Result) { w.joined(r, l, got{o, write, res}) }}
	if w.lane.askers {
		w.offerProof(r, o, &j)
	}
	nd.x.Join(w.local(r.node), j)
	w.deliver(r.node)
	return true
}

func (w *world) joined(r *replica, l *lead, g got) {
	w.tr("g%d n%d: op%d gets current %d first %d err %v", r.group, r.node, g.op.id, g.res.Current, g.res.First, g.res.Err)
	switch g.res.Err {
	case nil:
	case exchange.ErrSuperseded:
		w.count.superseded++
		if !w.lane.noStop {
			l.fenced = true
		}
		return
	case exchange.ErrAuthOld:
		w.count.stale++
		return
	default:
		return // the client may ask again
	}
	if !w.permitted(g) {
		return
	}
	if g.write {
		w.give(g.res.First)
	}
	if w.lane.noInFlight && !g.write {
		w.claim(r, l, g)
		return
	}
	l.inbox = append(l.inbox, g)
}

// permitted checks the permission of a proven request, and reports whether it is served.
func (w *world) permitted(g got) bool {
	if !g.write && g.res.Fence > g.op.auth && !w.lane.readsPass {
		w.count.stale++
		return false // it is checked again, and is not permitted any more
	}
	if g.op.auth < g.op.held {
		w.fail("op%d, permitted by version %d, is served although version %d held before it joined",
			g.op.id, g.op.auth, g.op.held)
	}
	return true
}

func (w *world) give(r ids.Revision) {
	if w.given[r] {
		w.fail("revision %d is given out twice", r)
	}
	w.given[r] = true
}

// work makes the leader's worker process one delivery.
func (w *world) work(r *replica) bool {
	l := r.l
	if l == nil || len(l.inbox) == 0 || !w.up(r.node) {
		return false
	}
	if w.lane.askers {
		return w.workUnproven(r)
	}
	g := l.inbox[0]
	l.inbox = l.inbox[1:]
	switch {
	case !r.lead || r.term != l.term:
	case l.fenced:
	case g.write:
		w.tr("g%d n%d appends revision %d at index %d", r.group, r.node, g.res.First, len(r.log)+1)
		w.append(r, put{g.res.First, g.op})
	default:
		w.claim(r, l, g)
	}
	return true
}

func (w *world) claim(r *replica, l *lead, g got) {
	if !l.fenced {
		l.claims = append(l.claims, claim{g.op, g.res.Current, len(r.log), l.term})
	}
}

// use serves a read at a replica that has applied the index of a claim.
func (w *world) use(g *group, r *replica) bool {
	l := r.l
	if l == nil || len(l.claims) == 0 {
		return false
	}
	at := g.reps[w.rng.IntN(3)]
	if w.rng.IntN(2) == 0 {
		at = r
	}
	c := l.claims[0]
	if at.applid < c.i || !w.up(at.node) {
		return false
	}
	l.claims = l.claims[1:]
	w.tr("g%d n%d serves op%d at %d with index %d applied", g.id, at.node, c.op.id, c.v, at.applid)
	w.served(g, c.op, c.v, at.applid, fmt.Sprintf("op%d", c.op.id))
	return true
}

// prove advances a read index of a leader by one acknowledgement.
func (w *world) prove(g *group, r *replica) bool {
	l := r.l
	if l == nil || !r.lead || r.applid < r.own || !w.up(r.node) {
		return false
	}
	known := w.nodes[r.node].x.Known()
	if l.reading == 0 {
		if known <= l.proven {
			return false
		}
		l.reading, l.readEpoch = 1, known
		return true
	}
	f := w.rng.IntN(3)
	if f == r.node || !w.talk(f, r.node) {
		if w.rng.IntN(8) == 0 {
			l.reading = 0 // to be started again later
		}
		return false
	}
	o := g.reps[f]
	if o.term > r.term {
		w.setTerm(r, o.term)
		return true
	}
	w.setTerm(o, r.term)
	l.reading = 0
	if w.lane.staleProof {
		l.readEpoch = known
	}
	l.proven = max(l.proven, l.readEpoch)
	w.tr("g%d n%d term %d is proven for epoch %d", g.id, r.node, r.term, l.proven)
	return true
}

// preAck belongs to a broken rule. It takes an acknowledgement that was sent before the epoch was learnt.
func (w *world) preAck(g *group, r *replica) bool {
	if l := r.l; w.lane.staleProof && l != nil && r.lead && l.reading == 1 && w.up(r.node) {
		l.reading = 0
		l.proven = w.nodes[r.node].x.Known()
		return true
	}
	return false
}

func (w *world) deliver(n int) {
	for _, d := range w.nodes[n].x.Take(nil) {
		d.Done(d.Result)
	}
}

// ---- users and roles ----

// change appends a change that takes something away, or only gives.
func (w *world) change(n int) bool {
	r := w.groups[0].reps[n]
	if !r.lead || !w.up(n) {
		return false
	}
	w.append(r, authChange{grant: w.rng.IntN(2) == 0})
	return true
}

type authChange struct{ grant bool }

// refuse decides at a node about a request that needs the last grant that was answered.
func (w *world) refuse(n int) bool {
	nd, needs := w.nodes[n], w.granted
	if !w.up(n) || needs == 0 || nd.copy == 0 {
		return false
	}
	decide := func(version uint64) {
		if w.count.refused++; version < needs {
			w.fail("a request is refused by version %d although the grant of version %d was answered before",
				version, needs)
		}
	}
	if w.lane.refuseAtOnce {
		decide(nd.copy)
		return true
	}
	nd.x.Join(w.local(n), exchange.Join{Auth: exchange.Internal, Done: func(r exchange.Result) {
		if r.Err == nil {
			decide(nd.x.Fresh().AuthVersion) // the node waits for this version
		}
	}})
	w.deliver(n)
	return true
}

// hold takes part in an exchange for the client of the last change. The change is answered once an exchange
// that began after its commit had it in force.
func (w *world) hold(n int) bool {
	if v, g := w.changed, w.version; g > max(w.held, w.granted) && w.up(n) {
		nd := w.nodes[n]
		nd.x.Join(w.local(n), exchange.Join{Auth: exchange.Internal, Done: func(r exchange.Result) {
			if r.Err != nil {
				return
			}
			if r.Fence >= v && v > w.held {
				w.held = v
				w.count.held++
				w.tr("version %d holds", v)
			}
			if nd.x.Fresh().AuthVersion >= g {
				w.granted = max(w.granted, g)
			}
		}})
		w.deliver(n)
		return true
	}
	return false
}

// fetch renews a node's copy of users and roles once an answer has announced a newer one.
func (w *world) fetch(n int) bool {
	nd, o := w.nodes[n], w.nodes[w.rng.IntN(3)]
	coming := nd.x.Fresh().AuthVersion
	if !w.up(n) || nd.copy >= coming || o.down || o.auth < coming {
		return false
	}
	nd.copy = o.auth
	nd.x.PromiseAuth(o.taken)
	return true
}
