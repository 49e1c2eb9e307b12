package watch

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// rights is a Guard. A client may watch everything but the spans that were taken from it.
type rights struct {
	off     atomic.Bool
	current atomic.Pointer[map[any]*access]
	checks  atomic.Int64
	reason  atomic.Pointer[error] // nil: permission denied
}

// access is what a client may not watch.
type access struct {
	r    *rights
	keys []ids.Span
}

func newRights() *rights {
	r := &rights{}
	r.current.Store(&map[any]*access{})
	return r
}

// nameKey is the key of a client's name in the context of its streams.
type nameKey struct{}

func named(name any) context.Context { return context.WithValue(context.Background(), nameKey{}, name) }

func (r *rights) On() bool { return !r.off.Load() }

func (r *rights) Client(ctx context.Context) Client { return rightsClient{r, ctx} }

func (r *rights) Permit(ctx context.Context, key, rangeEnd []byte) error {
	return r.Client(ctx).Access().Permit(key, rangeEnd)
}

type rightsClient struct {
	r   *rights
	ctx context.Context
}

func (c rightsClient) Access() Access { return (*c.r.current.Load())[c.ctx.Value(nameKey{})] }

func (c rightsClient) Context() context.Context { return c.ctx }

func (a *access) Permit(key, rangeEnd []byte) error {
	if a == nil {
		return nil
	}
	a.r.checks.Add(1)
	for _, s := range a.keys {
		if s.Overlaps(ids.UserSpan(key, rangeEnd)) {
			if reason := a.r.reason.Load(); reason != nil {
				return *reason
			}
			return rpctypes.ErrGRPCPermissionDenied
		}
	}
	return nil
}

// deny takes spans from a client, and gives it all others.
func (r *rights) deny(name any, keys ...ids.Span) {
	for {
		old := r.current.Load()
		next := maps.Clone(*old)
		next[name] = &access{r, keys}
		if r.current.CompareAndSwap(old, &next) {
			return
		}
	}
}

// denied is what the model knows of a watch that is not permitted.
type denied struct {
	since atomic.Int64 // the current revision when the revocation had returned; 0: it is permitted
	ever  atomic.Bool
}

// check is called for each response, with its least revision.
func (d *denied) check(l *logical, rev ids.Revision) {
	if since := d.since.Load(); since > 0 && int64(rev) > since {
		l.fault("revision %d came after it was revoked at %d", rev, since)
	}
}

func (d *denied) refused(l *logical, r *pb.WatchResponse) {
	if !d.ever.Load() || !strings.Contains(r.CancelReason, "permission denied") {
		l.fault("canceled: %v", r)
	}
}

// denied handles the answer to a request for a watch, and the end of one that was revoked.
func (c *client) denied(live map[int64]*logical, r *pb.WatchResponse) (done bool) {
	l := live[r.WatchId]
	if r.Created {
		l, c.asked = c.asked[0], c.asked[1:]
	}
	if !r.Canceled || l == nil {
		return false
	}
	maps.DeleteFunc(live, func(_ int64, other *logical) bool { return other == l })
	l.take(&pb.WatchResponse{Header: r.Header, Canceled: true, CancelReason: r.CancelReason})
	l.resumes++
	c.refused = append(c.refused, l)
	return true
}

// regulate takes permissions from clients and gives them again, until the returned function is called.
func (m *model) regulate() (end func()) {
	var wg sync.WaitGroup
	stop := make(chan struct{})
	for i := range 4 {
		rng := rand.New(rand.NewPCG(m.seed, uint64(70+i)))
		wait := func(most time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(most))) }
		wg.Go(func() {
			for {
				c := m.clients[rng.IntN(len(m.clients)/4)*4+i]
				span := ids.UserSpan([]byte(m.key(rng)), []byte{0})
				m.rights.deny(c, span)
				m.hub.PermissionsChanged()
				for _, l := range c.watches {
					if l.span.Overlaps(span) {
						l.denied.ever.Store(true)
						l.denied.since.Store(int64(m.c.Current()))
					}
				}
				for _, d := range []time.Duration{wait(stream.HoldMax * 3 / 2), wait(time.Second)} {
					select {
					case <-time.After(d):
					case <-stop:
					}
					for _, l := range c.watches {
						l.denied.since.Store(0)
					}
					m.rights.deny(c)
					m.hub.PermissionsChanged()
				}
				select {
				case <-stop:
					return
				default:
				}
			}
		})
	}
	return func() {
		close(stop)
		wg.Wait()
	}
}

