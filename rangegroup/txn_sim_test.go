package rangegroup

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The simulation of transactions over several ranges: two ranges with two replicas each, on two nodes. After
// an election, the old leader believes that it still leads until it is told, but the sequencer knows the
// leaders that have registered. The Replicas and engines are real. The schedule plays the network, Raft, the
// sequencer and the coordinators.

// simSequencer is the one sequencer. An exchange is computed at one moment, and its answer arrives later.
type simSequencer struct {
	current    ids.Revision
	registered map[ids.RangeID]uint64
}

// simSeqNode is a node's session with it.
type simSeqNode struct {
	s         *simSequencer
	seen      ids.Revision
	floor     ids.Revision // 0: nothing is compacted
	authBar   uint64
	joins     []Join
	delivered []func()
	// If chance is set, responses arrive before their proofs, which end in any order and sometimes fail.
	chance   *rand.Rand
	unproven unprovenSequencer
}

func (n *simSeqNode) Join(j Join)           { n.joins = append(n.joins, j) }
func (n *simSeqNode) Known() uint64         { return 1 }
func (n *simSeqNode) Current() ids.Revision { return n.seen }
func (n *simSeqNode) Floor() ids.Revision   { return cmp.Or(n.floor, -1) }
func (n *simSeqNode) AuthBar() uint64       { return n.authBar }

// exchange computes one exchange, for up to k joins.
func (n *simSeqNode) exchange(k int) {
	joins := n.joins[:min(k, len(n.joins))]
	n.joins = n.joins[len(joins):]
	if len(joins) == 0 {
		return
	}
	cur := n.s.current
	answers := make([]Answer, len(joins))
	for i, j := range joins {
		a := Answer{Session: 1, Current: cur, Floor: -1}
		switch {
		case j.Term < n.s.registered[j.Range]:
			a.Err = exchange.ErrSuperseded
		case slices.ContainsFunc(j.Holders, func(h exchange.Holder) bool { return h.Term != n.s.registered[h.Range] }):
			a.Err = exchange.ErrLapsed
		default:
			n.s.registered[j.Range] = j.Term
			if j.Want > 0 {
				a.First = n.s.current + 1
				n.s.current += ids.Revision(j.Want)
			}
		}
		answers[i] = a
	}
	n.delivered = append(n.delivered, func() {
		n.seen = max(n.seen, cur)
		for _, wants := range []bool{true, false} {
			for i, j := range joins {
				if (j.Want > 0) == wants {
					if n.chance != nil && answers[i].Err == nil && n.chance.IntN(2) == 0 {
						answers[i].Proof = n.unproven.begin()
					}
					j.Done(answers[i])
				}
			}
		}
	})
}

func (n *simSeqNode) deliver() {
	for n.chance != nil && n.chance.IntN(2) == 0 {
		n.unproven.endAny(n.chance.IntN)
	}
	if len(n.delivered) > 0 {
		f := n.delivered[0]
		n.delivered = n.delivered[1:]
		f()
	}
}

type simReplica struct {
	*Replica
	g *fakeGroup
}

func (r *simReplica) believes() bool { return r.g.status.Role == multiraft.Leader }

func (r *simReplica) process() {
	diskOf(r.host).step()
	r.Replica.process(r.g)
}

// applyTo applies the entries of the log up to an index.
func (r *simReplica) applyTo(index uint64) error {
	if index <= r.g.commit {
		return nil
	}
	ents := r.g.log[r.g.commit+1-r.g.first : index+1-r.g.first]
	r.g.applying, r.g.commit = r.g.commit, index
	return r.commitAndApply(r.g, ents)
}

type simRange struct {
	id        ids.RangeID
	span      ids.Span
	keys      []string
	replicas  [2]*simReplica
	real      int // the replica that really leads
	term      uint64
	committed uint64
}

func (sr *simRange) leader() *simReplica { return sr.replicas[sr.real] }

