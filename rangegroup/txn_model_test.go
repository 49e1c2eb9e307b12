package rangegroup

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

var txnSeed = flag.Uint64("txn.seed", 0, "run only this seed of the transactions' model test")

type simPhase int

const (
	phasePreparing simPhase = iota
	phaseDeciding
	phaseResolving
	phaseAborting
	phaseForgetting
	phaseDone
)

// simTxn is one attempt and its coordinator. Its anchor is in the first of its parts.
type simTxn struct {
	id      ids.Attempt
	age     ids.Age
	phase   simPhase
	parts   []*simPart
	finish  bool // it changes nothing
	crashed bool
	wounded bool
	floor   ids.Revision
	effects []*pontoonpb.Effects
	// The outcome. revision is that of the commit, or the one that Finish reported.
	committed, finished, unknown bool
	revision                     ids.Revision
	toldBefore                   ids.Revision
	inFlight                     int // messages of the coordinator's
	asked                        bool
	// lease is the lease that its puts name; 0: none. noLease: the lease does not exist, so that the
	// transaction changes nothing.
	lease   int64
	noLease bool
	// revoke makes it the revocation of a lease, with a part for each range. missed: not all registrations
	// are gone.
	revoke *pontoonpb.LeaseName
	missed bool
}

type simPart struct {
	sr       *simRange
	key      string // put
	blind    bool   // it deletes the whole range
	sent     bool
	reply    *pontoonpb.PrepareReply
	resolved bool
}

func (x *simTxn) over() bool   { return x.inFlight == 0 && (x.crashed || x.phase == phaseDone) }
func (x *simTxn) active() bool { return !x.over() }

func (p *simPart) keySpan() ids.Span {
	if p.blind {
		return p.sr.span
	}
	return ids.UserSpan([]byte(p.key), nil)
}

func (x *simTxn) anchor() []byte { return x.parts[0].keySpan().Start }

func (x *simTxn) participants() (out []*pontoonpb.KeySpan) {
	for _, p := range x.parts {
		out = append(out, wire.SpanToProto(p.keySpan()))
	}
	return out
}

func (w *txnSim) begin() {
	n := uint64(len(w.txns) + 1)
	x := &simTxn{
		id:  ids.Attempt{Node: 9, Incarnation: 1, Seq: n, Number: 1},
		age: ids.Age{Revision: w.seq.current, Node: 9, Seq: n}, finish: w.rng.IntN(5) == 0, toldBefore: w.told,
	}
	for _, i := range w.rng.Perm(2) {
		sr := w.ranges[i]
		x.parts = append(x.parts, &simPart{sr: sr, key: sr.keys[w.rng.IntN(2)], blind: w.rng.IntN(6) == 0})
	}
	if w.shape != nil {
		w.shape(x)
	}
	w.txns = append(w.txns, x)
}

// post sends a step of the coordinator. done handles the answer.
func (w *txnSim) post(x *simTxn, to *simRange, op proto.Message, done func(proto.Message, error)) {
	x.inFlight++
	w.send(to, op, x, func(m proto.Message, err error) {
		x.inFlight--
		if !x.crashed {
			done(m, err)
		}
	})
}

// coordinate lets some coordinator do its next step.
func (w *txnSim) coordinate() {
	var live []*simTxn
	for _, x := range w.txns {
		if !x.crashed && x.phase != phaseDone {
			live = append(live, x)
		}
	}
	if len(live) == 0 || !w.quiet && len(live) < 4 && w.rng.IntN(4) == 0 {
		if !w.quiet && len(w.txns) < 40 {
			w.begin()
		}
		return
	}
	x := live[w.rng.IntN(len(live))]
	if !w.quiet && w.rng.IntN(60) == 0 {
		x.crashed = true
		// What it sent arrives now or never.
		w.net = slices.DeleteFunc(w.net, func(m message) bool {
			if m.owner == x && w.rng.IntN(2) == 0 {
				x.inFlight--
				return true
			}
			return false
		})
		return
	}
	switch x.phase {
	case phasePreparing:
		w.prepare(x)
	case phaseDeciding:
		w.decide(x)
	case phaseResolving, phaseAborting:
		w.resolveAll(x)
	case phaseForgetting:
		w.post(x, x.parts[0].sr, &pontoonpb.ForgetRequest{Attempt: wire.AttemptToProto(x.id), Anchor: x.anchor()},
			func(_ proto.Message, err error) {
				if err == nil {
					x.phase = phaseDone
				}
			})
	}
}

