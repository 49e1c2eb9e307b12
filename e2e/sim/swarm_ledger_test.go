package sim

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// ledger records what the clients of TestSwarm asked and were told. At the end, check compares that with the versions
// that the nodes have stored. These rules together are strict serializability:
//
//   - Each response, and what its request wrote, is what the model gives at the response's revision.
//   - That revision follows all those that any client had seen when the request began.
//   - Each stored revision has exactly one cause: an acknowledged request, one with an unknown outcome, or the end of
//     a lease that was allowed to end.
type ledger struct {
	quotaPrefix string // the keys that a quota may reject; empty: none

	mu       sync.Mutex
	begun    []*ledgerEntry // guarded by mu; includes those in flight
	requests []*ledgerEntry // guarded by mu; in the order in which they ended
	leases   []*ledgerLease // guarded by mu, with their fields
	listings []keyListing   // guarded by mu
}

// interval is when a request ran.
type interval struct {
	began, ended time.Time
	seen         int64 // the highest revision that any client had seen when it began
}

// ledgerEntry is a key-value request, as the only operation of a transaction.
type ledgerEntry struct {
	interval
	node     int
	restarts int64 // of the node, before the request
	req      *pb.TxnRequest
	streamed bool // it is a RangeStream
	// compacted is the highest compaction that was acknowledged before the request, and compacting the highest that
	// was requested before its response.
	compacted, compacting int64

	err      error
	resp     *pb.TxnResponse // without headers
	revision int64
	wrote    bool
}

// ledgerLease is what the clients know of a lease.
type ledgerLease struct {
	id, ttl int64
	kept    bool      // it is being renewed
	keys    []string  // that any request has tried to attach
	granted time.Time // when the grant was acknowledged
	expires time.Time // the earliest time at which it may expire
	revoked time.Time // when the first revocation was sent; zero: never
	gone    time.Time // when a client first learned of its end; zero: never
	goneAt  int64     // the revision of an acknowledged revocation
}

// keyListing is the result of a LeaseTimeToLive with keys.
type keyListing struct {
	interval
	lease int64
	keys  [][]byte
}

// mustLive reports whether the lease cannot have ended by some time.
func (l *ledgerLease) mustLive(at time.Time) bool {
	return (l.kept || at.Before(l.expires)) && (l.revoked.IsZero() || at.Before(l.revoked))
}

func (l *ledgerLease) goneBefore(at time.Time) bool { return !l.gone.IsZero() && l.gone.Before(at) }

// extend records an acknowledged grant or renewal that was sent at some time. Leases "never expire early", but by the
// clocks of the nodes, which run up to 4% fast.
func (l *ledgerLease) extend(sent time.Time) {
	if until := sent.Add(time.Duration(l.ttl) * time.Second * 95 / 100); until.After(l.expires) {
		l.expires = until
	}
}

func (g *ledger) locked(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
}

func (g *ledger) leaseLocked(id int64) *ledgerLease {
	if i := slices.IndexFunc(g.leases, func(l *ledgerLease) bool { return l.id == id }); i >= 0 {
		return g.leases[i]
	}
	return nil
}

// unknownOutcome reports whether a request that failed may have taken effect: "a write that times out has an unknown outcome".
func unknownOutcome(err error) bool {
	code := status.Code(err)
	return err != ErrDown && (code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled)
}

// transient reports whether a fault or overload explains an error.
// A single request may always fail that way. checkServed checks that such errors end.
func transient(err error) bool {
	return unknownOutcome(err) || err == ErrDown || same(err, rpctypes.ErrGRPCRequestTooManyRequests)
}

// serializable reports whether the request may return a stale result.
func (e *ledgerEntry) serializable() bool {
	return !slices.ContainsFunc(leafOps(e.req), func(op *pb.RequestOp) bool { return !op.GetRequestRange().GetSerializable() })
}

// check returns the first violation.
func (g *ledger) check(m *modelStore) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	c := &ledgerCheck{ledger: g, m: m, explained: map[int64]bool{}}
	for _, e := range g.requests {
		var err error
		switch {
		case e.err == nil:
			err = errors.Join(c.order(e), c.response(e))
		case unknownOutcome(e.err):
			c.unknown = append(c.unknown, e)
		case !c.justified(e):
			err = fmt.Errorf("unjustified error: %w", e.err)
		}
		if err != nil {
			return fmt.Errorf("the request to node %d at %s, with revision %d: %v\n%w", e.node, e.began.Format("04:05.000"), e.revision, e.req, err)
		}
	}
	for _, rev := range m.revisions {
		if err := c.cause(rev); err != nil {
			return fmt.Errorf("revision %d with the writes %v: %w", rev, m.writes[rev], err)
		}
	}
	return errors.Join(c.leaseEnds(), c.keyListings())
}

type ledgerCheck struct {
	*ledger
	m         *modelStore
	explained map[int64]bool // the revisions of acknowledged requests
	unknown   []*ledgerEntry // the requests that may explain other revisions
}

