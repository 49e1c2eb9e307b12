package rangegroup

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// attachOf returns a Prepare that puts a key with a lease.
func attachOf(n uint64, key string, lease int64) *pontoonpb.PrepareRequest {
	op := prepareOf(n, int64(n), true, key)
	op.Attach = []int64{lease}
	return op
}

func leaseEffects(key string, lease, prev int64) *pontoonpb.Effects {
	e := effectsOf("t", key)[0]
	e.Writes[0].Lease, e.Writes[0].PrevLease = lease, prev
	return e
}

// TestRevocationWaitsForAttach: a transaction that will attach a key holds up the revocation of the lease, which then finds
// the key. The transaction has its registration before it takes locks.
func TestRevocationWaitsForAttach(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.hold = true
	p := w.begins(3, attachOf(1, "a", 7))
	w.do(3, putOf("a", "not in the way")) // it has no locks while it waits for the registration
	if p.answers != 0 {
		t.Fatal("prepared without a registration")
	}
	w.hold = false
	w.letGo()
	w.pump()
	reply, _ := p.m.(*pontoonpb.PrepareReply)
	if reply == nil || reply.Refused || len(reply.NoLease) > 0 {
		t.Fatalf("prepared: %v %v", p.m, p.err)
	}
	w.mark(7, 1, false)
	revoke := w.begins(3, w.revokeHereOf(3, 7, 1))
	whole := w.begins(3, w.prepareRevoke(3, 9, 7, 1))
	w.do(3, putOf("b", "nothing to do with it"))
	if revoke.answers+whole.answers != 0 {
		t.Fatalf("revoked while a transaction may attach keys: %v, %v", revoke.m, whole.m)
	}
	w.moves(3) // the lock is replicated
	revoke = w.begins(3, w.revokeHereOf(3, 7, 1))
	if revoke.answers != 0 {
		t.Fatalf("revoked by a new leader: %v", revoke.m)
	}
	commit := &pontoonpb.CommitRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a")), Token: reply.Token,
		Participants: keys("a", "m"), Effects: []*pontoonpb.Effects{leaseEffects("a", 7, 0)}}
	if got := w.do(3, commit).(*pontoonpb.CommitReply); got.Outcome != pontoonpb.Outcome_OUTCOME_COMMITTED {
		t.Fatalf("commit: %v", got)
	}
	if revoke.answers != 1 || revoke.err != nil || revoke.m.(*pontoonpb.RevokeHereReply).Deleted != 1 || w.keys(3) != "b:0" {
		t.Errorf("revoked %v (%v), left %q", revoke.m, revoke.err, w.keys(3))
	}
	// A lease that does not exist cannot be locked.
	got := w.do(4, attachOf(2, "m", 99)).(*pontoonpb.PrepareReply)
	if len(got.NoLease) != 1 || got.NoLease[0] != 99 || got.Refused {
		t.Errorf("a lease that does not exist: %v", got)
	}
}

// TestLateLeaseRegistration: an answer that comes after a revocation has passed is void, and so is an answer to an
// earlier term.
func TestLateLeaseRegistration(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.hold = true
	p := w.begins(3, leasePutOf("a", 7))
	w.mark(7, 1, false)
	w.revokeHere(3, 7, 1)
	w.do(2, &pontoonpb.DropLeaseRequest{Id: 7, Incarnation: 1})
	w.hold = false
	w.letGo() // "alive", from before the mark
	w.pump()
	switch {
	case p.answers != 1 || !errors.Is(p.err, rpctypes.ErrGRPCLeaseNotFound) || w.keys(3) != "":
		t.Errorf("the put ends with %v, there is %q", p.err, w.keys(3))
	}
	// The same with another leader in between.
	w.grants(8, 2, 60)
	w.hold = true
	p = w.begins(3, leasePutOf("a", 8))
	w.moves(3)
	w.hold = false
	w.letGo()
	w.pump()
	if p.answers != 1 || !ids.Retryable(p.err) || w.registrations(3, 8) != 0 {
		t.Errorf("the old leader's put ends with %v", p.err)
	}
	w.do(3, leasePutOf("a", 8))

}