func (w *txnSim) prepare(x *simTxn) {
	if w.rng.IntN(40) == 0 {
		x.phase = phaseAborting
		return
	}
	all := true
	for _, p := range x.parts {
		if p.reply != nil {
			continue
		}
		all = false
		if p.sent {
			if x.wounded {
				w.post(x, p.sr, &pontoonpb.YieldRequest{Attempt: wire.AttemptToProto(x.id)}, func(proto.Message, error) {})
			}
			continue
		}
		p.sent = true
		want := pontoonpb.Observe_VALUES
		if p.blind {
			want = pontoonpb.Observe_COUNT
		}
		op := &pontoonpb.PrepareRequest{
			Attempt: wire.AttemptToProto(x.id), Age: wire.AgeToProto(x.age), Anchor: x.anchor(), Participants: x.participants(),
			Locks:   []*pontoonpb.TxnLock{{Span: wire.SpanToProto(p.keySpan()), Exclusive: !x.finish || w.rng.IntN(2) == 0}},
			Observe: []*pontoonpb.Observe{{Span: wire.SpanToProto(p.keySpan()), Want: want}},
		}
		x.addLeases(p, op)
		w.post(x, p.sr, op, func(m proto.Message, err error) {
			switch reply, _ := m.(*pontoonpb.PrepareReply); {
			case x.phase != phasePreparing:
			case err != nil && ids.Retryable(err):
				p.sent = false
			case err != nil || reply.Refused:
				x.phase = phaseAborting
			default:
				p.reply = reply
				x.floor = max(x.floor, ids.Revision(reply.Floor))
			}
		})
	}
	x.wounded = false
	if all {
		x.phase = phaseDeciding
		x.settleLeases()
		if !x.finish {
			x.effects = w.effects(x)
		}
	}
}

// effects returns what a transaction does to the keys that it has seen: it writes its number into each.
func (w *txnSim) effects(x *simTxn) (out []*pontoonpb.Effects) {
	if x.revoke != nil {
		return x.revocation()
	}
	op := uint32(0)
	for _, p := range x.parts {
		e := &pontoonpb.Effects{Span: wire.SpanToProto(p.keySpan())}
		seen := p.reply.Observations[0]
		if p.blind {
			e.Deletes = []*pontoonpb.SpanDelete{{Span: wire.SpanToProto(p.keySpan()), Op: op, Count: seen.Count}}
			op += uint32(seen.Count)
		} else {
			wr := &pontoonpb.TxnWrite{Key: p.keySpan().Start, Version: 1, Op: op, Value: fmt.Append(nil, x.id), Lease: x.lease}
			if len(seen.Records) > 0 {
				wr.PrevLease = seen.Records[0].Lease
				wr.Create, wr.Version = seen.Records[0].Create, seen.Records[0].Version+1
			}
			e.Writes = []*pontoonpb.TxnWrite{wr}
			op++
		}
		out = append(out, e)
	}
	return out
}

func (w *txnSim) decide(x *simTxn) {
	if x.asked && w.rng.IntN(10) > 0 { // a repeat is rare
		return
	}
	x.asked = true
	p := x.parts[0]
	a := wire.AttemptToProto(x.id)
	var op proto.Message = &pontoonpb.CommitRequest{
		Attempt: a, Anchor: x.anchor(), Token: p.reply.Token, Floor: int64(x.floor),
		Participants: x.participants(), Effects: x.effects,
	}
	if x.finish {
		op = &pontoonpb.FinishRequest{Attempt: a, Anchor: x.anchor(), Token: p.reply.Token, Participants: x.participants(),
			DropLease: x.revoke != nil}
	}
	w.post(x, p.sr, op, func(m proto.Message, err error) {
		if err != nil {
			if !ids.Retryable(err) {
				w.violate("%v: deciding: %v", x.id, err)
			}
			x.asked = false
			return
		}
		out, rev := pontoonpb.Outcome_OUTCOME_UNKNOWN, int64(0)
		switch m := m.(type) {
		case *pontoonpb.CommitReply:
			out, rev = m.Outcome, m.Revision
		case *pontoonpb.FinishReply:
			out, rev = m.Outcome, m.Revision
		}
		w.decided(x, out, ids.Revision(rev))
	})
}