// ceiling returns a revision that the cluster had not exceeded at some time.
func (c *ledgerCheck) ceiling(at time.Time) int64 {
	for _, e := range c.requests {
		if e.err == nil && e.began.After(at) && !e.serializable() {
			return e.revision
		}
	}
	return math.MaxInt64
}

// order checks that a response is recent enough.
func (c *ledgerCheck) order(e *ledgerEntry) error {
	read := e.req.Success[0].GetRequestRange()
	if !e.serializable() {
		if e.revision < e.seen || e.wrote && e.revision == e.seen {
			return fmt.Errorf("stale: a client had already seen revision %d", e.seen)
		}
		if at := read.GetRevision(); at > 0 && at < e.compacted || at > e.revision {
			return fmt.Errorf("it was served, although only revisions %d to %d exist", e.compacted, e.revision)
		}
		return nil
	}
	// This is the weaker rule of "Serializable reads", which holds without quorum, but not across a crash. bounce and
	// monotonic_test.go check the stronger one.
	for _, w := range c.requests {
		if w.wrote && w.node == e.node && w.restarts == e.restarts && w.ended.Before(e.began) && w.revision > e.revision &&
			read != nil && read.Revision == 0 && len(modelState(c.m.writes[w.revision]).in(read.Key, read.RangeEnd)) > 0 {
			return fmt.Errorf("stale: it misses revision %d, which the same node had acknowledged", w.revision)
		}
	}
	return nil
}

func (c *ledgerCheck) response(e *ledgerEntry) error {
	on := e.revision
	if e.wrote {
		on--
	}
	want := c.m.evaluate(e.req, c.m.at(on), on+1)
	switch {
	case want.keyNotFound:
		return errors.New("it kept the value or lease of a key that does not exist")
	case !proto.Equal(e.resp, want.resp):
		return fmt.Errorf("wrong response\n got %v\nwant %v", e.resp, want.resp)
	case !e.wrote:
		return nil
	case !c.stored(want):
		return fmt.Errorf("wrong writes\n got %v\nwant %v", c.m.writes[e.revision], want.writes)
	case c.explained[e.revision]:
		return errors.New("another request has the same revision")
	}
	c.explained[e.revision] = true
	return nil
}

func (c *ledgerCheck) stored(x *modelTxn) bool {
	return slices.EqualFunc(x.writes, c.m.writes[x.revision], func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) })
}

// justified reports whether there was a reason to reject a request.
func (c *ledgerCheck) justified(e *ledgerEntry) bool {
	if same(e.err, rpctypes.ErrGRPCKeyNotFound) {
		return slices.ContainsFunc(c.m.between(e.seen, c.ceiling(e.ended)), func(s modelState) bool {
			return c.m.evaluate(e.req, s, 0).keyNotFound
		})
	}
	if transient(e.err) {
		return true
	}
	return slices.ContainsFunc(leafOps(e.req), func(op *pb.RequestOp) bool {
		at, put := op.GetRequestRange().GetRevision(), op.GetRequestPut()
		switch {
		case same(e.err, rpctypes.ErrGRPCCompacted) && at <= 0:
			// Only a stream cannot start over. A serializable one may have begun before what other clients had seen.
			return e.streamed && (e.compacting > e.seen || e.serializable() && e.compacting > 0)
		case same(e.err, rpctypes.ErrGRPCCompacted):
			return at < e.compacting
		case same(e.err, rpctypes.ErrGRPCFutureRev):
			return at > e.seen || at > 0 && e.serializable() // a stale snapshot may precede a revision from another node
		case same(e.err, rpctypes.ErrGRPCLeaseNotFound):
			return put.GetLease() != 0 && !c.leaseLocked(put.Lease).mustLive(e.ended)
		case same(e.err, rpctypes.ErrGRPCNoSpace):
			return c.quotaPrefix != "" && strings.HasPrefix(string(put.GetKey()), c.quotaPrefix)
		}
		return false
	})
}

// cause finds out why a revision was written.
func (c *ledgerCheck) cause(rev int64) error {
	if c.explained[rev] {
		return nil
	}
	before, writes := c.m.at(rev-1), modelState(c.m.writes[rev])
	puts := writes.where(func(kv *mvccpb.KeyValue) bool { return kv.Version > 0 })
	for i, e := range c.unknown {
		if e.seen < rev && c.stored(c.m.evaluate(e.req, before, rev)) {
			if len(puts) > 0 { // values identify their request, whereas deletions may match several
				c.unknown = slices.Delete(c.unknown, i, i+1)
			}
			return nil
		}
	}
	deleted := before.in(writes[0].Key, nil)
	if len(puts) > 0 || len(deleted) == 0 || deleted[0].Lease == 0 {
		return errors.New("no request explains it: one was applied twice, in part, or despite its rejection")
	}
	l := c.leaseLocked(deleted[0].Lease)
	if keys := before.leasedBy(l.id); !slices.EqualFunc(keys, writes, func(a, b *mvccpb.KeyValue) bool { return string(a.Key) == string(b.Key) }) {
		return fmt.Errorf("no request explains it, and lease %x has the keys %v", l.id, keys)
	}
	if slices.ContainsFunc(c.requests, func(e *ledgerEntry) bool { return e.revision >= rev && l.mustLive(e.ended) }) {
		return fmt.Errorf("lease %x expired early", l.id)
	}
	return c.noKeysFrom(l, rev)
}