// elect makes replica i the leader. It has everything that was committed, and some of the rest.
func (w *txnSim) elect(sr *simRange, i int) {
	old, r := sr.leader(), sr.replicas[i]
	sr.term++
	if old == r {
		r.g.status = multiraft.Status{Range: sr.id, Replica: r.replica, Term: sr.term, Role: multiraft.Follower}
		r.changed(r.g.status)
	} else {
		keep := sr.committed + w.rng.Uint64N(old.g.last()-sr.committed+1)
		r.g.log = slices.Clone(old.g.log[:keep+1-old.g.first])
	}
	sr.real = i
	r.g.status = multiraft.Status{
		Range: sr.id, Replica: r.replica, Term: sr.term, Role: multiraft.Leader, Leader: r.replica, Last: r.g.last(),
	}
	r.changed(r.g.status)
	r.g.append(nil)
}

// learn tells a replica of the leader, and brings its log and applied state up to some committed index.
func (w *txnSim) learn(sr *simRange, r *simReplica) {
	l := sr.leader()
	if r == l {
		return
	}
	if r.g.status.Term != sr.term {
		r.g.status = multiraft.Status{
			Range: sr.id, Replica: r.replica, Term: sr.term, Role: multiraft.Follower, Leader: l.replica,
		}
		r.changed(r.g.status)
	}
	r.g.log = slices.Clone(l.g.log[:sr.committed+1-l.g.first])
	if d := sr.committed - r.g.commit; d > 0 {
		w.check(r.applyTo(r.g.commit + 1 + w.rng.Uint64N(d)))
	}
}

// restart ends the process of a follower, and begins a new one on the same engine.
func (w *txnSim) restart(sr *simRange, i int) {
	old := sr.replicas[i]
	if old.believes() || len(old.inDoubt) > 0 || !old.inbox.empty() {
		return
	}
	st := snapshotState(old.Replica) // the log is the schedule's
	r := &simReplica{Replica: newReplica(old.host, st), g: old.g}
	r.setGroup(r.g)
	sr.replicas[i] = r
	for _, rd := range w.reads { // readers that waited for an exchange of the old one wait for ever
		rd.over = rd.over || rd.at == 0
	}
}

// commit lets the real leader commit and apply more of its log.
func (w *txnSim) commit(sr *simRange, n uint64) {
	l := sr.leader()
	sr.committed = max(sr.committed, min(l.g.last(), l.g.commit+n))
	w.check(l.applyTo(min(sr.committed, l.g.commit+n)))
}

type txnSim struct {
	proofChance *rand.Rand // see simSeqNode.chance; only random steps use it

	t     *testing.T
	rng   *rand.Rand
	seq   *simSequencer
	nodes [2]*simSeqNode
	hosts [2]*Host // of the nodes, if their replicas are together

	together bool
	ranges   []*simRange
	net      []message
	txns     []*simTxn
	reads    []*simRead
	puts     []*simPut
	told     ids.Revision // the greatest revision that a client has heard of
	fail     string
	quiet    bool          // faults have ended
	shape    func(*simTxn) // changes what a transaction is to do
	// slowNews: in this schedule, a deposed leader learns late that it is deposed.
	slowNews bool
}

// message is a frame on its way to the replica that its sender takes for the leader of a range.
type message struct {
	to    *simRange
	op    proto.Message
	owner *simTxn // its coordinator sent it; nil for recovery
	done  func(proto.Message, error)
}

func (w *txnSim) violate(format string, args ...any) {
	if w.fail == "" {
		w.fail = fmt.Sprintf(format, args...)
	}
}

func (w *txnSim) check(err error) {
	if err != nil {
		w.violate("%v", err)
	}
}

// send puts a message on its way.
func (w *txnSim) send(to *simRange, op proto.Message, owner *simTxn, done func(proto.Message, error)) {
	w.net = append(w.net, message{to, op, owner, done})
}

