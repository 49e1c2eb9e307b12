package leasestate

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/ordered"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/tidwall/btree"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Lease records are stored in the ranges of the system keyspace, and their requests pass through the leader's
// pipeline. A request that changes a record makes a log entry. The others, mostly keep-alives, get their response once
// everything ahead of them is committed and a later exchange with the sequencer has proven the leadership. So a
// superseded leader never extends a lease. Deadlines are in expiry.go, and their clock in clock.go.

// Records is what the leader of a range knows of the records in it, including the effects of everything
// in the pipeline.
type Records struct {
	deps      *Deps
	id        ids.RangeID
	term      uint64
	afterTerm uint64 // term of the log entry before this leader's first; 0 after a split or a merge
	stopped   bool

	records  ordered.Map[int64, *leaseRecord]
	loadedIn ids.Generation // the range's generation when the records were loaded; 0 if there were none
	handover handover
	review   review
	counts   Counts
	ended    endedLeases
	expiry
}

// leaseRecord is a lease.
type leaseRecord struct {
	id          int64
	incarnation uint64
	owner       leaseowner.Owner
	ttl         int64 // seconds
	revoking    bool
	unused      bool          // this leader granted it, and it has never had a span; narrowing can leave a used lease without any
	spans       []ids.Span    // in key order of their starts
	deadline    time.Duration // in the time of Records.now; takes effect once timers run
	due         time.Duration // when Tick next checks it; not after the deadline
	index       int           // its position in the dueQueue, or -1
	spent       time.Duration // how much of the TTL passed under earlier leaders, if they handed that over
	grace       time.Duration // how much outages have added to the deadline since the last renewal
	promised    bool          // this leader may have told a client how long the lease lives
	awaited     bool          // it was inherited, and the previous leader has not handed over its timer yet
	checkpoint  int64         // the remaining seconds that are stored in its record, or 0
}

// extend restarts the TTL.
func (rec *leaseRecord) extend(now time.Duration) {
	rec.deadline, rec.spent, rec.grace, rec.promised = max(rec.deadline, now+rec.duration()), 0, 0, true
}

func (rec *leaseRecord) state() pontoonpb.LeaseState {
	switch {
	case rec == nil:
		return pontoonpb.LeaseState_LEASE_UNKNOWN
	case rec.revoking:
		return pontoonpb.LeaseState_LEASE_REVOKING
	}
	return pontoonpb.LeaseState_LEASE_ALIVE
}

// within reports whether each span of the lease lies in one of the given ones.
func (rec *leaseRecord) within(spans []ids.Span) bool {
	return !slices.ContainsFunc(rec.spans, func(s ids.Span) bool {
		return !slices.ContainsFunc(spans, func(o ids.Span) bool { return o.Covers(s) })
	})
}

// ttlMax keeps deadlines within what a duration can hold. No client can ask for a longer time to live.
const ttlMax = 200 * 365 * 24 * time.Hour

func (rec *leaseRecord) duration() time.Duration {
	if rec.ttl > int64(ttlMax/time.Second) {
		return ttlMax
	}
	return time.Duration(rec.ttl) * time.Second
}

// recordChange is what a step does to a record.
type recordChange struct {
	rec           *leaseRecord
	grants, drops bool
	marks         bool
	markedAt      time.Duration // in the time of Records.now
	setsSpans     bool
	before, after []ids.Span // with setsSpans: the record's spans before and after
	checkpoints   bool
	from, to      int64 // with checkpoints: the old and the new remaining TTL, in seconds
	ttl, oldTTL   int64 // with checkpoints: the new and the old granted TTL, if it changes
}

// NewRecords returns the empty table of a range's leader in a term.
//
//go:noinline
func NewRecords(d *Deps, id ids.RangeID, term uint64) *Records {
	return &Records{deps: d, id: id, term: term, records: new(btree.Map[int64, *leaseRecord])}
}

