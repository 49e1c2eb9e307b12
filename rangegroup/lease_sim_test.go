package rangegroup

import (
	"encoding/binary"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// The simulation of leases is that of transactions with a third range, which holds the records of leases.
// Questions of the ranges with keys to that range, and its answers, travel like all messages, and for as long
// as the schedule likes.

type leaseSim struct {
	*txnSim
	sys     *simRange
	replies []func() // answers to questions on their way back
	flights []*revocation
	clients []*leasePut
	grants  []*simGrant
	lists   []*simList
	now     int // steps made

	// What the log of records said when it was committed. The revisions are the greatest ones given out by
	// then, by incarnation.
	read         uint64
	granted      map[uint64]int64 // the id
	marked, gone map[uint64]ids.Revision
	ends         map[uint64]int // the step in which the first mark, or an end, was asked for
	current      map[int64]uint64
	begun        map[uint64]int // the step in which the client heard of the grant
	incarnations uint64
}

// simGrant is a grant by a client.
type simGrant struct {
	id   int64
	over bool
}

// simList asks a range for the keys of a lease.
type simList struct {
	name  *pontoonpb.LeaseName
	sr    *simRange
	reply *pontoonpb.LeaseKeysReply
	over  bool
}

// simLeases is the lease service of a node.
type simLeases struct {
	plainLeases
	w *leaseSim
}

// Cover implements Leases. As if there were permissions for each of the keys, or for both.
func (s simLeases) Cover(keys ids.Span) ids.Span {
	if s.w.rng.IntN(2) == 0 {
		return ids.UserSpace
	}
	return keys
}

// Register implements Leases.
func (s simLeases) Register(lease int64, span ids.Span, done func(pontoonpb.LeaseState, uint64, error)) {
	w := s.w
	if w.rng.IntN(20) == 0 && !w.quiet {
		done(0, 0, errors.New("lost"))
		return
	}
	w.sendRecord(&pontoonpb.RegisterSpanRequest{Id: lease, Span: wire.SpanToProto(span)}, func(m proto.Message, err error) {
		w.replies = append(w.replies, func() {
			if err != nil {
				done(0, 0, err)
				return
			}
			reply := m.(*pontoonpb.RegisterSpanReply)
			done(reply.State, reply.Incarnation, nil)
		})
	})
}

// sendRecord sends a grant or a registration. For half of the leases, it goes into a batch together with its
// own repetition.
func (w *leaseSim) sendRecord(op proto.Message, done func(proto.Message, error)) {
	batch := &pontoonpb.LeaseBatchRequest{}
	switch op := op.(type) {
	case *pontoonpb.GrantLeaseRequest:
		if op.Incarnation%2 == 0 {
			batch.Grants = append(batch.Grants, op, op)
		}
	case *pontoonpb.RegisterSpanRequest:
		if op.Id%2 == 0 {
			batch.Registrations = append(batch.Registrations, op, op)
		}
	}
	if len(batch.Grants)+len(batch.Registrations) == 0 {
		w.send(w.sys, op, nil, done)
		return
	}
	w.send(w.sys, batch, nil, func(m proto.Message, err error) {
		switch reply, _ := m.(*pontoonpb.LeaseBatchReply); {
		case err != nil:
			done(nil, err)
		case len(reply.Grants) > 0:
			done(reply.Grants[1], nil)
		default:
			done(reply.Registrations[1], nil)
		}
	})
}

// Expired implements Leases. Nothing expires here: the schedule ends the remaining leases.
func (simLeases) Expired(ids.RangeID, int64, uint64, leaseowner.Owner) {}

// plainLeases is the part of a lease service without checkpoints, whose handovers are lost.
type plainLeases struct{}

func (plainLeases) CheckpointInterval() time.Duration        { return 0 }
func (plainLeases) HandOver([]*pontoonpb.LeaseTimersRequest) {}

func newLeaseSim(t *testing.T, seed uint64) *leaseSim {
	w := &leaseSim{
		txnSim: newTxnSim(t, seed), granted: map[uint64]int64{}, marked: map[uint64]ids.Revision{},
		gone: map[uint64]ids.Revision{}, ends: map[uint64]int{}, current: map[int64]uint64{}, begun: map[uint64]int{}, read: 10,
	}
	w.addRange(ids.SystemRange, ids.SystemSpan, nil)
	w.sys = w.ranges[2]
	w.ranges = w.ranges[:2]
	w.shape = w.shapeTxn
	for _, sr := range w.all() {
		for _, r := range sr.replicas {
			r.host.pipelines.Leases = simLeases{w: w}
			r.host.pipelines.LeaseKeys = 1 + int(seed%3) // of five
		}
	}
	return w
}

func (w *leaseSim) all() []*simRange { return append(slices.Clone(w.ranges), w.sys) }

// ---- the parts of a transaction that concern leases

func (x *simTxn) addLeases(p *simPart, op *pontoonpb.PrepareRequest) {
	switch {
	case x.revoke != nil:
		op.Locks, op.Observe = nil, nil
		op.Revoke, op.RevokeSpan = x.revoke, wire.SpanToProto(p.sr.span)
	case x.lease != 0 && !p.blind:
		op.Attach = []int64{x.lease}
	}
}

// settleLeases draws the conclusions from the participants' answers about leases.
func (x *simTxn) settleLeases() {
	n := int64(0)
	for _, p := range x.parts {
		n += p.reply.Revoked.GetCount()
		x.noLease = x.noLease || len(p.reply.NoLease) > 0
	}
	x.finish = x.finish || x.noLease || x.revoke != nil && n == 0
}

func (x *simTxn) revocation() (out []*pontoonpb.Effects) {
	op := uint32(0)
	parts := slices.Clone(x.parts)
	slices.SortFunc(parts, func(a, b *simPart) int { return int(a.sr.id) - int(b.sr.id) })
	for _, p := range parts {
		e := &pontoonpb.Effects{Span: wire.SpanToProto(p.keySpan())}
		if n := p.reply.Revoked.Count; n > int64(len(p.reply.Revoked.Records)) {
			e.Deletes = []*pontoonpb.SpanDelete{{Span: e.Span, Op: op, Count: n, Lease: x.revoke}}
			op += uint32(n)
		}
		for _, rec := range p.reply.Revoked.Records {
			e.Writes = append(e.Writes, &pontoonpb.TxnWrite{Key: rec.Key, Op: op, Tombstone: true, PrevLease: x.revoke.Id})
			op++
		}
		out = append(out, e)
	}
	return out
}

func (w *leaseSim) shapeTxn(x *simTxn) {
	x.parts[1].blind = x.parts[1].blind && !x.parts[0].blind // one part says whose deletion it was
	if w.rng.IntN(3) > 0 {
		x.lease = w.leaseID()
	}
}

func (w *leaseSim) leaseID() int64 { return 1 + w.rng.Int64N(2) }

// ---- revocations

// revocation is one attempt to revoke a lease: mark, delete, drop. It may pause for long between any two
// steps.
type revocation struct {
	name     *pontoonpb.LeaseName // incarnation 0: not marked yet
	spans    []ids.Span
	marked   bool
	deleted  bool
	over     bool
	inFlight bool
	many     bool // too many keys for one entry
	x        *simTxn
}

func (w *leaseSim) beginRevocation(id int64, incarnation uint64) {
	w.flights = append(w.flights, &revocation{name: &pontoonpb.LeaseName{Id: id, Incarnation: incarnation}})
}

func (w *leaseSim) advance(f *revocation) {
	switch {
	case f.over || f.inFlight:
	case !f.marked:
		w.markLease(f)
	case !f.deleted:
		w.deleteKeys(f)
	default:
		w.sendTo(f, w.sys, &pontoonpb.DropLeaseRequest{Id: f.name.Id, Incarnation: f.name.Incarnation}, func(proto.Message) {
			f.over = true
		})
	}
}

// sendTo sends a message of a revocation that may be repeated.
func (w *leaseSim) sendTo(f *revocation, sr *simRange, op proto.Message, done func(proto.Message)) {
	f.inFlight = true
	w.send(sr, op, nil, func(m proto.Message, err error) {
		if f.inFlight = false; err == nil {
			done(m)
		}
	})
}

func (w *leaseSim) markLease(f *revocation) {
	for inc, id := range w.granted {
		if id == f.name.Id && w.ends[inc] == 0 {
			w.ends[inc] = w.now
		}
	}
	op := &pontoonpb.MarkLeaseRequest{Id: f.name.Id, Incarnation: f.name.Incarnation}
	w.sendTo(f, w.sys, op, func(m proto.Message) {
		reply := m.(*pontoonpb.MarkLeaseReply)
		if reply.State != pontoonpb.LeaseState_LEASE_REVOKING {
			f.over = true
			return
		}
		f.name.Incarnation, f.marked, f.spans = reply.Incarnation, true, wire.SpansFromProto(reply.Spans)
	})
}

func (w *leaseSim) deleteKeys(f *revocation) {
	var at []*simRange
	for _, sr := range w.ranges {
		if slices.ContainsFunc(f.spans, sr.span.Overlaps) {
			at = append(at, sr)
		}
	}
	switch {
	case len(at) == 0:
		f.deleted = true
	case len(at) == 1 && !f.many:
		op := &pontoonpb.RevokeHereRequest{Id: f.name.Id, Incarnation: f.name.Incarnation, Span: wire.SpanToProto(at[0].span)}
		w.sendTo(f, at[0], op, func(m proto.Message) {
			f.deleted = !m.(*pontoonpb.RevokeHereReply).Many
			f.many = !f.deleted
		})
	case f.x == nil:
		n := uint64(len(w.txns) + 1)
		f.x = &simTxn{
			id:  ids.Attempt{Node: 9, Incarnation: 1, Seq: n, Number: 1},
			age: ids.Age{Revision: w.seq.current, Node: 9, Seq: n}, toldBefore: w.told, revoke: f.name,
		}
		for _, i := range w.rng.Perm(len(at)) {
			f.x.parts = append(f.x.parts, &simPart{sr: at[i], blind: true})
		}
		w.txns = append(w.txns, f.x)
	case f.x.committed || f.x.finished && f.x.phase == phaseDone && !f.x.missed:
		f.deleted = true
	case f.x.over():
		f.x = nil
	}
}

// ---- the log of records

func (w *leaseSim) commitSys(n uint64) {
	w.commit(w.sys, n)
	g := w.sys.leader().g
	for ; w.read < g.commit; w.read++ {
		data := g.log[w.read+1-g.first].GetData()
		if len(data) == 0 {
			continue
		}
		_, ws, err := logentry.Decode(data)
		w.check(err)
		for _, op := range readOps(ws) {
			w.readRecord(op)
		}
	}
}

func (w *leaseSim) readRecord(op writeOp) {
	id, start, ok := ids.ParseLeaseKey(op.key[:max(0, len(op.key)-1)])
	switch {
	case !ok || start != nil:
	case op.del:
		w.gone[w.current[id]] = w.seq.current
		delete(w.current, id)
	default:
		rec := &pontoonpb.LeaseRecord{}
		w.check(proto.Unmarshal(op.value, rec))
		w.granted[rec.Incarnation], w.current[id] = id, rec.Incarnation
		if rec.Revoking {
			w.marked[rec.Incarnation] = w.seq.current
			if w.ends[rec.Incarnation] == 0 {
				w.ends[rec.Incarnation] = w.now // by a request that came before the grant
			}
		}
	}
}

// writeOp is one operation of a write set, with the engine's key.
type writeOp struct {
	del        bool
	key, value []byte
}

// readOps decodes a write set: a header of 12 bytes, then kind, key and value with their lengths.
func readOps(ws []byte) (ops []writeOp) {
	if len(ws) == 0 {
		return nil
	}
	take := func(b []byte) (v, rest []byte) {
		n, k := binary.Uvarint(b)
		return b[k : k+int(n)], b[k+int(n):]
	}
	for rest := ws[12:]; len(rest) > 0; {
		op := writeOp{del: rest[0] == 0}
		op.key, rest = take(rest[1:])
		if !op.del {
			op.value, rest = take(rest)
		}
		ops = append(ops, op)
	}
	return ops
}

// ---- the schedule

func (w *leaseSim) step() {
	w.now++
	all := w.all()
	sr := all[w.rng.IntN(3)]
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
	case p < 50 && sr == w.sys:
		w.commitSys(1)
	case p < 50:
		w.commit(sr, 1+w.rng.Uint64N(3))
	case p < 55:
		if !w.slowNews || w.quiet || w.rng.IntN(20) == 0 || !r.believes() {
			w.learn(sr, r)
		}
	case p < 66:
		w.deliver()
	case p < 71:
		w.deliverReply()
	case p < 80:
		w.coordinate()
	case p < 87:
		w.client()
	case p < 93:
		w.flight()
	case p < 97:
		if sr != w.sys {
			w.recover(w.believer(sr), sr)
		}
	case w.quiet:
	case p < 98:
		r.g.refuse = true
	case p < 99:
		w.elect(sr, w.rng.IntN(2))
	default:
		w.restart(sr, w.rng.IntN(2))
	}
}

