package rangegroup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// The steps of leases one by one, and the schedules that break an implementation which leaves out one of
// their rules. Ranges 3 and 4 hold keys, as in the tests of transactions, and range 2 holds the records. The
// test moves the clock.

type leaseWorld struct {
	*leaseSim
	expired []string // as reported
	asks    []func() // answers to questions, held back while hold is set
	hold    bool
	exact   bool        // each key has permissions of its own
	still   *simSeqNode // its exchanges are not made
}

// testLeases is the lease service of a test.
type testLeases struct {
	plainLeases
	w *leaseWorld
}

func (s testLeases) Cover(keys ids.Span) ids.Span {
	if s.w.exact {
		return keys
	}
	return ids.UserSpace
}

func (s testLeases) Register(lease int64, span ids.Span, done func(pontoonpb.LeaseState, uint64, error)) {
	w := s.w
	w.submit(w.sys.leader(), &pontoonpb.RegisterSpanRequest{Id: lease, Span: wire.SpanToProto(span)}, func(m proto.Message, err error) {
		answer := func() {
			reply, _ := m.(*pontoonpb.RegisterSpanReply)
			done(reply.GetState(), reply.GetIncarnation(), err)
		}
		if w.asks = append(w.asks, answer); !w.hold {
			w.letGo()
		}
	})
}

func (s testLeases) Expired(r ids.RangeID, lease int64, incarnation uint64, _ leaseowner.Owner) {
	s.w.expired = append(s.w.expired, fmt.Sprintf("%d: %d.%d", r, lease, incarnation))
}

func newLeaseWorld(t *testing.T) *leaseWorld {
	w := &leaseWorld{leaseSim: newLeaseSim(t, 1)}
	for _, sr := range w.all() {
		for _, r := range sr.replicas {
			r.host.pipelines.Leases, r.host.pipelines.LeaseKeys = testLeases{w: w}, 1024
			r.host.clock.(*clock.Virtual).SetRate(0) // only pass moves the time, however slow the machine is
		}
	}
	w.pump()
	return w
}

// letGo delivers the answers that were held back.
func (w *leaseWorld) letGo() {
	asks := w.asks
	w.asks = nil
	for _, f := range asks {
		f()
	}
}

func (w *leaseWorld) pump() {
	for range 15 {
		for _, sr := range w.all() {
			for _, r := range sr.replicas {
				r.process()
			}
		}
		for _, n := range w.nodes {
			if n != w.still {
				n.exchange(10)
				n.deliver()
			}
		}
		for _, sr := range w.all() {
			w.commit(sr, 1<<20)
		}
	}
	if w.fail != "" {
		w.t.Fatal(w.fail)
	}
}

// pass lets time pass.
func (w *leaseWorld) pass(d time.Duration) {
	for ; d > 0; d -= 250 * time.Millisecond {
		for _, sr := range w.all() {
			for _, r := range sr.replicas {
				r.host.clock.(*clock.Virtual).Jump(min(d, 250*time.Millisecond))
			}
		}
		w.pump()
	}
}

func (w *leaseWorld) rangeAt(id int) *simRange {
	if id == 2 {
		return w.sys
	}
	return w.ranges[id-3]
}

// begins submits a request, and lets everything happen that can.
func (w *leaseWorld) begins(id int, op proto.Message) *pending {
	p := w.submitted(w.rangeAt(id).leader(), op)
	w.pump()
	return p
}

func (w *leaseWorld) submitted(r *simReplica, op proto.Message) *pending {
	p := &pending{}
	w.submit(r, op, func(m proto.Message, err error) {
		p.answers++
		p.m, p.err = m, err
	})
	return p
}

func (w *leaseWorld) do(id int, op proto.Message) proto.Message {
	w.t.Helper()
	p := w.begins(id, op)
	if p.answers != 1 || p.err != nil {
		w.t.Fatalf("%T: %d answers, error %v", op, p.answers, p.err)
	}
	return p.m
}