// Len returns the number of leases.
func (t *Records) Len() int { return t.records.Len() }

// find returns the record of a lease, or nil. Incarnation 0 stands for any.
func (t *Records) find(id int64, incarnation uint64) *leaseRecord {
	rec, _ := t.records.Get(id)
	if rec == nil || incarnation != 0 && rec.incarnation != incarnation {
		return nil
	}
	return rec
}

// visible is find for a request that sees only some leases.
func (t *Records) visible(id int64, incarnation uint64, f leaseowner.Filter) *leaseRecord {
	if rec := t.find(id, incarnation); rec != nil && rec.owner.Matches(f) {
		return rec
	}
	return nil
}

func (t *Records) do(c *recordChange) {
	switch {
	case c.grants:
		t.records.Set(c.rec.id, c.rec)
		t.counts.add(c.rec.owner.User, 1)
		t.startTimer(c.rec)
	case c.drops:
		t.records.Delete(c.rec.id)
		t.stopTimer(c.rec)
	case c.marks:
		c.rec.revoking = true
		t.counts.add(c.rec.owner.User, -1)
		// The node that marks a record usually completes the revocation too, so wait before reporting the lease.
		t.checkAt(c.rec, c.markedAt+reportInterval)
	case c.setsSpans:
		c.rec.spans = c.after
		c.rec.unused = false
	case c.checkpoints:
		c.rec.checkpoint = c.to
		t.setTTL(c.rec, c.ttl)
	}
}

func (t *Records) undo(c *recordChange) {
	switch {
	case c.grants:
		t.records.Delete(c.rec.id)
		t.counts.add(c.rec.owner.User, -1)
		t.stopTimer(c.rec)
	case c.drops:
		t.records.Set(c.rec.id, c.rec)
		t.startTimer(c.rec)
	case c.marks:
		c.rec.revoking = false
		t.counts.add(c.rec.owner.User, 1)
		t.checkAt(c.rec, c.rec.deadline)
	case c.setsSpans:
		c.rec.spans = c.before
	case c.checkpoints:
		c.rec.checkpoint = c.from
		t.setTTL(c.rec, c.oldTTL)
	}
}

// setTTL restarts a lease with another TTL, unless that is 0.
func (t *Records) setTTL(rec *leaseRecord, ttl int64) {
	if ttl != 0 {
		rec.ttl, rec.deadline = ttl, 0
		rec.extend(t.now())
		t.checkAt(rec, t.nextCheck(rec))
	}
}

// write adds the change to an entry.
func (c *recordChange) write(ws *storage.WriteSet) {
	rec := c.rec
	switch {
	case c.grants, c.marks, c.checkpoints:
		ws.PutSystem(ids.LeaseKey(rec.id), mustMarshal(&pontoonpb.LeaseRecord{
			Id: rec.id, Incarnation: rec.incarnation, Ttl: cmp.Or(c.ttl, rec.ttl), Revoking: c.marks, Checkpoint: c.to,
			Owner: rec.owner.Proto(),
		}))
	case c.drops:
		for _, s := range rec.spans {
			ws.DeleteSystem(ids.LeaseSpanKey(rec.id, s.Start))
		}
		ws.DeleteSystem(ids.LeaseKey(rec.id))
	case c.setsSpans:
		c.writeSpans(ws)
	}
}

// Step is an evaluated request about lease records.
type Step struct {
	Reply   proto.Message
	Entry   bool // it needs a log entry
	Confirm bool // its response needs an exchange that began after its evaluation

	record  *recordChange
	records []*recordChange // the changes of a request for many leases
	renews  []*leaseRecord  // the leases whose TTL the response reports
	ending  *ending
}