func (w *txnSim) decided(x *simTxn, out pontoonpb.Outcome, rev ids.Revision) {
	if x.committed || x.finished {
		if rev > 0 && rev != x.revision { // a repeat may come after it was forgotten
			w.violate("%v was decided at %d and then at %d", x.id, x.revision, rev)
		}
		return
	}
	if x.phase != phaseDeciding {
		return
	}
	switch {
	case out == pontoonpb.Outcome_OUTCOME_COMMITTED:
		x.committed, x.revision, x.phase = true, rev, phaseResolving
	case out == pontoonpb.Outcome_OUTCOME_ABORTED && x.finish && rev > 0:
		x.finished, x.revision, x.phase = true, rev, phaseAborting
	case out == pontoonpb.Outcome_OUTCOME_ABORTED:
		x.phase = phaseAborting
	default:
		x.unknown, x.phase = true, phaseDone
	}
	if rev > 0 {
		if rev <= x.toldBefore && x.committed || rev < x.toldBefore {
			w.violate("%v decided at %d, after %d had been answered", x.id, rev, x.toldBefore)
		}
		w.told = max(w.told, rev)
	}
}

func (w *txnSim) resolveAll(x *simTxn) {
	left := false
	for i, p := range x.parts {
		if p.resolved || x.committed && i == 0 && !p.blind {
			continue
		}
		left = true
		op := w.resolution(x.id, p.keySpan(), x.committed, x.revision, x.effects)
		op.DropLease = x.revoke != nil && x.finished
		w.post(x, p.sr, op, func(m proto.Message, err error) {
			if err == nil && op.DropLease && i > 0 && !p.resolved {
				x.missed = x.missed || !m.(*pontoonpb.ResolveReply).Dropped
			}
			p.resolved = p.resolved || err == nil
		})
	}
	if left {
		return
	}
	if x.phase = phaseForgetting; !x.asked {
		x.phase = phaseDone // it has no outcome at all
	}
}

// allOf returns the effects of a transaction in one piece. A range takes those that are its own.
func allOf(effects []*pontoonpb.Effects) *pontoonpb.Effects {
	all := &pontoonpb.Effects{}
	for _, e := range effects {
		all.Writes, all.Deletes = append(all.Writes, e.Writes...), append(all.Deletes, e.Deletes...)
	}
	return all
}

// resolution returns the Resolve for a span.
func (w *txnSim) resolution(a ids.Attempt, sp ids.Span, commit bool, rev ids.Revision, effects []*pontoonpb.Effects) *pontoonpb.ResolveRequest {
	op := &pontoonpb.ResolveRequest{Attempt: wire.AttemptToProto(a), Span: wire.SpanToProto(sp), Commit: commit}
	if commit {
		op.Revision, op.Effects = int64(rev), allOf(effects)
	}
	return op
}

func (w *txnSim) txn(a ids.Attempt) *simTxn { return w.txns[a.Seq-1] }

func (w *txnSim) rangeOf(key []byte) *simRange {
	for _, sr := range w.ranges {
		if sr.span.Contains(key) {
			return sr
		}
	}
	panic("no range")
}

// recover deals with the locks in the way, as a replica that believes to lead does, and the transaction
// service of its node.
func (w *txnSim) recover(r *simReplica, sr *simRange) {
	if r.serving() == nil {
		return
	}
	prepared, outcomes := w.records(r, sr)
	if len(prepared) > 0 && (w.rng.IntN(2) == 0 || len(outcomes) == 0) {
		w.query(r, sr, prepared[w.rng.IntN(len(prepared))])
	} else if len(outcomes) > 0 {
		o := outcomes[w.rng.IntN(len(outcomes))]
		if x := w.txn(wire.AttemptFromProto(o.Attempt)); !x.active() {
			w.spread(x, o, wire.SpansFromProto(o.Participants), 0)
		}
	}
}