func (w *leaseWorld) grants(id int64, incarnation uint64, ttl int64) {
	w.t.Helper()
	if reply := w.do(2, &pontoonpb.GrantLeaseRequest{Id: id, Incarnation: incarnation, Ttl: ttl}).(*pontoonpb.GrantLeaseReply); reply.Exists {
		w.t.Fatalf("lease %d exists", id)
	}
}

func leasePutOf(key string, lease int64) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte("v"), Lease: lease}
}

func markOf(id int64, incarnation uint64, expired bool) *pontoonpb.MarkLeaseRequest {
	return &pontoonpb.MarkLeaseRequest{Id: id, Incarnation: incarnation, Expired: expired}
}

func (w *leaseWorld) mark(id int64, incarnation uint64, expired bool) *pontoonpb.MarkLeaseReply {
	w.t.Helper()
	return w.do(2, markOf(id, incarnation, expired)).(*pontoonpb.MarkLeaseReply)
}

func (w *leaseWorld) revokeHereOf(id int, lease int64, incarnation uint64) *pontoonpb.RevokeHereRequest {
	return &pontoonpb.RevokeHereRequest{Id: lease, Incarnation: incarnation, Span: wire.SpanToProto(w.rangeAt(id).span)}
}

func (w *leaseWorld) revokeHere(id int, lease int64, incarnation uint64) *pontoonpb.RevokeHereReply {
	w.t.Helper()
	return w.do(id, w.revokeHereOf(id, lease, incarnation)).(*pontoonpb.RevokeHereReply)
}

func (w *leaseWorld) prepareRevoke(id int, n uint64, lease int64, incarnation uint64) *pontoonpb.PrepareRequest {
	op := prepareOf(n, int64(n), true, "a")
	op.Locks, op.Observe = nil, nil
	op.Revoke = &pontoonpb.LeaseName{Id: lease, Incarnation: incarnation}
	op.RevokeSpan = wire.SpanToProto(w.rangeAt(id).span)
	return op
}

// keys returns the keys that a range holds, with their leases.
func (w *leaseWorld) keys(id int) string {
	view := w.rangeAt(id).leader().host.engine.View()
	defer view.Close()
	var out []string
	w.check(view.Scan(w.rangeAt(id).span, 1<<60, storage.ScanOptions{}, func(key []byte, v *storage.Version) bool {
		out = append(out, fmt.Sprintf("%s:%d", ids.EtcdKey(key), v.Lease))
		return true
	}))
	return strings.Join(out, " ")
}

// listed returns what LeaseKeys answers.
func (w *leaseWorld) listed(id int, lease int64, incarnation uint64) string {
	w.t.Helper()
	op := &pontoonpb.LeaseKeysRequest{Id: lease, Incarnation: incarnation, Span: wire.SpanToProto(w.rangeAt(id).span)}
	var out []string
	for _, k := range w.do(id, op).(*pontoonpb.LeaseKeysReply).Keys {
		out = append(out, string(ids.EtcdKey(k)))
	}
	return strings.Join(out, " ")
}

// moves makes the other replica of a range lead it.
func (w *leaseWorld) moves(id int) {
	sr := w.rangeAt(id)
	for _, r := range sr.replicas {
		w.learnAll(sr, r)
	}
	w.elect(sr, 1-sr.real)
	w.learnAll(sr, sr.replicas[1-sr.real])
	w.pump()
}

func (w *leaseWorld) learnAll(sr *simRange, r *simReplica) {
	for r != sr.leader() && (r.g.commit < sr.committed || r.g.status.Term != sr.term) {
		w.learn(sr, r)
	}
}