// Evaluate evaluates a request and applies it to the table. An error rejects the request at once.
func (t *Records) Evaluate(op proto.Message) (*Step, error) {
	now, s := t.now(), &Step{}
	switch op := op.(type) {
	case *pontoonpb.GrantLeaseRequest:
		if invalidGrant(op) {
			return nil, errInvalidGrant
		}
		t.grant(s, op, now)
	case *pontoonpb.RegisterSpanRequest:
		t.register(s, op)
	case *pontoonpb.LeaseBatchRequest:
		if slices.ContainsFunc(op.Grants, invalidGrant) {
			return nil, errInvalidGrant
		}
		t.batch(s, op, now)
	case *pontoonpb.MarkLeaseRequest:
		t.mark(s, op, now)
	case *pontoonpb.DropLeaseRequest:
		rec := t.find(op.Id, op.Incarnation)
		if rec != nil && !rec.revoking || op.Incarnation == 0 {
			return nil, status.Errorf(codes.FailedPrecondition, "pontoon: lease %016x is not being revoked", op.Id)
		}
		s.Reply, s.Confirm = &pontoonpb.DropLeaseReply{}, true
		if rec != nil {
			s.record, s.Entry = &recordChange{rec: rec, drops: true}, true
		}
		mayHaveHadKeys := rec != nil && !rec.unused
		if mayHaveHadKeys && op.Ended > 0 {
			s.ending = t.ended.add(rec, op.Ended)
		}
	case *pontoonpb.RenewLeasesRequest:
		t.renew(s, op, now)
	case *pontoonpb.LookupLeaseRequest:
		s.Reply, s.Confirm = t.lookup(op, now), true
	case *pontoonpb.ListLeasesRequest:
		s.Reply, s.Confirm = t.list(op, now), true
	case *pontoonpb.LeaseTimersRequest:
		t.takeOver(op, now)
		s.Reply = &pontoonpb.LeaseTimersReply{}
	case *pontoonpb.NarrowLeasesRequest:
		t.narrow(s, op)
	case *pontoonpb.CheckpointLeasesRequest:
		t.checkpoint(s, op, now)
	}
	if s.record != nil {
		t.do(s.record)
	}
	return s, nil
}

// Undo reverts a step whose batch was not appended. Steps are undone newest first.
func (t *Records) Undo(s *Step) {
	if s.record != nil {
		t.undo(s.record)
	}
	if s.ending != nil {
		t.ended.undo(s.ending)
	}
	for _, c := range slices.Backward(s.records) {
		t.undo(c)
	}
}

// Size returns what the step adds to its log entry beyond its request: the spans of a deleted record, and the owners of
// rewritten and ended ones.
func (s *Step) Size() (n int) {
	for _, c := range s.records {
		if c.checkpoints {
			n += len(c.rec.owner.User) + len(c.rec.owner.Namespace)
		}
	}
	if c := s.record; c != nil && c.drops {
		for _, span := range c.rec.spans {
			n += len(span.Start) + 32
		}
	}
	if s.ending != nil {
		n += s.ending.size()
	}
	return n
}

// SetRevision sets the revision that the response reports.
func (s *Step) SetRevision(current ids.Revision) {
	switch reply := s.Reply.(type) {
	case *pontoonpb.GrantLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.LeaseBatchReply:
		for _, g := range reply.Grants {
			g.Revision = int64(current)
		}
	case *pontoonpb.MarkLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.DropLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.RenewLeasesReply:
		reply.Revision = int64(current)
	case *pontoonpb.LookupLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.ListLeasesReply:
		reply.Revision = int64(current)
	}
}

// Write adds the step's changes to its log entry.
func (s *Step) Write(ws *storage.WriteSet) {
	if s.record != nil {
		s.record.write(ws)
	}
	if s.ending != nil {
		s.ending.write(ws)
	}
	for _, c := range s.records {
		c.write(ws)
	}
}

var errInvalidGrant = status.Error(codes.InvalidArgument, "pontoon: the lease has no incarnation or no TTL")

func invalidGrant(op *pontoonpb.GrantLeaseRequest) bool { return op.Incarnation == 0 || op.Ttl <= 0 }