// records returns what a replica has applied of undecided transactions, and of outcomes.
func (w *txnSim) records(r *simReplica, sr *simRange) (prepared []*pontoonpb.PreparedRecord, outcomes []*pontoonpb.OutcomeRecord) {
	view := r.host.engine.View()
	defer view.Close()
	w.check(view.ScanKeyed(storage.KeyedLock, sr.span, func(_, _, value []byte) bool {
		rec := &pontoonpb.PreparedRecord{}
		w.check(proto.Unmarshal(value, rec))
		prepared = append(prepared, rec)
		return true
	}))
	w.check(view.ScanKeyed(storage.KeyedOutcome, sr.span, func(_, _, value []byte) bool {
		rec := &pontoonpb.OutcomeRecord{}
		w.check(proto.Unmarshal(value, rec))
		outcomes = append(outcomes, rec)
		return true
	}))
	return prepared, outcomes
}

func (w *txnSim) query(r *simReplica, sr *simRange, h *pontoonpb.PreparedRecord) {
	a := wire.AttemptFromProto(h.Attempt)
	x := w.txn(a)
	op := &pontoonpb.QueryRequest{
		Attempt: h.Attempt, Anchor: h.Anchor, Participants: h.Participants,
		Span: wire.SpanToProto(sr.span), Abort: !x.active() || w.rng.IntN(20) == 0,
	}
	w.send(w.rangeOf(h.Anchor), op, nil, func(m proto.Message, err error) {
		if err != nil {
			return
		}
		switch q := m.(*pontoonpb.QueryReply); q.Outcome {
		case pontoonpb.Outcome_OUTCOME_UNDECIDED:
			r.raiseCommitAfter(a, ids.Revision(q.Revision))
		case pontoonpb.Outcome_OUTCOME_COMMITTED:
			w.send(sr, w.resolution(a, sr.span, true, ids.Revision(q.Revision), []*pontoonpb.Effects{q.Effects}), nil,
				func(proto.Message, error) {})
		case pontoonpb.Outcome_OUTCOME_ABORTED:
			w.send(sr, w.resolution(a, sr.span, false, 0, nil), nil, func(proto.Message, error) {})
		}
	})
}

// spread resolves an outcome without a coordinator at one participant after the other. Then it is forgotten.
func (w *txnSim) spread(x *simTxn, o *pontoonpb.OutcomeRecord, spans []ids.Span, i int) {
	if i == len(spans) {
		w.send(w.rangeOf(o.Anchor), &pontoonpb.ForgetRequest{Attempt: o.Attempt, Anchor: o.Anchor}, nil,
			func(proto.Message, error) {})
		return
	}
	op := w.resolution(wire.AttemptFromProto(o.Attempt), spans[i], o.Committed, ids.Revision(o.Revision), o.Effects)
	w.send(w.rangeOf(spans[i].Start), op, nil, func(_ proto.Message, err error) {
		if err == nil {
			w.spread(x, o, spans, i+1)
		}
	})
}

// simPut is a put by a client.
type simPut struct {
	key, value string
	answers    int
	err        error
	resp       *pb.PutResponse
}

func (w *txnSim) put(sr *simRange) {
	if w.quiet || len(w.puts) > 40 {
		return
	}
	p := &simPut{key: sr.keys[w.rng.IntN(2)], value: fmt.Sprintf("p%d", len(w.puts))}
	w.puts = append(w.puts, p)
	before := w.told
	w.send(sr, &pb.PutRequest{Key: []byte(p.key), Value: []byte(p.value), PrevKv: true}, nil, func(m proto.Message, err error) {
		p.answers++
		p.err = err
		if p.resp, _ = m.(*pb.PutResponse); p.resp != nil {
			rev := ids.Revision(p.resp.Header.Revision)
			if rev <= before {
				w.violate("put at %d, after %d had been answered", rev, before)
			}
			w.told = max(w.told, rev)
		}
	})
}

// simRead reads all keys of both ranges at one revision, by the rules for readers.
type simRead struct {
	told  ids.Revision
	at    ids.Revision
	parts [2]struct {
		claim   *Claim
		settle  bool // has been asked
		settled bool
		index   uint64
		got     map[string]string
	}
	over         bool
	serializable bool
}

func (w *txnSim) read() {
	if w.quiet || len(w.reads) > 60 {
		return
	}
	rd := &simRead{told: w.told}
	w.reads = append(w.reads, rd)
	if w.rng.IntN(3) == 0 { // one replica, what it has
		i := w.rng.IntN(2)
		r := w.ranges[i].replicas[w.rng.IntN(2)]
		rd.over, rd.serializable = true, true
		if c, ok := r.claims.newest(); ok {
			rd.at = c.Revision
			rd.parts[i].got = w.readAt(r, w.ranges[i], rd.at)
		}
		return
	}
	for i, sr := range w.ranges {
		w.confirm(rd, i, sr)
	}
}