// TestLeaseSpans: the record of a lease names spans whose keys have the same permissions. A client that was
// permitted for some spans does not revoke a lease that has others.
func TestLeaseSpans(t *testing.T) {
	w := newLeaseWorld(t)
	w.exact = true
	w.grants(7, 70, 60)
	w.grants(8, 80, 60)
	w.do(3, leasePutOf("a", 7))
	w.do(4, leasePutOf("m", 8))
	key := func(k string) ids.Span { return ids.UserSpan([]byte(k), nil) }
	spans := func() string {
		op := &pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(ids.LeaseSpan), Spans: true}
		return fmt.Sprint(wire.SpansFromProto(w.do(2, op).(*pontoonpb.ListLeasesReply).Spans))
	}
	if got, want := spans(), fmt.Sprint([]ids.Span{key("a"), key("m")}); got != want {
		t.Errorf("all leases have keys in %s, want %s", got, want)
	}
	mark := markOf(7, 70, false)
	mark.Checked, mark.Spans = true, wire.SpansToProto([]ids.Span{key("a")})
	w.do(3, leasePutOf("b", 7))
	if r := w.do(2, mark).(*pontoonpb.MarkLeaseReply); !r.Changed ||
		r.State != pontoonpb.LeaseState_LEASE_ALIVE {
		t.Errorf("marked, although there is another key: %v", r)
	}
	mark.Spans = wire.SpansToProto([]ids.Span{ids.UserSpan([]byte("a"), []byte("c"))})
	if r := w.do(2, mark).(*pontoonpb.MarkLeaseReply); r.Changed || len(r.Spans) != 2 {
		t.Errorf("not marked, or not with both spans: %v", r)
	}
	if r := w.revokeHere(3, 7, 70); r.Deleted != 2 || w.keys(3) != "" {
		t.Errorf("%d keys deleted, left: %s", r.Deleted, w.keys(3))
	}

	// A range does not make more and more registrations.
	w.grants(9, 90, 60)
	for i := range 3 * 8 {
		w.do(3, leasePutOf(fmt.Sprintf("a%02d", i), 9))
	}
	if n := len(w.mark(9, 90, false).Spans); n != 1 {
		t.Errorf("%d spans; the last should have all keys of the range", n)
	}
}

// TestLateRevocationSparesNextLease: a late revocation of one incarnation of a lease does nothing to the next one.
func TestLateRevocationSparesNextLease(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.do(3, leasePutOf("a", 7))
	w.mark(7, 1, false)
	w.revokeHere(3, 7, 1)
	w.do(2, &pontoonpb.DropLeaseRequest{Id: 7, Incarnation: 1})
	w.grants(7, 2, 60)
	w.do(3, leasePutOf("b", 7))
	// The first coordinator wakes up.
	if reply := w.revokeHere(3, 7, 1); reply.Deleted != 0 {
		t.Errorf("deleted %d keys of a lease that lives", reply.Deleted)
	}
	if reply := w.do(3, w.prepareRevoke(3, 5, 7, 1)).(*pontoonpb.PrepareReply); reply.Revoked.Count != 0 {
		t.Errorf("is about to delete %v", reply.Revoked)
	}
	w.do(3, &pontoonpb.ResolveRequest{Attempt: attempt(5), Span: wire.SpanToProto(w.ranges[0].span), DropLease: true})
	if reply := w.mark(7, 1, false); reply.State != pontoonpb.LeaseState_LEASE_UNKNOWN {
		t.Errorf("marked: %v", reply)
	}
	w.do(2, &pontoonpb.DropLeaseRequest{Id: 7, Incarnation: 1})
	w.do(3, leasePutOf("b2", 7)) // its registration is still there
	if got := w.keys(3); got != "b:7 b2:7" || w.listed(3, 7, 2) != "b b2" || w.listed(3, 7, 1) != "" {
		t.Errorf("keys %q, listed %q and %q", got, w.listed(3, 7, 2), w.listed(3, 7, 1))
	}
}

