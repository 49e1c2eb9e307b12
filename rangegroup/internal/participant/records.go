package participant

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// table holds the cross-range transactions of a range. It is loaded from the replicated records when the leader
// becomes ready. All fields but unsettled include the effects of every evaluated step.
type table struct {
	locks    locktable.Table[*Request]
	prepared map[ids.Attempt]*preparedTxn
	outcomes map[ids.Attempt]*outcome
	// unsettled are the transactions that hold back claims: their Prepare is appended, and the step that ends them is
	// not. Unless that step is a Commit, it even has to be committed. Otherwise its entry could be lost with this leader,
	// and a successor could write the transaction's versions at a greater log index, which a reader with the claim does
	// not wait for. That includes an abort: once a successor has resolved a commit, the anchor forgets it, and aborts
	// the attempt when it is queried.
	unsettled map[ids.Attempt]*preparedTxn
}

// preparedTxn is a transaction that is prepared here.
type preparedTxn struct {
	locktable.Party
	record      *pontoonpb.PreparedRecord
	commitAfter ids.Revision // its commit-after bound: that of the record, or a greater one from the anchor
	spans       []ids.Span   // those of its exclusive locks
	since       time.Time    // when this leader first saw it
	reportedAt  time.Time    // when it was last reported as expired
	links       links
	sorted      *locktable.Sorted // its locks, once they have been searched
	volatile    bool              // its locks are not logged; see volatile.go
	// cleanup is set once it is decided here, if its locks have to stay until that is applied.
	cleanup      bool
	spanDeletion *spanDeletion // its span deletion, if one is in progress
	inherited    bool          // it was loaded from the engine, so a deletion may have begun already
	awaited      bool          // it has got a Yield, so its Resolve is not delayed
	contradicted bool          // an error was logged because it committed at or below commitAfter
}

// outcome is a decision that this range keeps, because it owns the transaction's anchor.
type outcome struct {
	attempt    ids.Attempt
	record     *pontoonpb.OutcomeRecord
	since      time.Time
	reportedAt time.Time
	// committed says that the outcome's entry is committed. Until then it may be lost with this leader, and
	// no request may act on it.
	committed bool
	inherited bool      // it was loaded from the engine
	resolved  bool      // recovery has told all participants
	hurriedAt time.Time // when HurryBatches last reported it
}

func newTable() table {
	return table{
		prepared: make(map[ids.Attempt]*preparedTxn), outcomes: make(map[ids.Attempt]*outcome),
		unsettled: make(map[ids.Attempt]*preparedTxn),
	}
}

// Quiet reports whether there are no transactions, outcomes or waiters, so that the range may sleep.
func (t *table) Quiet() bool {
	return len(t.prepared) == 0 && len(t.outcomes) == 0 && len(t.unsettled) == 0 && t.locks.Idle()
}

// Unlocked reports whether the range's bounds may change: no transaction holds locks here or caps claims, and no batch
// that it has decided is unresolved.
func (t *table) Unlocked() bool {
	return len(t.prepared) == 0 && len(t.unsettled) == 0 && !t.hasUnresolvedBatch(func(*outcome) bool { return true })
}

// Stuck reports whether something that keeps the range from being Unlocked has lasted for at least some time.
func (p *Participant) Stuck(least time.Duration) bool {
	old := func(o *outcome) bool { return o.inherited || p.Clock.Now().Sub(o.since) >= least }
	return len(p.Held(least)) > 0 || p.hasUnresolvedBatch(old)
}

// hasUnresolvedBatch reports whether participants may still need a matching outcome of a batch. After a split, it could be
// in a range that has no key of some member.
func (t *table) hasUnresolvedBatch(matches func(*outcome) bool) bool {
	for _, o := range t.outcomes {
		if o.record.Shared && !o.resolved && matches(o) {
			return true
		}
	}
	return false
}