func (w *leaseSim) deliverReply() {
	if len(w.replies) == 0 {
		return
	}
	i := w.rng.IntN(len(w.replies))
	f := w.replies[i]
	w.replies = slices.Delete(w.replies, i, i+1)
	f()
}

// flight lets some revocation do its next step, or begins one. In the end, all marked leases have to go.
func (w *leaseSim) flight() {
	live := slices.DeleteFunc(slices.Clone(w.flights), func(f *revocation) bool { return f.over })
	if !w.quiet && (len(live) == 0 || w.rng.IntN(12) == 0) && len(w.flights) < 30 && len(live) < 4 {
		w.beginRevocation(w.leaseID(), 0)
		return
	}
	if w.quiet && len(live) == 0 {
		for id, inc := range w.current {
			if w.marked[inc] != 0 {
				w.beginRevocation(id, inc)
			}
		}
	}
	if len(live) > 0 {
		w.advance(live[w.rng.IntN(len(live))])
	}
}

func (w *leaseSim) run(steps int) (violation string) {
	defer recovered(&violation)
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
func (w *leaseSim) finishAll() {
	w.quiet = true
	for round := 0; w.fail == "" && !w.over(); round++ {
		for _, sr := range w.all() {
			for _, r := range sr.replicas {
				r.g.refuse = false
				w.learn(sr, r)
			}
			if l := sr.leader(); l.lead != nil && l.lead.fenced {
				w.elect(sr, sr.real)
			}
		}
		for range 60 {
			w.step()
		}
		if round > 800 {
			w.violate("it does not come to an end: %s", w.state())
		}
	}
	for range 40 {
		w.commitSys(1 << 20)
		for _, sr := range w.all() {
			w.commit(sr, 1<<20)
			for _, r := range sr.replicas {
				w.learn(sr, r)
			}
		}
	}
}

// over reports whether everything has finished.
func (w *leaseSim) over() bool {
	for _, inc := range w.current {
		if w.marked[inc] != 0 {
			return false
		}
	}
	open := slices.ContainsFunc(w.flights, func(f *revocation) bool { return !f.over }) ||
		slices.ContainsFunc(w.clients, func(p *leasePut) bool { return p.answers == 0 }) ||
		slices.ContainsFunc(w.grants, func(g *simGrant) bool { return !g.over }) ||
		slices.ContainsFunc(w.lists, func(l *simList) bool { return !l.over })
	for _, sr := range w.all() {
		if l := sr.leader(); !l.settled() {
			return false
		}
	}
	return !open && len(w.replies) == 0 && w.txnSim.over()
}

func recovered(violation *string) {
	if p := recover(); p != nil {
		*violation = "panic: " + stackOf(p)
	}
}

// leaseVersion is a version with the incarnation of its lease.
type leaseVersion struct {
	storage.Version
	incarnation uint64
}