// batch evaluates many grants and registrations as one step. Each must see those before it, so their changes
// are applied to the table here, and not by Evaluate.
func (t *Records) batch(all *Step, op *pontoonpb.LeaseBatchRequest, now time.Duration) {
	reply := &pontoonpb.LeaseBatchReply{}
	all.Reply = reply
	add := func(one *Step) {
		all.Entry, all.Confirm = all.Entry || one.Entry, all.Confirm || one.Confirm
		all.renews = append(all.renews, one.renews...)
		if one.record != nil {
			t.do(one.record)
			all.records = append(all.records, one.record)
		}
	}
	for _, g := range op.Grants {
		var one Step
		t.grant(&one, g, now)
		reply.Grants = append(reply.Grants, one.Reply.(*pontoonpb.GrantLeaseReply))
		add(&one)
	}
	for _, r := range op.Registrations {
		var one Step
		t.register(&one, r)
		reply.Registrations = append(reply.Registrations, one.Reply.(*pontoonpb.RegisterSpanReply))
		add(&one)
	}
}

func (t *Records) grant(s *Step, op *pontoonpb.GrantLeaseRequest, now time.Duration) {
	reply := &pontoonpb.GrantLeaseReply{}
	s.Reply, s.Confirm = reply, true
	if rec := t.find(op.Id, 0); rec != nil {
		reply.Exists = rec.incarnation != op.Incarnation // otherwise the request is a retry, or shortens the TTL
		if !reply.Exists && !rec.revoking && op.Ttl < rec.ttl {
			s.record = &recordChange{rec: rec, checkpoints: true, from: rec.checkpoint, ttl: op.Ttl, oldTTL: rec.ttl}
			s.Entry, s.renews = true, []*leaseRecord{rec}
		}
		return
	}
	if op.ShortenOnly {
		return
	}
	if reply.Quota = t.reachedQuota(op.Owner.GetUser()); reply.Quota > 0 {
		return
	}
	rec := &leaseRecord{id: op.Id, incarnation: op.Incarnation, owner: leaseowner.FromProto(op.Owner), ttl: op.Ttl, index: -1}
	rec.unused = true
	rec.extend(now)
	s.record, s.Entry = &recordChange{rec: rec, grants: true}, true
	s.renews = []*leaseRecord{rec}
}

// register adds a span to a lease's record, replacing those that it covers.
func (t *Records) register(s *Step, op *pontoonpb.RegisterSpanRequest) {
	rec, span := t.find(op.Id, 0), wire.SpanFromProto(op.Span)
	reply := &pontoonpb.RegisterSpanReply{State: rec.state()}
	// Even if nothing is written, the leadership has to be proven: a superseded leader may not know that a revocation
	// has marked the record.
	s.Reply, s.Confirm = reply, true
	if rec == nil || rec.revoking || span.Empty() {
		return
	}
	reply.Incarnation = rec.incarnation
	t.review.note(rec, span)
	if slices.ContainsFunc(rec.spans, func(o ids.Span) bool { return o.Covers(span) }) {
		return
	}
	c := &recordChange{rec: rec, setsSpans: true, before: rec.spans, after: outermost(append(slices.Clip(rec.spans), span))}
	s.record, s.Entry, s.Confirm = c, true, false
}

// mark begins a revocation, and responds with the spans that may have keys of the lease.
func (t *Records) mark(s *Step, op *pontoonpb.MarkLeaseRequest, now time.Duration) {
	rec := t.visible(op.Id, op.Incarnation, op.Filter)
	reply := &pontoonpb.MarkLeaseReply{State: rec.state()}
	s.Reply, s.Confirm = reply, true
	if rec == nil {
		return
	}
	reply.Incarnation = rec.incarnation
	if reply.Already = rec.revoking; !reply.Already {
		if op.Expired && !t.expired(rec) {
			return
		}
		if reply.Changed = op.Checked && !rec.within(wire.SpansFromProto(op.Spans)); reply.Changed {
			return
		}
		s.record, s.Entry = &recordChange{rec: rec, marks: true, markedAt: now}, true
		reply.State = pontoonpb.LeaseState_LEASE_REVOKING
	}
	reply.Spans = wire.SpansToProto(rec.spans)
}