// TestLateLeaseRegistrationQueued: the registration is also void if the revocation passes while it is in the queue.
func TestLateLeaseRegistrationQueued(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.hold = true
	p := w.begins(3, leasePutOf("a", 7))
	w.mark(7, 1, false)
	r := w.ranges[0].leader()
	revoke := w.submitted(r, w.revokeHereOf(3, 7, 1)) // ahead of it in the inbox
	w.hold = false
	w.letGo()
	w.pump()
	w.do(2, &pontoonpb.DropLeaseRequest{Id: 7, Incarnation: 1})
	w.pump()
	if revoke.err != nil || !errors.Is(p.err, rpctypes.ErrGRPCLeaseNotFound) || w.keys(3) != "" {
		t.Errorf("revoked: %v; the put ends with %v, there is %q", revoke.err, p.err, w.keys(3))
	}
}

// TestLeaseIndexFollowsKey: the index follows the key from lease to lease.
func TestLeaseIndexFollowsKey(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.grants(8, 2, 60)
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		w.do(3, leasePutOf(key, 7))
	}
	w.do(3, leasePutOf("a", 8))                                                          // moved
	w.do(3, putOf("b", "no lease"))                                                      // detached
	w.do(3, &pb.PutRequest{Key: []byte("c"), Value: []byte("other"), IgnoreLease: true}) // as it was
	w.do(3, &pb.DeleteRangeRequest{Key: []byte("d")})
	w.do(3, putOf("d", "again"))
	check := func(when string) {
		t.Helper()
		if l7, l8 := w.listed(3, 7, 1), w.listed(3, 8, 2); l7 != "c e" || l8 != "a" {
			t.Errorf("%s: the leases have %q and %q", when, l7, l8)
		}
	}
	check("before")
	w.moves(3)
	check("after a move")
	w.mark(7, 1, false)
	reply := w.revokeHere(3, 7, 1)
	if got := w.keys(3); got != "a:8 b:0 d:0" || reply.Deleted != 2 {
		t.Errorf("deleted %d, left %q", reply.Deleted, got)
	}
	// A deletion without names deletes the entries of the index, too.
	op := prepareOf(5, 5, true, "a")
	op.Locks[0].Span = wire.SpanToProto(w.ranges[0].span)
	op.Observe = []*pontoonpb.Observe{{Span: op.Locks[0].Span, Want: pontoonpb.Observe_COUNT}}
	op.Anchor = ids.UserKey([]byte("m"))
	prepared := w.do(3, op).(*pontoonpb.PrepareReply)
	w.do(3, &pontoonpb.ResolveRequest{Attempt: attempt(5), Span: op.Locks[0].Span, Commit: true,
		Revision: int64(w.seq.current) + 1, Effects: &pontoonpb.Effects{Span: op.Locks[0].Span,
			Deletes: []*pontoonpb.SpanDelete{{Span: op.Locks[0].Span, Count: prepared.Observations[0].Count}}}})
	w.seq.current++
	if got := w.keys(3); got != "" || w.listed(3, 8, 2) != "" {
		t.Errorf("left %q, the lease has %q", got, w.listed(3, 8, 2))
	}
	if n := w.registrations(3, 8); n != 1 {
		t.Errorf("%d registrations of the lease are left", n)
	}
}

// TestRevocationBlocksOnlyItsKeys: a revocation holds up nothing but its own keys. In one range, it is one entry.
func TestRevocationBlocksOnlyItsKeys(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	for i := range 20 {
		w.do(3, leasePutOf(fmt.Sprintf("k%02d", i), 7))
	}
	w.do(3, putOf("l", "free"))
	w.mark(7, 1, false)
	reply := w.do(3, w.prepareRevoke(3, 1, 7, 1)).(*pontoonpb.PrepareReply)
	if reply.Revoked.Count != 20 || len(reply.Revoked.Records) != 20 {
		t.Fatalf("prepared: %v", reply)
	}
	free := []*pending{w.begins(3, putOf("l", "1")), w.begins(3, putOf("m-", "2")), w.begins(3, leasePutOf("l", 8))}
	held := []*pending{w.begins(3, putOf("k03", "1")), w.begins(3, leasePutOf("k20", 7))}
	for i, p := range free {
		if p.answers == 0 {
			t.Errorf("request %d waits for a revocation that it has nothing to do with", i)
		}
	}
	for i, p := range held {
		if p.answers != 0 {
			t.Errorf("request %d does not wait: %v", i, p.err)
		}
	}
	var c Claim
	w.ranges[0].leader().inbox.push(event{confirm: &pipeline.Confirmation{Generation: 1, Done: func(got Claim, _ error) { c = got }}})
	w.pump()
	for _, l := range c.Locked {
		if !l.Span.Single() || !ids.UserSpace.Covers(l.Span) {
			t.Errorf("the claim leaves out %v", l.Span)
		}
	}
	// Aborted.
	w.do(3, &pontoonpb.ResolveRequest{Attempt: attempt(1), Span: wire.SpanToProto(w.ranges[0].span)})
	w.pump()
	// One entry, one revision, in the order of the keys.
	g := w.ranges[0].leader().g
	last, rev := g.last(), w.seq.current
	here := w.revokeHere(3, 7, 1)
	if here.Deleted != 20 || // one is not attached any more, the one that waited is
		g.last() != last+1 || here.Revision != int64(rev)+1 || w.seq.current != rev+1 {
		t.Errorf("%v, %d entries, %d revisions", here, g.last()-last, w.seq.current-rev)
	}
	view := w.ranges[0].leader().host.engine.View()
	defer view.Close()
	op := uint32(0)
	w.check(view.Versions(w.ranges[0].span, ids.Revision(here.Revision)-1, ids.Revision(here.Revision), func(_ []byte, v *storage.Version) bool {
		if !v.Tombstone || v.Op != op {
			t.Errorf("event %d is %+v", op, v)
		}
		op++
		return true
	}))
	if op != 20 {
		t.Errorf("%d events", op)
	}
	// A deletion of nothing takes no revision, and its answer is not older than earlier ones.
	if again := w.revokeHere(3, 7, 1); again.Deleted != 0 || again.Revision < here.Revision || w.seq.current != rev+1 {
		t.Errorf("again: %v, %d revisions", again, w.seq.current-rev)
	}
}