// MayDeferForget reports whether an attempt has an outcome whose deletion nothing waits for. One that was reported to
// recovery may belong to a range that sleeps.
func (t *table) MayDeferForget(a ids.Attempt) bool {
	o := t.outcomes[a]
	return o != nil && !o.record.Shared && o.reportedAt.IsZero()
}

// Dormant reports whether the table has only outcomes whose coordinators have been unreachable for a long time. These
// may stay for days, and the range may sleep meanwhile.
func (t *table) Dormant(now time.Time) bool {
	if len(t.prepared) > 0 || len(t.unsettled) > 0 || !t.locks.Idle() {
		return false
	}
	for _, o := range t.outcomes {
		if !o.committed || o.reportedAt.IsZero() || now.Sub(o.since) < dormantAge {
			return false
		}
	}
	return true
}

// due returns when the outcome is reported again. The interval grows, because its coordinator may be down for long.
func (o *outcome) due() time.Time {
	return o.reportedAt.Add(max(unforgottenWait, o.reportedAt.Sub(o.since)/3))
}

// newPrepared returns the leader's view of a record.
func newPrepared(rec *pontoonpb.PreparedRecord, now time.Time) *preparedTxn {
	h := &preparedTxn{record: rec, commitAfter: ids.Revision(rec.Floor), since: now}
	h.Attempt, h.Age = wire.AttemptFromProto(rec.Attempt), wire.AgeFromProto(rec.Age)
	h.Locks = locksFromProto(rec.Locks)
	for _, l := range h.Locks {
		if l.Exclusive && !isLeaseLock(l) {
			h.spans = append(h.spans, l.Span)
		}
	}
	return h
}

func locksFromProto(ls []*pontoonpb.TxnLock) []locktable.Lock {
	out := make([]locktable.Lock, len(ls))
	for i, l := range ls {
		out[i] = lockFromProto(l)
	}
	return out
}

func lockFromProto(l *pontoonpb.TxnLock) locktable.Lock {
	return locktable.Lock{Span: wire.SpanFromProto(l.Span), Exclusive: l.Exclusive}
}

// at returns the key under which the record is stored: the first locked key, or the start of a revocation's span.
func (h *preparedTxn) at() []byte {
	if h.record.Revoke != nil {
		return h.record.RevokeSpan.Start
	}
	return firstKey(h.Locks)
}

// holds reports whether one of the attempt's locks overlaps a span, and matches.
func (h *preparedTxn) holds(span ids.Span, matches func(locktable.Lock) bool) bool {
	if h.sorted == nil {
		h.sorted = locktable.Sort(h.Locks)
	}
	return h.sorted.Any(span, matches)
}

// writes reports whether any of the spans overlaps one that the attempt may write. A volatile attempt has locks, but no
// spans that readers must wait for.
func (h *preparedTxn) writes(spans []ids.Span) bool {
	return len(h.spans) > 0 && slices.ContainsFunc(spans, func(s ids.Span) bool {
		return h.holds(s, func(own locktable.Lock) bool { return own.Exclusive && !isLeaseLock(own) && h.Reaches(own, s) })
	})
}

// covers reports whether the attempt holds all locks that a Prepare asks for, so that the Prepare is a retry.
func (h *preparedTxn) covers(op *pontoonpb.PrepareRequest) bool {
	if op.Revoke != nil || h.record.Revoke != nil {
		return h.record.Revoke != nil && wire.SpanFromProto(h.record.RevokeSpan).Covers(wire.SpanFromProto(op.RevokeSpan))
	}
	return !slices.ContainsFunc(locksFromProto(op.Locks), func(l locktable.Lock) bool {
		return !h.holds(l.Span, func(own locktable.Lock) bool { return own.Span.Covers(l.Span) && (own.Exclusive || !l.Exclusive) })
	})
}

// hold adds a prepared transaction and its locks.
func (t *table) hold(h *preparedTxn) {
	t.prepared[h.Attempt] = h
	t.locks.Hold(&h.Party)
}

// release is the inverse of hold.
func (t *table) release(h *preparedTxn) {
	delete(t.prepared, h.Attempt)
	t.locks.Release(&h.Party)
}