// renew extends leases. An expired lease is reported as being revoked, because that is about to begin. The client's
// node then retries until the lease is gone.
func (t *Records) renew(s *Step, op *pontoonpb.RenewLeasesRequest, now time.Duration) {
	reply := &pontoonpb.RenewLeasesReply{}
	for i, id := range op.Ids {
		var filter leaseowner.Filter
		if i < len(op.Filters) {
			filter = op.Filters[i]
		}
		rec := t.visible(id, 0, filter)
		renewed := &pontoonpb.RenewedLease{State: rec.state()}
		switch {
		case rec == nil || rec.revoking:
		case t.expired(rec):
			renewed.State = pontoonpb.LeaseState_LEASE_REVOKING
		default:
			if renewed.Ttl = rec.ttl; rec.checkpoint > 0 {
				t.setCheckpoint(s, rec, 0)
			}
			rec.extend(now)
			s.renews = append(s.renews, rec)
		}
		reply.Leases = append(reply.Leases, renewed)
	}
	s.Reply, s.Confirm = reply, true
}

// Responded restarts the TTLs that a step's response reports, because the client counts them from when it gets it.
func (t *Records) Responded(s *Step) {
	if !s.Confirm {
		return
	}
	t.Confirm()
	now := t.clock.value()
	for _, rec := range s.renews {
		rec.extend(now)
	}
}

func (t *Records) lookup(op *pontoonpb.LookupLeaseRequest, now time.Duration) *pontoonpb.LookupLeaseReply {
	rec := t.find(op.Id, 0)
	reply := &pontoonpb.LookupLeaseReply{State: rec.state()}
	if rec == nil {
		return reply
	}
	reply.Incarnation, reply.Ttl, reply.Spans = rec.incarnation, rec.ttl, wire.SpansToProto(rec.spans)
	reply.Owner = rec.owner.Proto()
	if reply.TimerPending = op.AcceptPending && rec.awaited && !rec.promised && t.AwaitsTimers(); reply.TimerPending {
		return reply
	}
	rec.promised = true
	// ttlMax truncates the longest TTLs. The response adds the difference back, so that clients do not see it.
	cut := 1000*rec.ttl - rec.duration().Milliseconds()
	reply.RemainingMs = t.remaining(rec, now).Milliseconds() + cut
	return reply
}

// ascend calls f for the records in a span, until it returns false.
func (t *Records) ascend(span ids.Span, f func(id int64, rec *leaseRecord) bool) {
	first := int64(math.MinInt64)
	if id, _, ok := ids.ParseLeaseKey(span.Start[:min(len(span.Start), len(ids.LeaseKey(0)))]); ok {
		first = id
	}
	t.records.Ascend(first, func(id int64, rec *leaseRecord) bool {
		if key := ids.LeaseKey(id); !span.Contains(key) {
			return bytes.Compare(key, span.End) < 0 // a later page starts just after the first record
		}
		return f(id, rec)
	})
}

// listSpanBytes is the size of spans and owners at which a page ends early.
const listSpanBytes = 1 << 20