// deliver delivers a random message to a replica that believes to lead, or to any.
func (w *txnSim) deliver() {
	if len(w.net) == 0 {
		return
	}
	i := w.rng.IntN(len(w.net))
	m := w.net[i]
	w.net = slices.Delete(w.net, i, i+1)
	r := w.believer(m.to)
	w.submit(r, m.op, m.done)
}

func (w *txnSim) submit(r *simReplica, op proto.Message, done func(proto.Message, error)) {
	r.inbox.pushWrite(r.propose(op, 1, done))
}

func (w *txnSim) believer(sr *simRange) *simReplica {
	r := sr.replicas[w.rng.IntN(2)]
	if !r.believes() {
		r = sr.leader()
	}
	return r
}

func newTxnSim(t *testing.T, seed uint64) *txnSim {
	return newSim(t, seed, false)
}

// newSim makes a world. The replicas of a node share one host and engine, or each has its own.
func newSim(t *testing.T, seed uint64, together bool) *txnSim {
	w := &txnSim{together: together, t: t, rng: rand.New(rand.NewPCG(seed, 7)), seq: &simSequencer{current: 1, registered: map[ids.RangeID]uint64{}}}
	w.slowNews = seed%2 == 0
	if seed%3 == 2 {
		w.proofChance = rand.New(rand.NewPCG(seed, 8))
	}
	for i := range w.nodes {
		w.nodes[i] = &simSeqNode{s: w.seq, seen: 1}
	}
	split := ids.UserKey([]byte("m"))
	w.addRange(3, ids.Span{Start: ids.UserSpace.Start, End: split}, []string{"a", "b"})
	w.addRange(4, ids.Span{Start: split, End: ids.UserSpace.End}, []string{"m", "n"})
	return w
}

func (w *txnSim) addRange(id ids.RangeID, span ids.Span, keys []string) {
	sr := &simRange{id: id, span: span, keys: keys, term: 5, committed: 10}
	d := &ids.Descriptor{ID: id, Span: span, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}}}
	for i := range sr.replicas {
		h := w.hostOf(i)
		st := storage.RangeState{
			Descriptor: d, Replica: ids.ReplicaID(i + 1), ConfState: &raftpb.ConfState{Voters: []uint64{1, 2}},
			HardState: &raftpb.HardState{Term: new(uint64(5)), Commit: new(uint64(10))},
			Applied:   storage.Applied{Index: 10, Term: 5}, Truncated: storage.EntryID{Term: 5, Index: 10}, Last: 10,
		}
		b := h.engine.NewBatch()
		b.CreateRange(st)
		w.check(b.Commit(true))
		b.Close()
		r := &simReplica{Replica: newReplica(h, st)}
		r.g = &fakeGroup{first: 11, commit: 10, status: multiraft.Status{Range: id, Replica: st.Replica, Term: 5}}
		r.setGroup(r.g)
		sr.replicas[i] = r
	}
	w.ranges = append(w.ranges, sr)
	w.elect(sr, w.rng.IntN(2))
}

// hostOf returns the host of a node's replicas. Each has one of its own, unless they share the node's.
func (w *txnSim) hostOf(i int) *Host {
	if h := w.hosts[i]; h != nil {
		return h
	}
	e, err := storage.Open(storage.Config{Dir: "sim", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = e.Close() })
	h := newTestHost(e, w.nodes[i])
	h.pipelines.Transactions = simNotices{w}
	if w.together {
		w.hosts[i] = h
	}
	return h
}

// simNotices is the part of a node's transaction service that handles wounds.
type simNotices struct{ w *txnSim }

func (simNotices) Blocked(Blocked)         {}
func (simNotices) Unforgotten(Unforgotten) {}
func (s simNotices) Wound(a ids.Attempt) {
	for _, x := range s.w.txns {
		if x.id == a && x.phase == phasePreparing {
			x.wounded = true
		}
	}
}