// TestLeaseRegistersKeyThenPrefix: a range registers the first key of a lease, and then the prefix of its keys.
func TestLeaseRegistersKeyThenPrefix(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	g := w.sys.leader().g
	before := g.last()
	for i := range 10 {
		w.do(3, leasePutOf(fmt.Sprint("k", i), 7))
		w.do(4, leasePutOf(fmt.Sprint("m", i), 7))
	}
	if n := g.last() - before; n != 4 {
		t.Errorf("%d entries about the lease of two ranges", n)
	}
	spans := w.do(2, &pontoonpb.LookupLeaseRequest{Id: 7}).(*pontoonpb.LookupLeaseReply).Spans
	if len(spans) != 2 {
		t.Errorf("spans %v", spans)
	}
	before = g.last()
	w.do(2, &pontoonpb.RegisterSpanRequest{Id: 7, Span: keys("k5")[0]})
	if g.last() != before {
		t.Error("wrote a span that is covered")
	}
	// A span that covers others takes their place.
	w.do(2, &pontoonpb.RegisterSpanRequest{Id: 7, Span: wire.SpanToProto(ids.UserSpace)})
	w.moves(2)
	spans = w.do(2, &pontoonpb.LookupLeaseRequest{Id: 7}).(*pontoonpb.LookupLeaseReply).Spans
	if len(spans) != 1 || wire.SpanFromProto(spans[0]).String() != ids.UserSpace.String() {
		t.Errorf("spans %v", spans)
	}
}

// TestRevokeMany: too many keys for one entry are deleted in parts, under a lock of the span, at one
// revision. Keys of other leases and of other incarnations stay.
func TestRevokeMany(t *testing.T) {
	w := newLeaseWorld(t)
	for _, r := range w.ranges[0].replicas {
		r.host.pipelines.LeaseKeys, r.host.pipelines.DeletionPiece = 3, 4
	}
	w.grants(7, 1, 60)
	w.grants(8, 2, 60)
	for i := range 11 {
		w.do(3, leasePutOf(fmt.Sprintf("k%02d", i), 7))
	}
	w.do(3, leasePutOf("k05x", 8))
	w.do(3, putOf("k06x", ""))
	w.mark(7, 1, false)
	if here := w.revokeHere(3, 7, 1); !here.Many || here.Deleted != 0 {
		t.Fatalf("in one entry: %v", here)
	}
	op := w.prepareRevoke(3, 1, 7, 1)
	reply := w.do(3, op).(*pontoonpb.PrepareReply)
	if reply.Revoked.Count != 11 || len(reply.Revoked.Records) != 0 {
		t.Fatalf("prepared: %v", reply)
	}
	e := &pontoonpb.Effects{Span: op.RevokeSpan, Deletes: []*pontoonpb.SpanDelete{{Span: op.RevokeSpan, Count: 11, Lease: op.Revoke}}}
	got := w.do(3, &pontoonpb.CommitRequest{Attempt: op.Attempt, Anchor: op.Anchor, Token: reply.Token,
		Participants: []*pontoonpb.KeySpan{op.RevokeSpan}, Effects: []*pontoonpb.Effects{e}}).(*pontoonpb.CommitReply)
	resolve := &pontoonpb.ResolveRequest{Attempt: op.Attempt, Span: op.RevokeSpan, Commit: true, Revision: got.Revision, Effects: e}
	p := w.begins(3, resolve)
	w.moves(3) // in the middle of it, or after
	if p.answers == 0 || p.err != nil {
		w.do(3, resolve)
	}
	w.pump()
	if left := w.keys(3); left != "k05x:8 k06x:0" {
		t.Errorf("left %q", left)
	}
	view := w.ranges[0].leader().host.engine.View()
	defer view.Close()
	n := uint32(0)
	w.check(view.Versions(w.ranges[0].span, ids.Revision(got.Revision)-1, ids.Revision(got.Revision), func(_ []byte, v *storage.Version) bool {
		if !v.Tombstone || v.Op != n {
			t.Errorf("event %d is %+v", n, v)
		}
		n++
		return true
	}))
	regs := w.registrations(3, 7)
	if n != 11 || regs > 0 || w.listed(3, 7, 1) != "" || w.listed(3, 8, 2) != "k05x" {
		t.Errorf("%d events, registrations %v, listed %q and %q", n, regs, w.listed(3, 7, 1), w.listed(3, 8, 2))
	}
}

