package lease

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// world is what a Service sees of ranges: records in one or more of them, and keys in others. Both are as
// simple as can be.
type world struct {
	mu      sync.Mutex
	desc    []*ids.Descriptor     // guarded by mu
	leases  map[int64]*record     // guarded by mu
	keys    map[string]name       // guarded by mu: addressed key → its lease
	current ids.Revision          // guarded by mu
	calls   []call                // guarded by mu: every step that arrived
	fail    func(c call) error    // guarded by mu: before a step has its effect
	lose    func(c call) error    // guarded by mu: after it
	delay   time.Duration         // of every step
	running int                   // guarded by mu: revocations
	most    int                   // guarded by mu: greatest number of revocations at once
	revoke  func(n name) error    // guarded by mu: before a revocation
	ended   map[name]ids.Revision // guarded by mu
	begun   []time.Time           // guarded by mu: of revocations
}

type call struct {
	kind  pontoonpb.RangeCall_Kind
	key   []byte
	req   proto.Message
	again bool
}

type record struct {
	name
	ttl      int64
	revoking bool
	expired  bool
	spans    []ids.Span
}

// newWorld splits the records of leases at the given ids, and the user keys at the given keys.
func newWorld(t *testing.T, leaseCuts []int64, userCuts ...string) *world {
	w := &world{
		leases: map[int64]*record{}, keys: map[string]name{}, current: 1, ended: map[name]ids.Revision{},
		delay: time.Millisecond,
	}
	start := ids.SystemSpan.Start
	add := func(end []byte) {
		w.desc = append(w.desc, &ids.Descriptor{ID: ids.RangeID(len(w.desc) + 2), Span: ids.Span{Start: start, End: end}})
		start = end
	}
	for _, c := range leaseCuts {
		add(ids.LeaseKey(c))
	}
	add(ids.SystemSpan.End)
	for _, c := range userCuts {
		add(ids.UserKey([]byte(c)))
	}
	add(ids.UserSpace.End)
	return w
}

func (w *world) service(t *testing.T, cfg Config) *Service {
	s, err := newService(cfg, w, w)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// newService is New, with a fake for each dependency that cfg lacks. There are no permissions.
func newService(cfg Config, records Records, revoker Revoker) (*Service, error) {
	if cfg.Cover == nil {
		cfg.Cover = func(ids.Span) ids.Span { return ids.UserSpace }
	}
	if cfg.Expired == nil {
		cfg.Expired = func(int64, ids.Revision, error) {}
	}
	if cfg.KeepsEnded == nil {
		cfg.KeepsEnded = func(context.Context) bool { return true }
	}
	if cfg.Memory == nil {
		cfg.Memory = budget.New(0)
	}
	probes := tasks.New(0)
	cfg.Breakers = breaker.New(breaker.Config{
		Ranges: records, Alive: func(ids.NodeID) bool { return true }, MayBeLeaderless: func([]byte) bool { return true },
		Timeout: cmp.Or(cfg.Timeout, 7*time.Second), Tasks: probes, Logger: zap.NewNop(),
	})
	s, err := New(cfg, records, revoker)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(s.work.Context(), probes.Close)
	return s, nil
}

// Forward declines, so that the service coordinates each request itself.
func (w *world) Forward(context.Context, []byte, pontoonpb.RangeCall_Kind, proto.Message, proto.Message) (bool, error) {
	return false, nil
}

func (w *world) Pace() *pace.Meter { return new(pace.Meter) }

func (w *world) Locate(_ context.Context, span ids.Span) (ds []*ids.Descriptor, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, d := range w.desc {
		if d.Span.Overlaps(span) {
			ds = append(ds, d)
		}
	}
	return ds, nil
}

func (w *world) Owner(key []byte) ids.RangeID { return w.owner(key).ID }

func (w *world) owner(key []byte) *ids.Descriptor {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, d := range w.desc {
		if d.Span.Contains(key) {
			return d
		}
	}
	panic("no range for " + ids.KeyString(key))
}

func (w *world) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, again bool,
) error {
	if !clock.Sleep(ctx, w.delay) {
		return ctx.Err()
	}
	d := w.owner(key)
	w.mu.Lock()
	defer w.mu.Unlock()
	c := call{kind, key, proto.Clone(req), again}
	w.calls = append(w.calls, c)
	if w.fail != nil {
		if err := w.fail(c); err != nil {
			return err
		}
	}
	answer, err := w.step(d, req)
	if err != nil {
		return err
	}
	proto.Merge(reply, answer)
	if w.lose != nil {
		return w.lose(c)
	}
	return nil
}