func (w *txnSim) confirm(rd *simRead, i int, sr *simRange) {
	w.believer(sr).inbox.push(event{confirm: &pipeline.Confirmation{Generation: 1, Done: func(c Claim, err error) {
		if err != nil {
			rd.over = true // it is tried again, as another read
			return
		}
		rd.parts[i].claim = &c
	}}})
}

func (w *txnSim) readAt(r *simReplica, sr *simRange, at ids.Revision) map[string]string {
	view := r.host.engine.View()
	defer view.Close()
	got := map[string]string{}
	w.check(view.Scan(sr.span, at, storage.ScanOptions{}, func(key []byte, v *storage.Version) bool {
		got[string(ids.EtcdKey(key))] = fmt.Sprintf("%s@%d", v.Value, v.Mod)
		return true
	}))
	return got
}

// advanceReads takes every read as far as it goes.
func (w *txnSim) advanceReads() {
	for _, rd := range w.reads {
		if rd.over || rd.parts[0].claim == nil || rd.parts[1].claim == nil {
			continue
		}
		if rd.at == 0 {
			rd.at = min(rd.parts[0].claim.Revision, rd.parts[1].claim.Revision)
			if rd.at < rd.told {
				w.violate("a read at %d, after %d had been answered", rd.at, rd.told)
			}
		}
		done := true
		for i, sr := range w.ranges {
			done = w.advancePart(rd, i, sr) && done
		}
		rd.over = rd.over || done
	}
}

func (w *txnSim) advancePart(rd *simRead, i int, sr *simRange) bool {
	p := &rd.parts[i]
	if p.got != nil {
		return true
	}
	in := slices.ContainsFunc(p.claim.Locked, func(l LockedSpan) bool { return l.CommitAfter < rd.at })
	if in && !p.settled {
		if !p.settle {
			p.settle = true
			w.send(sr, &pontoonpb.SettleRequest{Spans: []*pontoonpb.KeySpan{wire.SpanToProto(sr.span)}, At: int64(rd.at)}, nil,
				func(m proto.Message, err error) {
					if err != nil {
						p.settle = false
						return
					}
					p.settled, p.index = true, m.(*pontoonpb.SettleReply).Index
				})
		}
		return false
	}
	r := sr.replicas[w.rng.IntN(2)]
	if r.waits.index.Load() < max(p.index, p.claim.Index) || w.rng.IntN(4) > 0 {
		return false
	}
	p.got = w.readAt(r, sr, rd.at)
	return true
}

// judge compares the answers to all clients with the final state of the engines.
func (w *txnSim) judge() {
	for _, sr := range w.ranges {
		if bad := unresolved(sr.leader().g.log); bad != "" {
			w.violate("range %d: %s", sr.id, bad)
		}
	}
	final := map[string][]storage.Version{} // newest first
	for _, sr := range w.ranges {
		var texts [2]string
		for i, r := range sr.replicas {
			view := r.host.engine.View()
			w.check(view.Versions(sr.span, 0, 1<<60, func(key []byte, v *storage.Version) bool {
				own := *v
				own.Value = slices.Clone(v.Value)
				texts[i] += fmt.Sprintf("%q %+v\n", key, own)
				if i == 0 {
					k := string(ids.EtcdKey(key))
					final[k] = append(final[k], own)
				}
				return true
			}))
			view.Close()
		}
		if texts[0] != texts[1] {
			w.violate("the replicas of range %d differ:\n%s\n%s", sr.id, texts[0], texts[1])
		}
	}
	at := func(key string, rev ids.Revision) (storage.Version, bool) {
		for _, v := range final[key] {
			if v.Mod <= rev {
				return v, !v.Tombstone
			}
		}
		return storage.Version{}, false
	}
	for _, x := range w.txns {
		w.judgeTxn(x, at)
	}
	for i, p := range w.puts {
		w.judgePut(i, p, final, at)
	}
	for i, rd := range w.reads {
		w.judgeRead(i, rd, at)
	}
}

type stateAt func(key string, rev ids.Revision) (storage.Version, bool)