// TestNewLeaderFindsRevocationMark: a new leader finds the mark, reports it, and knows the spans. Meanwhile the lease
// takes no keys and no keep-alive.
func TestNewLeaderFindsRevocationMark(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.do(3, leasePutOf("a", 7))
	if reply := w.mark(7, 1, false); reply.Already || len(reply.Spans) != 1 {
		t.Errorf("the first mark: %v", reply)
	}
	w.moves(2)
	if !slices.Equal(w.expired, []string{"2: 7.1"}) {
		t.Errorf("the new leader says %v", w.expired)
	}
	p := w.begins(4, leasePutOf("m", 7))
	if reply := w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{7, 8}}).(*pontoonpb.RenewLeasesReply); p.answers != 0 ||
		reply.Leases[0].State != pontoonpb.LeaseState_LEASE_REVOKING || reply.Leases[1].State != pontoonpb.LeaseState_LEASE_UNKNOWN {
		t.Errorf("renewed %v, the put %+v", reply, p)
	}
	if reply := w.mark(7, 0, false); !reply.Already || reply.Incarnation != 1 || len(reply.Spans) != 1 {
		t.Errorf("marked again: %v", reply)
	}
	w.revokeHere(3, 7, 1)
	w.do(2, &pontoonpb.DropLeaseRequest{Id: 7, Incarnation: 1})
	w.pump()
	if !errors.Is(p.err, rpctypes.ErrGRPCLeaseNotFound) {
		t.Errorf("the put ends with %v", p.err)
	}
}

// TestDeposedLeaseLeader: a deposed leader of the records promises nothing, and the new one's timers begin when it
// is registered.
func TestDeposedLeaseLeader(t *testing.T) {
	w := newLeaseWorld(t)
	var wrong []string
	w.grants(7, 1, 5)
	old := w.sys.leader()
	renew := func() bool {
		p := w.submitted(old, &pontoonpb.RenewLeasesRequest{Ids: []int64{7}})
		w.pump()
		return p.answers == 1 && p.err == nil
	}
	w.learnAll(w.sys, w.sys.replicas[1-w.sys.real])
	w.still = w.nodes[1-w.sys.real] // the new leader's exchange takes its time
	w.elect(w.sys, 1-w.sys.real)
	w.pump()
	for range 4 {
		w.pass(time.Second)
		if !renew() {
			t.Fatal("a leader that nobody has superseded does not answer")
		}
	}
	w.still = nil
	w.pump()
	w.pass(time.Second + 50*time.Millisecond)
	if renew() {
		wrong = append(wrong, "a leader that was superseded renews")
	}
	if reply := w.mark(7, 1, true); reply.State != pontoonpb.LeaseState_LEASE_ALIVE {
		wrong = append(wrong, "expired early: "+reply.State.String())
	}
	w.pass(4 * time.Second)
	if reply := w.mark(7, 1, true); reply.State != pontoonpb.LeaseState_LEASE_REVOKING {
		wrong = append(wrong, "does not expire: "+reply.State.String())
	}
	if len(wrong) > 0 {
		t.Errorf("%q", wrong)
	}
}

// TestIdleLeaseLeaderRegisters: a new leader of an idle range with leases registers by itself, so that they expire. It
// does not sleep before that.
func TestIdleLeaseLeaderRegisters(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 5)
	w.grants(8, 2, 7)
	w.still = w.nodes[1-w.sys.real]
	w.moves(2)
	if w.sys.leader().idle() {
		t.Error("may sleep without having registered")
	}
	w.still = nil
	w.pass(6 * time.Second)
	told := slices.Compact(slices.Clone(w.expired))
	if want := []string{"2: 7.1"}; !slices.Equal(told, want) {
		t.Errorf("told of %v", told)
	}
	if n := len(w.expired); n < 2 || n > 3 {
		t.Errorf("told %d times in a second", n)
	}
	if !w.sys.leader().idle() {
		t.Error("may not sleep")
	}

}

// TestLeaseClockJump: the time in which the process does not run is an outage like any other.
func TestLeaseClockJump(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 5)
	w.pass(4 * time.Second)
	for _, r := range w.sys.replicas {
		r.host.clock.(*clock.Virtual).Jump(time.Minute)
	}
	w.pump()
	reply := w.do(2, &pontoonpb.LookupLeaseRequest{Id: 7}).(*pontoonpb.LookupLeaseReply)
	if got := reply.RemainingMs; got != 5000 || reply.Ttl != 5 {
		t.Errorf("has %d ms after the jump; %v", got, reply)
	}
	w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{7}})
	w.pass(4 * time.Second)
	if reply := w.mark(7, 1, true); reply.State != pontoonpb.LeaseState_LEASE_ALIVE {
		t.Errorf("expired although it was renewed: %v", reply)
	}
	w.pass(1100 * time.Millisecond)
	if reply := w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{7}}).(*pontoonpb.RenewLeasesReply); reply.Leases[0].State != pontoonpb.LeaseState_LEASE_REVOKING {
		t.Errorf("renewed when its time was up: %v", reply)
	}
}