// Load reads the records of transactions when the leader becomes ready.
func (p *Participant) Load(view *storage.View) error {
	if !ids.UserSpace.Covers(p.span()) {
		return nil
	}
	loaded, now := newTable(), p.Clock.Now()
	var bad error
	unreadable := func(what string, key []byte, err error) bool {
		bad = fmt.Errorf("range %d: unreadable %s at %s: %w", p.id, what, ids.KeyString(key), err)
		return false
	}
	err := view.ScanKeyed(storage.KeyedLock, p.span(), func(key, _, value []byte) bool {
		rec := &pontoonpb.PreparedRecord{}
		if err := proto.Unmarshal(value, rec); err != nil {
			return unreadable("lock", key, err)
		}
		h := newPrepared(rec, now)
		h.Only = p.revokedKeys(rec.Revoke)
		h.inherited = true
		loaded.hold(h)
		loaded.unsettled[h.Attempt] = h
		return true
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	err = view.ScanKeyed(storage.KeyedOutcome, p.span(), func(key, _, value []byte) bool {
		rec := &pontoonpb.OutcomeRecord{}
		if err := proto.Unmarshal(value, rec); err != nil {
			return unreadable("outcome", key, err)
		}
		o := &outcome{attempt: wire.AttemptFromProto(rec.Attempt), record: rec, since: now, committed: true, inherited: true}
		loaded.outcomes[o.attempt] = o
		return true
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	p.table = loaded
	return nil
}

func putRecord(ws *storage.WriteSet, kind byte, key []byte, a ids.Attempt, record proto.Message) {
	value, err := proto.Marshal(record)
	if err != nil {
		panic(fmt.Sprintf("rangegroup: failed to marshal a record: %v", err))
	}
	ws.PutKeyed(kind, key, a.Append(nil), value)
}

// effectsWithin partitions the effects of a transaction with revision self. writes and deletes are those within a
// span, and elsewhere are the rest.
func effectsWithin(effects []*pontoonpb.Effects, span ids.Span, self ids.Revision) (
	writes []eval.Write, deletes []storage.SpanDelete, elsewhere []*pontoonpb.Effects,
) {
	for _, e := range effects {
		rest := &pontoonpb.Effects{Span: e.Span}
		for _, w := range e.Writes {
			if span.Contains(w.Key) {
				writes = append(writes, writeFromProto(w, self))
			} else {
				rest.Writes = append(rest.Writes, w)
			}
		}
		for _, d := range e.Deletes {
			if s := wire.SpanFromProto(d.Span); span.Covers(s) {
				deletes = append(deletes, storage.SpanDelete{
					Span: s, At: self, Op: d.Op, Limit: d.Count, Lease: d.GetLease().GetId(), Incarnation: d.GetLease().GetIncarnation(),
				})
			} else {
				rest.Deletes = append(rest.Deletes, d)
			}
		}
		if len(rest.Writes)+len(rest.Deletes) > 0 {
			elsewhere = append(elsewhere, rest)
		}
	}
	return writes, deletes, elsewhere
}

func writeFromProto(w *pontoonpb.TxnWrite, self ids.Revision) eval.Write {
	v := storage.Version{
		Mod: later(self, w.ModOffset), Create: ids.Revision(w.Create), Version: w.Version, Lease: w.Lease, Op: w.Op,
		Tombstone: w.Tombstone, Value: w.Value, Replaced: w.Replaced,
	}
	if v.Create == 0 && !v.Tombstone {
		v.Create = later(self, w.CreateOffset)
	}
	return eval.Write{Key: w.Key, Version: v, PrevLease: w.PrevLease}
}

// later returns the n-th revision after r, which may be provisional.
func later(r ids.Revision, n uint32) ids.Revision {
	if eval.IsPending(r) {
		return r + (eval.Pending(uint64(n)) - eval.Pending(0))
	}
	return r + ids.Revision(n)
}