// TestRevokeLongKeys: a few long keys are too much for one entry as well.
func TestRevokeLongKeys(t *testing.T) {
	longtest.Skip(t)
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	for i := range 3 {
		w.do(3, leasePutOf(fmt.Sprintf("k%d%s", i, strings.Repeat("x", 1<<20)), 7))
	}
	w.mark(7, 1, false)
	if here := w.revokeHere(3, 7, 1); !here.Many {
		t.Errorf("in one entry: %v", here.Deleted)
	}
}

// TestParkedPrepare: a Prepare that waits for a lease can be refused by a Yield. It is also refused if the
// lease is being revoked, because its locks elsewhere may be what the revocation waits for.
func TestParkedPrepare(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	refused := func(p *pending) bool {
		reply, _ := p.m.(*pontoonpb.PrepareReply)
		return p.answers == 1 && reply.GetRefused()
	}
	w.hold = true
	p := w.begins(3, attachOf(1, "a", 7))
	if w.do(3, &pontoonpb.YieldRequest{Attempt: attempt(1)}); !refused(p) {
		t.Errorf("told to yield: %v %v", p.m, p.err)
	}
	p = w.begins(3, attachOf(2, "a", 7))
	if w.do(3, &pontoonpb.ResolveRequest{Attempt: attempt(2), Span: keys("a")[0]}); !refused(p) {
		t.Errorf("aborted: %v %v", p.m, p.err)
	}
	w.hold = false
	w.letGo()
	w.pump()
	w.mark(7, 1, false)
	if p = w.begins(4, attachOf(3, "m", 7)); !refused(p) {
		t.Errorf("of a lease that is being revoked: %v %v", p.m, p.err)
	}
	if put := w.begins(4, leasePutOf("m", 7)); put.answers != 0 {
		t.Errorf("a put of it: %v", put.err)
	}
	if !w.ranges[0].leader().idle() {
		t.Error("something is left")
	}
}

// TestLeaseGrantedMeanwhile: the answer that there is no lease does not count for a request that came after
// the question, perhaps after the grant.
func TestLeaseGrantedMeanwhile(t *testing.T) {
	w := newLeaseWorld(t)
	w.hold = true
	before := w.begins(3, leasePutOf("a", 7))
	w.grants(7, 1, 60)
	after := w.begins(3, leasePutOf("b", 7))
	w.hold = false
	w.letGo()
	w.pump()
	if before.answers != 1 || !errors.Is(before.err, rpctypes.ErrGRPCLeaseNotFound) {
		t.Errorf("the put before the grant: %v", before.err)
	}
	if after.answers != 1 || after.err != nil {
		t.Errorf("the put after the grant: %v", after.err)
	}

}