// TestGrantIsVisibleBeforeApply: the next request sees a granted lease, before anything is applied. What is not committed is
// not told to clients.
func TestGrantIsVisibleBeforeApply(t *testing.T) {
	w := newLeaseWorld(t)
	sys := w.sys.leader()
	turn := func() {
		for range 5 {
			sys.process()
			for _, n := range w.nodes {
				n.exchange(10)
				n.deliver()
			}
		}
	}
	grant := w.submitted(sys, &pontoonpb.GrantLeaseRequest{Id: 7, Incarnation: 1, Ttl: 60})
	turn()
	look := w.submitted(sys, &pontoonpb.LookupLeaseRequest{Id: 7})
	list := w.submitted(sys, &pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(ids.LeaseSpan)})
	renew := w.submitted(sys, &pontoonpb.RenewLeasesRequest{Ids: []int64{7}})
	other := w.submitted(sys, &pontoonpb.GrantLeaseRequest{Id: 7, Incarnation: 2, Ttl: 60})
	turn()
	if grant.answers+look.answers+list.answers+renew.answers+other.answers > 0 {
		t.Error("somebody was told of a lease that may get lost")
	}
	w.commit(w.sys, 1<<20)
	turn()
	switch {
	case grant.err != nil || grant.m.(*pontoonpb.GrantLeaseReply).Exists:
		t.Errorf("grant: %v %v", grant.m, grant.err)
	case look.m.(*pontoonpb.LookupLeaseReply).State != pontoonpb.LeaseState_LEASE_ALIVE:
		t.Errorf("lookup: %v", look.m)
	case !slices.Equal(list.m.(*pontoonpb.ListLeasesReply).Ids, []int64{7}),
		!slices.Equal(list.m.(*pontoonpb.ListLeasesReply).Ttls, []int64{60}):
		t.Errorf("list: %v", list.m)
	case renew.m.(*pontoonpb.RenewLeasesReply).Leases[0].Ttl != 60:
		t.Errorf("renew: %v", renew.m)
	case !other.m.(*pontoonpb.GrantLeaseReply).Exists:
		t.Errorf("granted twice: %v", other.m)
	}
	// With the same incarnation, a repeated grant is the same grant.
	if reply := w.do(2, &pontoonpb.GrantLeaseRequest{Id: 7, Incarnation: 1, Ttl: 60}).(*pontoonpb.GrantLeaseReply); reply.Exists {
		t.Error("a repetition is taken for another lease")
	}
}

// TestLeaseTimersGoOn: an idle range is woken by its timers only. They go on when the process has not run for
// a while.
func TestLeaseTimersGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		for _, r := range w.sys.replicas {
			r.host.register()
			r.host.clock.(*clock.Virtual).SetRate(1)
		}
		w.grants(7, 1, 5)
		sys := w.sys.leader()
		for i := range 170 {
			if i == 30 {
				sys.host.clock.(*clock.Virtual).Jump(time.Minute)
			}
			time.Sleep(50 * time.Millisecond)
			synctest.Wait()
			if sys.g.scheduled.Swap(false) {
				sys.process()
			}
			for _, n := range w.nodes {
				n.exchange(10)
				n.deliver()
			}
			if told := len(w.expired) > 0; told && i < 130 {
				t.Fatalf("told %v after %d ms", w.expired, 50*i)
			}
		}
		if n := len(w.expired); n < 2 || n > 6 {
			t.Errorf("told %d times", n)
		}
		for _, r := range w.sys.replicas {
			r.host.replicas.Seal()
		}
	})
}