const deniedText = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"

// revoke takes keys from the client of a service's first stream, and grant gives them again.
func (s *service) revoke(r *rights, key string) {
	r.deny(nil, ids.UserSpan([]byte(key), nil))
	s.hub.PermissionsChanged()
}

func (s *service) grant(r *rights) {
	r.deny(nil)
	s.hub.PermissionsChanged()
}

// quiet fails if something comes within d.
func (s *fakeStream) quiet(t *testing.T, d time.Duration) {
	t.Helper()
	select {
	case r := <-s.resps:
		t.Fatalf("got %s instead of nothing", short(r))
	case <-time.After(d):
	}
}

// slowly opens a stream that sends only while the test reads, and watches key.
func (s *service) slowly(req *pb.WatchCreateRequest) *fakeStream {
	s.t.Helper()
	slow := openStream(s.srv, 0)
	slow.create(req)
	if r := <-slow.resps; !r.Created || r.Canceled {
		s.t.Fatalf("got %s", short(r))
	}
	synctest.Wait()
	return slow
}

// TestRevoked: a watcher that is not permitted any more gets nothing, and is canceled after a while. Others
// of its stream go on.
func TestRevoked(t *testing.T) {
	r := newRights()
	inBubble(t, Config{Guard: r}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("c")})
		s.want("0 @1 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("b")})
		s.want("1 @1 created")
		s.put("a", "1")
		s.want("0 @2 a@2=1")
		s.revoke(r, "a")
		s.progress()
		s.quiet(t, time.Second)
		s.put("a", "2")
		s.put("b", "3")
		s.want("1 @4 b@4=3")
		s.progress()
		s.quiet(t, stream.HoldMax-time.Second-time.Millisecond)
		s.want("0 @4 canceled (" + deniedText + ")")
		s.progress()
		s.want("-1 @4")
		s.drop(0)
		s.put("b", "4")
		s.want("1 @5 b@5=4")
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("-1 @5 created canceled (" + deniedText + ")")
	})
}

// TestRevokeThenGrant: a client whose permission was taken away and given again gets each event once. While
// it had none, not even what was queued for it was sent.
func TestRevokeThenGrant(t *testing.T) {
	for _, prev := range []bool{false, true} {
		r := newRights()
		inBubble(t, Config{Guard: r}, func(s *service) {
			slow := s.slowly(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: prev})
			defer func() { slow.cancel(); <-slow.ended }()
			slow.create(&pb.WatchCreateRequest{Key: []byte("b")})
			<-slow.resps
			for _, key := range []string{"a", "a", "b", "a"} {
				s.put(key, "")
				synctest.Wait()
			}
			s.revoke(r, "a")
			s.put("a", "")
			if got := short(<-slow.resps); got != "0 @2 a@2=" { // it was being sent
				t.Errorf("got %s", got)
			}
			synctest.Wait() // until revision 3 is dropped; 5 is still queued
			s.grant(r)
			s.put("a", "")
			if got := short(<-slow.resps); got != "1 @4 b@4=" {
				t.Errorf("got %s", got)
			}
			var got []int64
			for len(got) < 4 {
				var resp *pb.WatchResponse
				select {
				case resp = <-slow.resps:
				case <-time.After(time.Minute):
					t.Fatalf("got only revisions %v", got)
				}
				for _, e := range resp.Events {
					got = append(got, e.Kv.ModRevision)
					if prev != (e.PrevKv != nil) {
						t.Errorf("got %v", e)
					}
				}
			}
			if want := []int64{3, 5, 6, 7}; !slices.Equal(got, want) {
				t.Errorf("got revisions %v instead of %v", got, want)
			}
			slow.quiet(t, time.Minute)
		})
	}
}