func (c *ledgerCheck) noKeysFrom(l *ledgerLease, rev int64) error {
	for _, s := range c.m.between(rev, math.MaxInt64) {
		if keys := s.leasedBy(l.id); len(keys) > 0 {
			return fmt.Errorf("%v outlive their lease %x, which had ended by revision %d", keys, l.id, rev)
		}
	}
	return nil
}

// leaseEnds checks that a lease has no keys once a client has learned of its end.
func (c *ledgerCheck) leaseEnds() (err error) {
	for _, l := range c.leases {
		if l.goneAt != 0 {
			err = errors.Join(err, c.noKeysFrom(l, l.goneAt))
		} else if !l.gone.IsZero() {
			err = errors.Join(err, c.noKeysFrom(l, c.ceiling(l.gone)))
		}
	}
	return err
}

// keyListings checks that each listing has the keys that were attached throughout it, and none that never was.
func (c *ledgerCheck) keyListings() error {
	for _, l := range c.listings {
		states, attached := c.m.between(l.seen, c.ceiling(l.ended)), map[string]int{}
		for _, s := range states {
			for _, kv := range s.leasedBy(l.lease) {
				attached[string(kv.Key)]++
			}
		}
		for _, key := range l.keys {
			if attached[string(key)] == 0 {
				return fmt.Errorf("lease %x lists %q after revision %d: %s is repeated or not attached", l.lease, l.keys, l.seen, key)
			}
			delete(attached, string(key))
		}
		for key, n := range attached {
			if n == len(states) {
				return fmt.Errorf("lease %x lists %q after revision %d: %s is missing", l.lease, l.keys, l.seen, key)
			}
		}
	}
	return nil
}

// TestLedgerFindsViolations breaks a valid history in one way at a time. In it, a leased key is put at revision 2, read,
// and expires at revision 3.
func TestLedgerFindsViolations(t *testing.T) {
	const put, get, getAfterExpiry = 0, 1, 2
	second := func(s int64) time.Time { return time.Unix(s, 0) }
	store := func(a archive, kv history.KV) {
		a[archiveKey{key: kv.Key, rev: kv.Mod}] = archived{KV: kv}
	}
	entry := func(at, revision int64, req, resp any) *ledgerEntry {
		e := &ledgerEntry{
			began: second(at), ended: second(at + 1), revision: revision,
			req:  &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(req)}},
			resp: &pb.TxnResponse{Succeeded: true, Responses: []*pb.ResponseOp{asResponseOp(resp)}},
		}
		e.wrote = stripHeaders(e.resp)
		return e
	}
	for want, tamper := range map[string]func(*ledger, archive){
		"<nil>":             func(g *ledger, _ archive) { g.requests[put].err = ErrReset },
		"wrong writes":      func(_ *ledger, a archive) { clear(a) },
		"wrong response":    func(g *ledger, _ archive) { g.requests[get].revision = 3 },
		"stale":             func(g *ledger, _ archive) { g.requests[get].seen = 3 },
		"same revision":     func(g *ledger, _ archive) { g.requests[getAfterExpiry] = g.requests[put] },
		"its rejection":     func(g *ledger, _ archive) { g.requests[put].err = ErrDown },
		"unjustified error": func(g *ledger, _ archive) { g.requests[put].err = rpctypes.ErrGRPCLeaseNotFound },
		"expired early":     func(g *ledger, _ archive) { g.leases[0].kept = true },
		"outlive":           func(g *ledger, _ archive) { g.leases[0].goneAt = 2 },
		"is missing":        func(g *ledger, _ archive) { g.listings = []keyListing{{interval{ended: second(1), seen: 2}, 7, nil}} },
		"applied twice": func(g *ledger, a archive) {
			g.requests[put].err = ErrReset
			store(a, history.KV{Key: "k", Value: "v", Mod: 4, Create: 4, Version: 1, Lease: 7})
			g.requests = append(g.requests, entry(0, 3, &pb.DeleteRangeRequest{Key: []byte("k")}, &pb.DeleteRangeResponse{Deleted: 1}))
		},
	} {
		a, count := archive{}, &pb.RangeRequest{Key: []byte("k"), CountOnly: true}
		store(a, history.KV{Key: "k", Value: "v", Mod: 2, Create: 2, Version: 1, Lease: 7})
		store(a, history.KV{Key: "k", Mod: 3})
		g := &ledger{leases: []*ledgerLease{{id: 7, expires: second(5)}}, requests: []*ledgerEntry{
			put:            entry(0, 2, &pb.PutRequest{Key: []byte("k"), Value: []byte("v"), Lease: 7}, &pb.PutResponse{}),
			get:            entry(2, 2, count, &pb.RangeResponse{Count: 1}),
			getAfterExpiry: entry(6, 3, count, &pb.RangeResponse{}),
		}}
		tamper(g, a)
		if err := g.check(newModelStore(a)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