func (w *world) step(d *ids.Descriptor, req proto.Message) (proto.Message, error) {
	rev := int64(w.current)
	wrong := &ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{d}}
	switch m := req.(type) {
	case *pontoonpb.ForgetRequest: // the probe of a breaker
		return &pontoonpb.ForgetReply{}, nil
	case *pontoonpb.GrantLeaseRequest:
		if old := w.leases[m.Id]; old != nil && old.incarnation != m.Incarnation {
			return &pontoonpb.GrantLeaseReply{Exists: true, Revision: rev}, nil
		}
		w.leases[m.Id] = &record{name: name{m.Id, m.Incarnation}, ttl: m.Ttl}
		return &pontoonpb.GrantLeaseReply{Revision: rev}, nil
	case *pontoonpb.RegisterSpanRequest:
		l := w.leases[m.Id]
		if l == nil {
			return &pontoonpb.RegisterSpanReply{}, nil
		}
		l.spans = append(l.spans, wire.SpanFromProto(m.Span))
		return &pontoonpb.RegisterSpanReply{State: l.state(), Incarnation: l.incarnation}, nil
	case *pontoonpb.LeaseBatchRequest:
		return w.batch(d, m)
	case *pontoonpb.MarkLeaseRequest:
		return w.mark(m), nil
	case *pontoonpb.DropLeaseRequest:
		if l := w.leases[m.Id]; l != nil && l.incarnation == m.Incarnation {
			delete(w.leases, m.Id)
		}
		return &pontoonpb.DropLeaseReply{Revision: rev}, nil
	case *pontoonpb.RenewLeasesRequest:
		r := &pontoonpb.RenewLeasesReply{Revision: rev}
		for _, id := range m.Ids {
			if !d.Span.Contains(ids.LeaseKey(id)) {
				return nil, wrong
			}
			l := &pontoonpb.RenewedLease{}
			if rec := w.leases[id]; rec != nil {
				l.State, l.Ttl = rec.state(), rec.ttl
			}
			r.Leases = append(r.Leases, l)
		}
		return r, nil
	case *pontoonpb.LookupLeaseRequest:
		l := w.leases[m.Id]
		if l == nil {
			return &pontoonpb.LookupLeaseReply{Revision: rev}, nil
		}
		r := &pontoonpb.LookupLeaseReply{
			State: l.state(), Incarnation: l.incarnation, Ttl: l.ttl, RemainingMs: l.ttl*1000 - 1, Revision: rev,
		}
		for _, s := range l.spans {
			r.Spans = append(r.Spans, wire.SpanToProto(s))
		}
		return r, nil
	case *pontoonpb.ListLeasesRequest:
		return w.list(d, m)
	case *pontoonpb.LeaseKeysRequest:
		span := wire.SpanFromProto(m.Span)
		if !d.Span.Covers(span) {
			return nil, wrong
		}
		r := &pontoonpb.LeaseKeysReply{Revision: rev}
		for k, n := range w.keys {
			if n == (name{m.Id, m.Incarnation}) && span.Contains([]byte(k)) {
				r.Keys = append(r.Keys, []byte(k))
			}
		}
		return r, nil
	}
	panic("unknown step")
}

func (l *record) state() pontoonpb.LeaseState {
	if l.revoking {
		return pontoonpb.LeaseState_LEASE_REVOKING
	}
	return pontoonpb.LeaseState_LEASE_ALIVE
}

func (w *world) mark(m *pontoonpb.MarkLeaseRequest) *pontoonpb.MarkLeaseReply {
	l := w.leases[m.Id]
	r := &pontoonpb.MarkLeaseReply{Revision: int64(w.current)}
	if l == nil || m.Incarnation != 0 && m.Incarnation != l.incarnation {
		return r
	}
	if r.Changed = m.Checked && len(m.Spans) != len(l.spans); r.Changed {
		r.State = l.state()
		return r
	}
	r.Incarnation, r.Already = l.incarnation, l.revoking
	l.revoking = l.revoking || !m.Expired || l.expired
	r.State = l.state()
	for _, s := range l.spans {
		r.Spans = append(r.Spans, wire.SpanToProto(s))
	}
	return r
}

func (w *world) list(d *ids.Descriptor, m *pontoonpb.ListLeasesRequest) (proto.Message, error) {
	span := wire.SpanFromProto(m.Span)
	if !d.Span.Covers(span) {
		return nil, &ids.WrongRangeError{Range: d.ID, Descriptors: []*ids.Descriptor{d}}
	}
	r := &pontoonpb.ListLeasesReply{Revision: int64(w.current)}
	for id := range w.leases {
		if span.Contains(ids.LeaseKey(id)) {
			r.Ids = append(r.Ids, id)
		}
	}
	slices.Sort(r.Ids)
	if limit := int(m.Limit); limit > 0 && len(r.Ids) > limit {
		r.Ids, r.More = r.Ids[:limit], true
	}
	for i := range r.Ids {
		r.Ttls = append(r.Ttls, w.leases[r.Ids[i]].ttl)
		if w.leases[r.Ids[i]].revoking {
			r.Revoking = append(r.Revoking, r.Ids[i])
		}
		if m.Owners {
			r.Owners = append(r.Owners, &pontoonpb.LeaseOwner{})
		}
		if m.Spans {
			r.Spans = append(r.Spans, wire.SpansToProto(w.leases[r.Ids[i]].spans)...)
		}
	}
	return r, nil
}

// Revoke implements Revoker.
func (w *world) Revoke(ctx context.Context, id int64, inc uint64, spans []ids.Span) (ids.Revision, int64, error) {
	n := name{id, inc}
	w.mu.Lock()
	w.running++
	w.most = max(w.most, w.running)
	w.begun = append(w.begun, time.Now())
	w.mu.Unlock()
	ok := clock.Sleep(ctx, 10*w.delay)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running--
	if !ok {
		return 0, 0, ctx.Err()
	}
	if w.revoke != nil {
		if err := w.revoke(n); err != nil {
			return 0, 0, err
		}
	}
	deleted := int64(0)
	for k, of := range w.keys {
		if of == n && slices.ContainsFunc(spans, func(s ids.Span) bool { return s.Contains([]byte(k)) }) {
			delete(w.keys, k)
			deleted++
		}
	}
	if deleted > 0 {
		w.current++
		w.ended[n] = w.current
	}
	return w.current, deleted, nil
}

// attach attaches a key to a lease, as a range that has registered does.
func (w *world) attach(key string, id int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.leases[id]
	k := ids.UserKey([]byte(key))
	w.keys[string(k)] = l.name
	for _, d := range w.desc {
		if d.Span.Contains(k) {
			l.spans = append(l.spans, d.Span)
		}
	}
}

func (w *world) count(kind pontoonpb.RangeCall_Kind) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.calls {
		if c.kind == kind {
			n++
		}
	}
	return n
}