// TestGrantWithoutEvents: if nothing happened while a watcher was held, it goes on as if it had not been.
func TestGrantWithoutEvents(t *testing.T) {
	r := newRights()
	inBubble(t, Config{Guard: r}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		synctest.Wait()
		before := s.c.windows
		for range 100 {
			s.revoke(r, "a")
			s.grant(r)
		}
		s.put("a", "1")
		s.want("0 @2 a@2=1")
		s.quiet(t, time.Minute)
		if s.c.windows != before {
			t.Errorf("history was read %d times", s.c.windows-before)
		}
		// The client's permissions are the same after this, so the watchers are not looked at.
		checks := r.checks.Load()
		r.deny("another")
		s.hub.PermissionsChanged()
		if n := r.checks.Load() - checks; n != 0 {
			t.Errorf("%d checks after a change for another client", n)
		}
	})
}

// TestNoProgressOverDropped: progress that was queued before a revocation counts events as delivered that are
// dropped by then.
func TestNoProgressOverDropped(t *testing.T) {
	r := newRights()
	inBubble(t, Config{Guard: r}, func(s *service) {
		slow := s.slowly(&pb.WatchCreateRequest{Key: []byte("a")})
		defer func() { slow.cancel(); <-slow.ended }()
		s.put("a", "1")
		synctest.Wait()
		s.put("a", "2")
		synctest.Wait()
		s.queueProgress(slow)
		s.revoke(r, "a")
		if got := short(<-slow.resps); got != "0 @2 a@2=1" {
			t.Errorf("got %s", got)
		}
		slow.quiet(t, time.Second)
		s.grant(r)
		if got := short(<-slow.resps); got != "0 @3 a@3=2" {
			t.Errorf("got %s", got)
		}
	})
}

// TestFragmentsOfRevoked: the rest of a revision waits for the permission, and with it the whole stream. If
// the permission does not come, the call ends.
func TestFragmentsOfRevoked(t *testing.T) {
	for _, again := range []bool{true, false} {
		r := newRights()
		inBubble(t, Config{Guard: r, MaxRequestBytes: 1}, func(s *service) {
			slow := s.slowly(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), Fragment: true})
			var ops []op
			for i := range 20 {
				ops = append(ops, op{key: fmt.Sprintf("k%02d", i), value: strings.Repeat("x", 100<<10)})
			}
			s.c.write(ops...)
			synctest.Wait()
			n := len((<-slow.resps).Events)
			synctest.Wait()
			s.revoke(r, "k00")
			n += len((<-slow.resps).Events) // it was being sent
			slow.quiet(t, stream.HoldMax-time.Second)
			if !again {
				if err := <-slow.ended; err != stream.ErrCut {
					t.Errorf("ended with %v", err)
				}
				return
			}
			s.grant(r)
			for more := true; more; {
				resp := <-slow.resps
				n, more = n+len(resp.Events), resp.Fragment
			}
			if n != len(ops) {
				t.Errorf("%d events", n)
			}
			slow.cancel()
			<-slow.ended
		})
	}
}

// TestCancelOfRevoked: a client cancels a watcher that is held. Nothing of it is left.
func TestCancelOfRevoked(t *testing.T) {
	r := newRights()
	inBubble(t, Config{Guard: r}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		s.revoke(r, "a")
		s.put("a", "1")
		synctest.Wait()
		s.drop(0)
		s.want("0 @2 canceled")
		s.quiet(t, time.Minute)
		synctest.Wait()
		if n := len(s.hub.slow.catchUps) + len(s.hub.mu.fanIns); n > 0 {
			t.Errorf("%d catch-ups and fan-ins are left", n)
		}
	})
}