// TestRevokeLooksAgain: a revocation that has waited finds the keys that were attached meanwhile, and waits
// for the transaction that has locked them.
func TestRevokeLooksAgain(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	first := w.do(3, attachOf(2, "a", 7)).(*pontoonpb.PrepareReply)
	w.mark(7, 1, false)
	revoke := w.begins(3, w.prepareRevoke(3, 9, 7, 1))
	second := w.begins(3, prepareOf(1, 1, true, "a")) // older, so that it is next
	w.do(3, &pontoonpb.CommitRequest{Attempt: attempt(2), Anchor: ids.UserKey([]byte("a")), Token: first.Token,
		Participants: keys("a", "m"), Effects: []*pontoonpb.Effects{leaseEffects("a", 7, 0)}})
	w.pump()
	if second.answers != 1 || revoke.answers != 0 {
		t.Errorf("the transaction has %d answers, the revocation %d: %v", second.answers, revoke.answers, revoke.m)
	}
	w.do(3, &pontoonpb.ResolveRequest{Attempt: attempt(1), Span: keys("a")[0]})
	w.pump()
	if reply, _ := revoke.m.(*pontoonpb.PrepareReply); reply.GetRevoked().GetCount() != 1 || !reply.Waited {
		t.Errorf("revocation: %v", revoke.m)
	}

}

// TestRevokeManyAtOnce: the locks of the revocations of several leases are in their entry, too, however short
// the requests are.
func TestRevokeManyAtOnce(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("replicates 11 MB of keys, which is slow under the race detector")
	}
	// The machine may be slow with so much data. In virtual time, no request waits too long.
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		const leases, keys = 6, 3
		for id := int64(1); id <= leases; id++ {
			w.grants(id, 1, 60)
			for i := range keys {
				w.do(3, leasePutOf(fmt.Sprintf("k%d%d%s", id, i, strings.Repeat("x", 600<<10)), id))
			}
			w.mark(id, 1, false)
		}
		var prepares []*pending
		for id := int64(1); id <= leases; id++ {
			prepares = append(prepares, w.submitted(w.rangeAt(3).leader(), w.prepareRevoke(3, uint64(id), id, 1)))
		}
		w.pump()
		for _, p := range prepares {
			if reply, _ := p.m.(*pontoonpb.PrepareReply); len(reply.GetRevoked().GetRecords()) != keys {
				t.Errorf("prepared: %v", p.err)
			}
		}
		for _, e := range w.rangeAt(3).leader().g.log {
			if n := len(e.GetData()); n > transport.MaxPayload {
				t.Errorf("entry %d has %d bytes", e.GetIndex(), n)
			}
		}
	})
}

// TestPutOfHugeKeyWithLease: the key is in the index of leases, too. So a request of an allowed size can need
// more than an entry holds.
func TestPutOfHugeKeyWithLease(t *testing.T) {
	longtest.Skip(t)
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	key := strings.Repeat("k", 8<<20)
	if p := w.begins(3, leasePutOf(key, 7)); p.answers != 1 || !errors.Is(p.err, rpctypes.ErrGRPCRequestTooLarge) {
		t.Errorf("%d answers: %v", p.answers, p.err)
	}
	w.do(3, leasePutOf(key, 0))
	for _, e := range w.rangeAt(3).leader().g.log {
		if n := len(e.GetData()); n > transport.MaxPayload {
			t.Errorf("entry %d has %d bytes", e.GetIndex(), n)
		}
	}
}

// registrations returns how many registrations of a lease a range keeps.
func (w *leaseWorld) registrations(r int, lease int64) (n int) {
	view := w.ranges[r-3].leader().host.engine.View()
	defer view.Close()
	w.check(view.ScanKeyed(storage.KeyedLease, w.ranges[r-3].span, func(_, _, value []byte) bool {
		rec := &pontoonpb.LeaseRegistration{}
		w.check(proto.Unmarshal(value, rec))
		if rec.Id == lease {
			n++
		}
		return true
	}))
	return n
}

// Only the retry of a batch learns that a revocation stalls it. Other coordinators would retry without a backoff.
func TestRevocationStallsBatch(t *testing.T) {
	for _, c := range []struct {
		lockWaitMs, number uint32
		stuck              bool
	}{{0, 1, false}, {1000, 0, false}, {1000, 1, true}} {
		w := newLeaseWorld(t)
		w.grants(7, 1, 60)
		w.begins(3, leasePutOf("a", 7))
		w.mark(7, 1, false)
		op := attachOf(1, "m", 7)
		op.LockWaitMs, op.Attempt.Number = c.lockWaitMs, c.number
		if reply, _ := w.begins(4, op).m.(*pontoonpb.PrepareReply); !reply.GetRefused() || reply.Stuck != c.stuck {
			t.Errorf("%+v: got %v", c, reply)
		}
	}
}