// list returns one page. Without a filter, its cost depends on the size of the page, not of the table.
func (t *Records) list(op *pontoonpb.ListLeasesRequest, now time.Duration) *pontoonpb.ListLeasesReply {
	span, limit := wire.SpanFromProto(op.Span), op.Limit
	if op.Ended {
		return t.ended.list(span)
	}
	reply := &pontoonpb.ListLeasesReply{}
	var spans []ids.Span
	size := 0
	t.ascend(span, func(id int64, rec *leaseRecord) bool {
		if !rec.owner.Matches(op.Filter) {
			return true
		}
		if reply.More = limit > 0 && (int64(len(reply.Ids)) == limit || size >= listSpanBytes); reply.More {
			return false
		}
		reply.Ids, reply.Ttls = append(reply.Ids, id), append(reply.Ttls, rec.ttl)
		reply.RemainingNs = append(reply.RemainingNs, int64(t.remaining(rec, now)))
		if rec.revoking {
			reply.Revoking = append(reply.Revoking, id)
		}
		if op.Owners {
			reply.Owners = append(reply.Owners, cmp.Or(rec.owner.Proto(), &pontoonpb.LeaseOwner{}))
			size += len(rec.owner.User) + len(rec.owner.Namespace)
		}
		if op.Spans {
			for _, s := range rec.spans {
				spans, size = append(spans, s), size+len(s.Start)+len(s.End)
			}
		}
		return true
	})
	reply.Spans = wire.SpansToProto(mergeSpans(spans))
	return reply
}

// mergeSpans returns the same keys in as few spans as possible.
func mergeSpans(spans []ids.Span) (out []ids.Span) {
	slices.SortFunc(spans, func(a, b ids.Span) int { return bytes.Compare(a.Start, b.Start) })
	for _, s := range spans {
		if n := len(out); n > 0 && bytes.Compare(s.Start, out[n-1].End) <= 0 {
			out[n-1] = ids.Hull(out[n-1], s)
			continue
		}
		out = append(out, s)
	}
	return out
}

// Load reads the records of leases when the leader becomes ready.
func (t *Records) Load(view *storage.View, d *ids.Descriptor) error {
	span := d.Span.Intersect(ids.LeaseSpan)
	if span.Empty() {
		return nil
	}
	t.counts, t.ended = Counts{}, endedLeases{} // an earlier call may have failed halfway
	var bad error
	err := view.ScanSystem(span, func(key, value []byte) bool {
		bad = t.load(key, value)
		return bad == nil
	})
	if err = cmp.Or(err, bad); err != nil {
		t.records.Clear()
		return fmt.Errorf("range %d: %w", t.id, err)
	}
	t.ended.sort()
	if t.Len() > 0 {
		t.loadedIn = d.Generation
		t.expectTimers()
	}
	return nil
}

// load adds one system key to the table.
func (t *Records) load(key, value []byte) error {
	if ids.IsEndedLeaseKey(key) {
		return t.ended.load(key, value)
	}
	id, start, ok := ids.ParseLeaseKey(key)
	if !ok {
		return fmt.Errorf("unreadable system key %s", ids.KeyString(key))
	}
	if start == nil {
		rec := &pontoonpb.LeaseRecord{}
		if err := proto.Unmarshal(value, rec); err != nil {
			return fmt.Errorf("unreadable record of lease %016x: %w", id, err)
		}
		loaded := &leaseRecord{
			id: id, incarnation: rec.Incarnation, ttl: rec.Ttl, revoking: rec.Revoking, checkpoint: rec.Checkpoint,
			owner: leaseowner.FromProto(rec.Owner), awaited: true, index: -1,
		}
		loaded.spent = loaded.duration() - loaded.limit()
		t.records.Load(id, loaded)
		if !loaded.revoking {
			t.counts.add(loaded.owner.User, 1)
		}
		return nil
	}
	span := &pontoonpb.KeySpan{}
	if err := proto.Unmarshal(value, span); err != nil {
		return fmt.Errorf("unreadable span of lease %016x: %w", id, err)
	}
	rec := t.find(id, 0) // a record comes before its spans
	if rec == nil {
		return fmt.Errorf("a span of lease %016x, which has no record", id)
	}
	rec.spans = append(rec.spans, wire.SpanFromProto(span))
	return nil
}