// lateRights has permissions that change after a request was permitted and before its watcher is there.
type lateRights struct {
	*rights
	then func()
}

func (r lateRights) Permit(ctx context.Context, key, rangeEnd []byte) error {
	err := r.rights.Permit(ctx, key, rangeEnd)
	r.then()
	return err
}

func TestRevokedWhileCreated(t *testing.T) {
	r := lateRights{rights: newRights()}
	var s *service
	r.then = func() { s.revoke(r.rights, "a") }
	inBubble(t, Config{Guard: &r}, func(now *service) {
		s = now
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("-1 @1 created canceled (" + deniedText + ")")
	})
}

// TestUnidentified: if a client has to identify itself anew, its call ends, so that it begins another. A
// client that has no watch yet is told instead.
func TestUnidentified(t *testing.T) {
	for _, reason := range []error{
		rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision,
	} {
		for _, creates := range []bool{false, true} {
			r := newRights()
			inBubble(t, Config{Guard: r}, func(s *service) {
				other := openStreamOf(named("other"), s.srv, 1)
				defer func() { other.cancel(); <-other.ended }()
				s.create(&pb.WatchCreateRequest{Key: []byte("a")})
				s.want("0 @1 created")
				r.reason.Store(&reason)
				r.deny(nil, ids.UserSpace)
				r.deny("other", ids.UserSpace)
				if creates {
					s.create(&pb.WatchCreateRequest{Key: []byte("b")})
				} else {
					s.hub.PermissionsChanged()
					s.quiet(t, stream.HoldMax-time.Millisecond)
				}
				if err := <-s.ended; err != stream.ErrUnidentified {
					t.Errorf("%v: ended with %v", reason, err)
				}
				s.ended <- nil
				other.create(&pb.WatchCreateRequest{Key: []byte("b")})
				if got := <-other.resps; got.CancelReason != reason.Error() {
					t.Errorf("%v: got %s", reason, short(got))
				}
			})
		}
	}
}

// exchanges is a source that counts exchanges.
type exchanges struct {
	*fakeCluster
	n atomic.Int64
}

func (s *exchanges) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	s.n.Add(1)
	return s.fakeCluster.Confirm(ctx)
}

// TestExchangeForPermission: a watcher of history cannot do without an exchange if clients need permission.
func TestExchangeForPermission(t *testing.T) {
	r, src := newRights(), &exchanges{}
	wrap := func(c *fakeCluster) Source { src.fakeCluster = c; return src }
	withSource(t, Config{Guard: r}, wrap, func(s *service) {
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 2})
		s.want("0 @2 created")
		s.want("0 @2 a@2=1")
		if n := src.n.Load(); n != 1 {
			t.Errorf("%d exchanges", n)
		}
		r.off.Store(true)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		s.want("1 @2 created")
		if n := src.n.Load(); n != 1 {
			t.Errorf("%d exchanges, the last without need", n)
		}
	})
}

// TestManyRevoked: one client has more watchers than are looked at together.
func TestManyRevoked(t *testing.T) {
	r := newRights()
	inBubble(t, Config{Guard: r}, func(s *service) {
		const n = 2*stream.ChunkMax + 500
		all := openStream(s.srv, n)
		defer func() { all.cancel(); <-all.ended }()
		for i := range n {
			all.create(&pb.WatchCreateRequest{Key: fmt.Append(nil, i), WatchId: int64(i + 1)})
			<-all.resps
		}
		r.deny(nil, ids.UserSpan([]byte{0}, []byte{0}))
		s.hub.PermissionsChanged()
		s.put("1", "")
		s.put("2400", "")
		all.quiet(t, stream.HoldMax-time.Millisecond)
		ended := map[int64]bool{}
		for range n {
			if resp := <-all.resps; resp.Canceled && resp.CancelReason == deniedText {
				ended[resp.WatchId] = true
			}
		}
		if len(ended) != n {
			t.Errorf("%d of %d watchers were canceled", len(ended), n)
		}
	})
}