func (w *txnSim) judgeTxn(x *simTxn, at stateAt) {
	// Look for its writes.
	rev := x.revision
	if !x.committed {
		rev = 0
	}
	var found []ids.Revision
	for _, p := range x.parts {
		if p.blind {
			continue
		}
		f := ids.Revision(0)
		for r := w.seq.current; r > 0; {
			v, _ := at(p.key, r)
			if string(v.Value) == fmt.Sprint(x.id) {
				f = v.Mod
			}
			r = v.Mod - 1
		}
		found = append(found, f)
	}
	for _, f := range found {
		if f != found[0] || x.committed && f != rev || x.phase == phaseDone && !x.committed && !x.unknown && f != 0 {
			w.violate("%v (committed %v at %d, phase %d) is found at %v", x.id, x.committed, rev, x.phase, found)
			return
		}
	}
	switch {
	case x.committed:
		w.judgeSeen(x, x.revision-1, at)
		for _, p := range x.parts {
			for _, k := range p.sr.keys {
				if v, live := at(k, x.revision); p.blind && live {
					w.violate("%v deleted range %d at %d, and %s@%d lives", x.id, p.sr.id, x.revision, k, v.Mod)
				}
			}
		}
	case x.finished:
		w.judgeSeen(x, x.revision, at)
	}
}

// judgeSeen: what a transaction saw is the state at one revision.
func (w *txnSim) judgeSeen(x *simTxn, rev ids.Revision, at stateAt) {
	for _, p := range x.parts {
		seen := p.reply.Observations[0]
		if p.blind {
			n := int64(0)
			for _, k := range p.sr.keys {
				if _, live := at(k, rev); live {
					n++
				}
			}
			if n != seen.Count {
				w.violate("%v at %d counted %d keys in range %d, not %d", x.id, x.revision, seen.Count, p.sr.id, n)
			}
			continue
		}
		v, live := at(p.key, rev)
		if live != (len(seen.Records) > 0) || live && (int64(v.Mod) != seen.Records[0].Mod || string(v.Value) != string(seen.Records[0].Value)) {
			w.violate("%v at %d saw %v under %s, the state at %d has %+v", x.id, x.revision, seen.Records, p.key, rev, v)
		}
	}
}

func (w *txnSim) judgePut(i int, p *simPut, final map[string][]storage.Version, at stateAt) {
	there := ids.Revision(0)
	for _, v := range final[p.key] {
		if string(v.Value) == p.value {
			there = v.Mod
		}
	}
	if p.answers != 1 {
		w.violate("put %d was answered %d times", i, p.answers)
	}
	if p.err != nil {
		var amb *ids.AmbiguousError
		if there > 0 && !errors.As(p.err, &amb) {
			w.violate("put %d has an effect and was told %v", i, p.err)
		}
		return
	}
	rev := ids.Revision(p.resp.Header.Revision)
	if there != rev {
		w.violate("put %d was acknowledged at %d and is at %d", i, rev, there)
		return
	}
	prev, live := at(p.key, rev-1)
	if live != (p.resp.PrevKv != nil) || live && p.resp.PrevKv.ModRevision != int64(prev.Mod) {
		w.violate("put %d at %d saw %v, before was %+v", i, rev, p.resp.PrevKv, prev)
	}
}

func (w *txnSim) judgeRead(i int, rd *simRead, at stateAt) {
	for j, sr := range w.ranges {
		if rd.parts[j].got == nil {
			continue
		}
		want := map[string]string{}
		for _, k := range sr.keys {
			if v, live := at(k, rd.at); live {
				want[k] = fmt.Sprintf("%s@%d", v.Value, v.Mod)
			}
		}
		if fmt.Sprint(want) != fmt.Sprint(rd.parts[j].got) {
			w.violate("read %d of range %d at %d (serializable %v) got %v, the state is %v; claim %+v", i, sr.id, rd.at,
				rd.serializable, rd.parts[j].got, want, rd.parts[j].claim)
		}
	}
}

//longtest:long
//longtest:search -rangegroup.seeds=100
func TestTxnModel(t *testing.T) {
	seeds := seedsOf(300, 25)
	first := 1 + longtest.FirstSeed()
	if *txnSeed != 0 {
		first, seeds = *txnSeed, 1
	}
	for seed := first; seed < first+seeds; seed++ {
		if v := newTxnSim(t, seed).run(1500); v != "" {
			t.Fatalf("seed %d (replay with -txn.seed=%d): %s", seed, seed, v)
		}
	}
}