func (w *txnSim) anyRange() *simRange { return w.ranges[w.rng.IntN(len(w.ranges))] }

// step does one random thing.
func (w *txnSim) step() {
	sr := w.anyRange()
	r := sr.replicas[w.rng.IntN(2)]
	n := w.nodes[w.rng.IntN(2)]
	n.chance = w.proofChance
	switch p := w.rng.IntN(100); {
	case p < 20:
		r.process()
	case p < 28:
		n.exchange(1 + w.rng.IntN(4))
	case p < 36:
		n.deliver()
	case p < 50:
		w.commit(sr, 1+w.rng.Uint64N(3))
	case p < 55:
		if !w.slowNews || w.quiet || w.rng.IntN(20) == 0 || !r.believes() {
			w.learn(sr, r)
		}
	case p < 70:
		w.deliver()
	case p < 85:
		w.coordinate()
	case p < 89:
		w.put(sr)
	case p < 93:
		w.read()
	case p < 97:
		w.recover(w.believer(sr), sr)
	case w.quiet:
	case p < 98:
		r.g.refuse = true
	case p < 99:
		w.elect(sr, w.rng.IntN(2))
	default:
		w.restart(sr, w.rng.IntN(2))
	}
	w.advanceReads()
}

func (w *txnSim) run(steps int) (violation string) {
	defer func() {
		if p := recover(); p != nil {
			violation = fmt.Sprint("panic: ", p)
		}
	}()
	for range steps {
		w.step()
		if w.fail != "" {
			return w.fail
		}
	}
	w.finishAll()
	if w.fail == "" {
		w.judge()
	}
	return w.fail
}

// finishAll ends the faults, and lets everything finish.
func (w *txnSim) finishAll() {
	w.quiet = true
	for round := 0; w.fail == ""; round++ {
		for _, sr := range w.ranges {
			for _, r := range sr.replicas {
				r.g.refuse = false
				w.learn(sr, r)
			}
		}
		for range 60 {
			w.step()
		}
		for _, sr := range w.ranges {
			for _, r := range sr.replicas {
				if r.lead != nil && r.lead.fenced {
					w.elect(sr, sr.real) // a leader that was superseded is of no use any more
				}
			}
		}
		if w.over() || round > 600 {
			break
		}
	}
	if !w.over() && w.fail == "" {
		w.violate("it does not come to an end: %s", w.state())
	}
	for range 40 {
		for _, sr := range w.ranges {
			w.commit(sr, 1<<20)
			for _, r := range sr.replicas {
				w.learn(sr, r)
			}
		}
	}
}

// over reports whether nothing of any transaction is left.
func (w *txnSim) over() bool {
	for _, x := range w.txns {
		if !x.over() {
			return false
		}
	}
	for _, p := range w.puts {
		if p.answers == 0 {
			return false
		}
	}
	for _, rd := range w.reads {
		if !rd.over {
			return false
		}
	}
	for _, sr := range w.ranges {
		l := sr.leader()
		if !l.settled() {
			return false
		}
	}
	return len(w.net) == 0
}

func (w *txnSim) state() (s string) {
	for _, x := range w.txns {
		if !x.over() {
			s += fmt.Sprintf("\n%v phase %d crashed %v wounded %v parts %+v", x.id, x.phase, x.crashed, x.wounded, x.parts)
		}
	}
	for _, sr := range w.ranges {
		l := sr.leader()
		prepared, outcomes := w.records(l, sr)
		s += fmt.Sprintf("\nrange %d: serving %v, prepared %v, outcomes %v", sr.id, l.serving() != nil, prepared, outcomes)
	}
	for i, rd := range w.reads {
		if !rd.over {
			s += fmt.Sprintf("\nread %d: %+v", i, *rd)
		}
	}
	return s + fmt.Sprintf("\n%d messages", len(w.net))
}

func (*simSeqNode) Pace() *pace.Meter { return nil }
