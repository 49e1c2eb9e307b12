package watch

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
)

// The flags of a watcher.
const (
	noPut          = stream.NoPut
	noDelete       = stream.NoDelete
	prevKV         = stream.PrevKV
	fragment       = stream.Fragment
	progressNotify = stream.ProgressNotify
)

// complete adds the dependencies that a test has left out: those of a node without authentication, tenants or a memory
// limit.
func complete(cfg Config) Config {
	if cfg.Memory == nil {
		cfg.Memory = budget.New(0)
	}
	if cfg.Guard == nil {
		cfg.Guard = authOff()
	}
	cfg.Buffers = budget.NewBuffers(cfg.Memory, cfg.BufferBytes)
	cfg.History = func(context.Context) (tenancy.History, error) { return tenancy.History{}, nil }
	cfg.AwaitPermissions = func(context.Context, ids.Revision) error { return nil }
	cfg.Heat = &heat.Sampler{}
	cfg.Logger = zap.NewNop()
	cfg.Registerer = prometheus.NewRegistry()
	return cfg
}

// authOff returns the guard of a node without authentication.
func authOff() *rights {
	r := newRights()
	r.off.Store(true)
	return r
}

// service is a hub over a fake cluster without delays, and one stream.
type service struct {
	t   testing.TB
	c   *fakeCluster
	hub *Hub
	srv pb.WatchServer
	*fakeStream
}

func newService(t testing.TB, cfg Config, bounds ...string) *service {
	return newServiceOver(t, cfg, itself, bounds...)
}

// itself returns the cluster as the hub's source, without a wrapper.
func itself(c *fakeCluster) Source { return c }

// newServiceOver is newService with a wrapper between the hub and the cluster.
func newServiceOver(t testing.TB, cfg Config, wrap func(*fakeCluster) Source, bounds ...string) *service {
	s := &service{t: t, c: newFake(1, bounds...)}
	s.c.quick = true
	hub, err := New(complete(cfg), wrap(s.c))
	if err != nil {
		t.Fatal(err)
	}
	if err := hub.Start(); err != nil {
		t.Fatal(err)
	}
	s.hub, s.c.hub = hub, hub
	s.srv = hub.Server(func() *pb.ResponseHeader { return &pb.ResponseHeader{ClusterId: 1, MemberId: 2, RaftTerm: 3} })
	s.fakeStream = openStream(s.srv, 1024)
	return s
}

func (s *service) close() {
	s.cancel()
	<-s.ended
	if err := s.hub.Close(); err != nil {
		s.t.Error(err)
	}
	s.c.close()
	time.Sleep(time.Second)
}

func (s *service) put(key, value string) ids.Revision { return s.c.write(op{key: key, value: value}) }
func (s *service) delete(key string) ids.Revision     { return s.c.write(op{key: key, del: true}) }

// setLeaderless takes the leader from the i-th range, or gives it one.
func (s *service) setLeaderless(i int, leaderless bool) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.c.ranges[i].leaderless = leaderless
}

// want receives the next response and compares its short form.
func (s *service) want(form string) *pb.WatchResponse {
	s.t.Helper()
	select {
	case r := <-s.resps:
		if got := short(r); got != form {
			s.t.Fatalf("got  %s\nwant %s", got, form)
		}
		return r
	case <-time.After(20 * time.Second):
		s.t.Fatalf("nothing came instead of %s", form)
	}
	return nil
}

// wantEvents waits for a watcher's events. They may come in several responses, because each range is read
// separately.
func (s *service) wantEvents(id, events string) {
	s.t.Helper()
	for got := ""; got != events; {
		r := short(<-s.resps)
		who, rest, _ := strings.Cut(r, " ")
		_, more, _ := strings.Cut(rest, " ")
		if got = strings.TrimSpace(got + " " + more); who != id || !strings.HasPrefix(events, got) {
			s.t.Fatalf("got %s, in all %s\nwant %s", r, got, events)
		}
	}
}

// queueProgress queues the response to a progress request behind the events of a stream whose sender is blocked, as if the
// sender had done so just before.
func (s *service) queueProgress(st *fakeStream) {
	st.progress()
	for range 3 { // a round may have to wait for its fan-in
		time.Sleep(10 * time.Millisecond)
		s.hub.streams.Each((*stream.Stream).Turn)
	}
}

func (s *service) wantNothing() {
	s.t.Helper()
	select {
	case r := <-s.resps:
		s.t.Fatalf("got %s instead of nothing", short(r))
	case <-time.After(20 * time.Second):
	}
}

// short prints a response: id, header, flags and events. An event is key@revision=value, a deletion
// !key@revision. <previous follows if there is a previous version.
func short(r *pb.WatchResponse) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d @%d", r.WatchId, r.Header.Revision)
	for _, f := range []struct {
		on   bool
		name string
	}{{r.Created, "created"}, {r.Canceled, "canceled"}, {r.Fragment, "fragment"}} {
		if f.on {
			b.WriteString(" " + f.name)
		}
	}
	if r.CompactRevision > 0 {
		fmt.Fprintf(&b, " compacted %d", r.CompactRevision)
	}
	if r.CancelReason != "" {
		fmt.Fprintf(&b, " (%s)", r.CancelReason)
	}
	for _, e := range r.Events {
		if e.Type == mvccpb.Event_DELETE {
			fmt.Fprintf(&b, " !%s@%d", e.Kv.Key, e.Kv.ModRevision)
		} else {
			fmt.Fprintf(&b, " %s@%d=%s", e.Kv.Key, e.Kv.ModRevision, e.Kv.Value)
		}
		if e.PrevKv != nil {
			fmt.Fprintf(&b, "<%s@%d", e.PrevKv.Value, e.PrevKv.ModRevision)
		}
	}
	return b.String()
}

func inBubble(t *testing.T, cfg Config, f func(s *service), bounds ...string) {
	withSource(t, cfg, itself, f, bounds...)
}

func TestCreate(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1") // 2
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @2 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), WatchId: 7, PrevKv: true})
		s.want("7 @2 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("b"), WatchId: 7})
		s.want("-1 @2 created canceled (mvcc: duplicate watch ID provided on the WatchStream)")
		s.create(&pb.WatchCreateRequest{Key: []byte("b"), RangeEnd: []byte("b")})
		s.want("-1 @2 created canceled (mvcc: watcher range is empty)")
		s.create(&pb.WatchCreateRequest{Key: []byte("b"), StartRevision: -1})
		s.want("-1 @2 created canceled (etcdserver: mvcc: required revision has been compacted)")
		s.create(&pb.WatchCreateRequest{RangeEnd: []byte{0}, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}})
		s.want("1 @2 created")
		s.put("a", "2") // 3
		got := map[string]bool{short(<-s.resps): true, short(<-s.resps): true}
		if !got["0 @3 a@3=2"] || !got["7 @3 a@3=2<1@2"] {
			t.Fatalf("got %v", got)
		}
		s.drop(7)
		s.want("7 @3 canceled")
		s.drop(0)
		s.want("0 @3 canceled")
		s.drop(0)
		s.drop(99)
		s.delete("a") // 4
		r := s.want("1 @4 !a@4")
		if kv := r.Events[0].Kv; kv.CreateRevision != 0 || kv.Version != 0 || kv.Value != nil {
			t.Errorf("a deletion carries %v", kv)
		}
		if r.Header.ClusterId != 1 || r.Header.MemberId != 2 || r.Header.RaftTerm != 3 {
			t.Errorf("header %v", r.Header)
		}
		s.create(&pb.WatchCreateRequest{Key: []byte("zz"), WatchId: 2})
		s.want("2 @4 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("zz")})
		s.want("3 @4 created") // the chosen id is skipped
	})
}

func TestPast(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1")                                               // 2
		s.c.write(op{key: "a", value: "2"}, op{key: "b", value: "1"}) // 3
		s.delete("a")                                                 // 4
		s.put("c", "x")                                               // 5
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("c"), StartRevision: 3, PrevKv: true})
		s.want("0 @5 created")
		s.wantEvents("0", "a@3=2<1@2 b@3=1 !a@4<2@3")
		s.create(&pb.WatchCreateRequest{Key: []byte("b"), StartRevision: 8})
		s.want("1 @5 created")
		s.put("b", "6")
		s.want("0 @6 b@6=6<1@3")
		s.put("b", "7")
		s.want("0 @7 b@7=7<6@6")
		s.put("b", "8")
		got := map[string]bool{short(<-s.resps): true, short(<-s.resps): true}
		if !got["0 @8 b@8=8<7@7"] || !got["1 @8 b@8=8"] {
			t.Fatalf("got %v", got)
		}
	})
}

func TestCompacted(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1") // 2
		s.put("a", "2") // 3
		s.delete("a")   // 4
		s.put("a", "5") // 5
		s.c.compact(4)
		time.Sleep(5 * time.Second)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		s.want("0 @5 created")
		s.want("0 @0 canceled compacted 4")
		s.progress()
		s.wantNothing() // the canceled watcher still counts
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 4, PrevKv: true})
		s.want("1 @5 created")
		s.want("1 @5 !a@4 a@5=5")
		s.drop(0)
		s.want("0 @5 canceled")
		s.progress()
		s.want("-1 @5")
	})
}

// TestCompactedInMemory: for a watcher that begins there, events that the fan-in still has in memory are
// history too.
func TestCompactedInMemory(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: true})
		s.want("0 @1 created")
		s.put("a", "1")
		s.want("0 @2 a@2=1")
		s.put("a", "2")
		s.want("0 @3 a@3=2<1@2")
		s.put("a", "3")
		s.want("0 @4 a@4=3<2@3")
		s.c.compact(3)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: true, StartRevision: 3})
		s.want("1 @4 created")
		s.want("1 @4 a@3=2 a@4=3<2@3")
	})
}

// TestReplaced: a revision puts a key and deletes it. Watchers get both, unless the revision is the floor: of
// that, a compaction leaves the last version.
func TestReplaced(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1") // 2
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: true})
		s.want("0 @2 created")
		s.c.write(op{key: "a", value: "2"}, op{key: "a", del: true}) // 3
		s.want("0 @3 a@3=2<1@2 !a@3<1@2")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		s.want("1 @3 created")
		s.want("1 @3 a@3=2 !a@3")
		s.c.compact(3)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		s.want("2 @3 created")
		s.want("2 @3 !a@3")
		for id := range int64(3) {
			s.drop(id)
			s.want(fmt.Sprintf("%d @3 canceled", id))
		}
		time.Sleep(10 * time.Minute) // until nothing is in memory
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		s.want("3 @3 created")
		s.want("3 @3 !a@3")
	})
}

func TestProgress(t *testing.T) {
	inBubble(t, Config{ProgressInterval: time.Second}, func(s *service) {
		s.put("a", "1")
		s.progress()
		s.wantNothing() // no watcher
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.progress()
		s.want("0 @2 created")
		s.want("-1 @2")
		s.put("x", "1")
		s.progress()
		s.want("-1 @3")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 9})
		s.want("1 @3 created")
		s.progress()
		s.wantNothing() // one watcher starts in the future
		s.drop(1)
		s.want("1 @3 canceled")
		s.create(&pb.WatchCreateRequest{Key: []byte("b"), ProgressNotify: true})
		s.want("2 @3 created")
		s.want("2 @3")
		s.put("b", "1")
		s.want("2 @4 b@4=1")
		begin := time.Now()
		s.want("2 @4")
		if d := time.Since(begin); d < time.Second || d > 2300*time.Millisecond {
			t.Errorf("the next notification came after %v", d)
		}
	}, "b")
}

// TestProgressOfNobody: a request before the first watcher gets no answer, even after the first watcher is
// created.
func TestProgressOfNobody(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1")
		for i := range 50 {
			s.progress()
			s.create(&pb.WatchCreateRequest{Key: []byte("a")})
			s.want(fmt.Sprintf("%d @2 created", i))
			s.wantNothing()
			s.drop(int64(i))
			s.want(fmt.Sprintf("%d @2 canceled", i))
		}
	})
}

func TestFragments(t *testing.T) {
	const limit = 10000
	inBubble(t, Config{MaxRequestBytes: limit}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), Fragment: true})
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), WatchId: 9})
		s.want("0 @1 created")
		s.want("9 @1 created")
		var ops []op
		for i := range 20 {
			ops = append(ops, op{key: fmt.Sprintf("k%02d", i), value: strings.Repeat("x", 100<<10)})
		}
		s.c.write(ops...)
		parts, events := 0, 0
		for done := 0; done < 2; {
			r := <-s.resps
			if r.WatchId == 9 {
				if len(r.Events) != 20 || r.Fragment {
					t.Errorf("%d events, fragment %v", len(r.Events), r.Fragment)
				}
				done++
				continue
			}
			parts, events = parts+1, events+len(r.Events)
			if n := proto.Size(r); n >= limit+stream.RequestOverhead && len(r.Events) > 1 {
				t.Errorf("a fragment of %d bytes", n)
			}
			if !r.Fragment {
				done++
			}
		}
		if parts != 4 || events != 20 {
			t.Errorf("%d fragments with %d events", parts, events)
		}
	})
}

func TestPermit(t *testing.T) {
	r := authOff()
	r.deny(nil, ids.UserSpan([]byte("secret"), nil))
	inBubble(t, Config{Guard: r}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("secret")})
		s.want("-1 @1 created canceled (rpc error: code = PermissionDenied desc = etcdserver: permission denied)")
		s.create(&pb.WatchCreateRequest{Key: []byte("public")})
		s.want("0 @1 created")
		close(s.reqs) // a half-closed call goes on
		s.put("public", "1")
		s.want("0 @2 public@2=1")
	})
}

// TestIdleWatchSurvivesCompaction: a range is idle for long, history is removed,
// and then its feed ends.
func TestIdleWatchSurvivesCompaction(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @2 created")
		time.Sleep(time.Second)
		for range 50 {
			s.put("x", "1")
		}
		time.Sleep(time.Second)
		s.c.compact(50)
		time.Sleep(10 * time.Second)
		s.c.endFeeds(s.c.ranges[0], false)
		time.Sleep(time.Second)
		s.put("a", "2")
		s.want("0 @53 a@53=2")
	}, "m")
}

// TestLeaderlessRange: a range has no leader. The memory does not grow with the writes to
// other ranges, and no event is lost.
func TestLeaderlessRange(t *testing.T) {
	inBubble(t, Config{FanInBytes: 20000}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z")})
		s.want("0 @1 created")
		s.put("a", "x")
		s.want("0 @2 a@2=x")
		s.setLeaderless(1, true)
		for range 1000 {
			s.put("a", strings.Repeat("v", 100))
			time.Sleep(time.Millisecond)
		}
		synctest.Wait()
		for _, m := range s.hub.mu.fanIns {
			m.mu.Lock()
			if m.mu.waiting.bytes > 20000 || m.mu.spillTo == 0 {
				t.Errorf("%d bytes wait, spilled to %d", m.mu.waiting.bytes, m.mu.spillTo)
			}
			m.mu.Unlock()
		}
		if len(s.resps) > 0 {
			t.Errorf("something was sent: %s", short(<-s.resps))
		}
		s.setLeaderless(1, false)
		for next := int64(3); next <= 1002; {
			for _, e := range (<-s.resps).Events {
				if e.Kv.ModRevision != next {
					t.Fatalf("got %d, want %d", e.Kv.ModRevision, next)
				}
				next++
			}
		}
		s.put("m", "1")
		s.want("0 @1003 m@1003=1")
	}, "k")
}

// TestYoungFanInOverflows: a fan-in exceeds its bound before it knows its first frontier. That frontier is
// then above everything that was dropped.
func TestYoungFanInOverflows(t *testing.T) {
	inBubble(t, Config{FanInBytes: 1000}, func(s *service) {
		away := func(r *fakeRange, yes bool) {
			s.c.mu.Lock()
			defer s.c.mu.Unlock()
			r.leaderless = yes
		}
		away(s.c.ranges[1], true)
		s.create(&pb.WatchCreateRequest{WatchId: 1, Key: []byte{0}, RangeEnd: []byte{0}})
		s.want("1 @1 created")
		synctest.Wait() // until the feeds are joined
		s.put("a", strings.Repeat("x", 2000))
		synctest.Wait()
		s.put("b", "not dropped")
		synctest.Wait()
		away(s.c.ranges[1], false)
		time.Sleep(time.Second)
		s.put("c", "") // the frontier rises
		time.Sleep(time.Second)

		other := openStream(s.srv, 16)
		defer func() { other.cancel(); <-other.ended }()
		other.create(&pb.WatchCreateRequest{WatchId: 1, Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: 3})
		time.Sleep(time.Second)
		<-other.resps
		if got, want := short(<-other.resps), "1 @4 b@3=not dropped c@4="; got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}, "m")
}

// TestSlowStream: the buffer for a client that does not read is bounded, and no other client is delayed.
func TestSlowStream(t *testing.T) {
	inBubble(t, Config{StreamBytes: 10000}, func(s *service) {
		slow := openStream(s.srv, 0)
		slow.create(&pb.WatchCreateRequest{Key: []byte("a")})
		slow.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		for range 2 {
			<-slow.resps
		}
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		for i := range 2000 {
			rev := s.put("a", strings.Repeat("v", 100))
			if r := <-s.resps; r.Header.Revision != int64(rev) {
				t.Fatalf("put %d: got %s", i, short(r))
			}
			// If the slow stream's sender ran late, both of its watchers would catch up, and each may fill the queue once.
			synctest.Wait()
		}
		if n := s.hub.streams.Buffered(); n > 11000 {
			t.Errorf("%d bytes are buffered", n)
		}
		next := map[int64]int64{0: 2, 1: 2}
		for next[0] <= 2001 || next[1] <= 2001 {
			r := <-slow.resps
			for _, e := range r.Events {
				if e.Kv.ModRevision != next[r.WatchId] {
					t.Fatalf("watch %d: got %d, want %d", r.WatchId, e.Kv.ModRevision, next[r.WatchId])
				}
				next[r.WatchId]++
			}
		}
		slow.cancel()
		<-slow.ended
	})
}

// TestStopped: when the hub closes, streams end with etcd's error.
func TestStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, Config{})
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		if err := s.hub.Close(); err != nil {
			t.Fatal(err)
		}
		if err := <-s.ended; !errors.Is(err, rpctypes.ErrGRPCStopped) {
			t.Errorf("ended with %v", err)
		}
		s.c.close()
		time.Sleep(time.Second)
	})
}

// TestOneFeedPerRange: watchers share feeds, and a feed ends with its last watcher.
func TestOneFeedPerRange(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		for i := range 50 {
			s.create(&pb.WatchCreateRequest{Key: fmt.Appendf(nil, "a%d", i)})
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
			<-s.resps
			<-s.resps
		}
		time.Sleep(time.Second)
		synctest.Wait()
		for _, r := range s.c.ranges {
			if len(r.subs) != 1 {
				t.Errorf("range %d has %d subscriptions", r.desc.ID, len(r.subs))
			}
		}
		asked := s.c.resolves
		time.Sleep(time.Hour)
		synctest.Wait()
		if s.c.resolves != asked {
			t.Errorf("idle fan-ins have asked %d times", s.c.resolves-asked)
		}
		for i := range 100 {
			s.drop(int64(i))
			<-s.resps
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		for _, r := range s.c.ranges {
			if len(r.subs) != 0 {
				t.Errorf("range %d still has %d subscriptions", r.desc.ID, len(r.subs))
			}
		}
		if len(s.hub.mu.fanIns) != 0 {
			t.Errorf("%d fan-ins are left", len(s.hub.mu.fanIns))
		}
	}, "f", "m")
}

// dialWatch serves a hub over gRPC in memory.
func dialWatch(t testing.TB, srv pb.WatchServer) *grpc.ClientConn {
	t.Helper()
	ln := bufconn.Listen(1 << 20)
	g := grpc.NewServer()
	pb.RegisterWatchServer(g, srv)
	go func() { _ = g.Serve(ln) }()
	conn, err := grpc.NewClient("passthrough:///watch", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return ln.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = conn.Close()
		g.Stop()
	})
	return conn
}

// TestClient uses the service with etcd's own client, over gRPC.
func TestClient(t *testing.T) {
	s := newService(t, Config{}, "m")
	defer s.close()
	cli := clientv3.NewCtxClient(context.Background())
	w := clientv3.NewWatchFromWatchClient(pb.NewWatchClient(dialWatch(t, s.srv)), cli)
	defer w.Close()
	s.put("a", "1")
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	all := w.Watch(ctx, "a", clientv3.WithFromKey(), clientv3.WithRev(1), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	one := w.Watch(ctx, "z")
	if r := <-all; !r.Created {
		t.Fatalf("got %v", r)
	}
	rev := ids.Revision(2)
	for i := range 200 {
		rev = s.put([]string{"a", "z"}[i%2], fmt.Sprint(i))
	}
	for next := int64(2); next <= int64(rev); {
		r := <-all
		if err := r.Err(); err != nil {
			t.Fatal(err)
		}
		for _, e := range r.Events {
			if e.Kv.ModRevision != next {
				t.Fatalf("got %d, want %d", e.Kv.ModRevision, next)
			}
			next++
		}
	}
	for n := 0; n < 100; {
		n += len((<-one).Events)
	}
	if err := w.RequestProgress(ctx); err != nil {
		t.Fatal(err)
	}
	if r := <-all; !r.IsProgressNotify() || r.Header.Revision != int64(rev) {
		t.Fatalf("got %v", r)
	}
}

// TestMovedWatchersKeepIndex: a fan-in takes over the frontier of another one, with the log indexes that it
// depends on. The feeds of the new fan-in may begin at replicas that are behind. A watcher that reads history
// must not read there.
func TestMovedWatchersKeepIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newService(t, Config{}, "m")
		defer s.close()
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @2 created")
		s.put("a", "2")
		s.want("0 @3 a@3=2")
		inputOf := func() (l *input, delivered uint64) {
			s.hub.mu.Lock()
			defer s.hub.mu.Unlock()
			for _, m := range s.hub.mu.fanIns {
				if m.members > 0 {
					m.mu.Lock()
					l, delivered = m.mu.inputs[0], m.mu.inputs[0].delivered
					m.mu.Unlock()
				}
			}
			return l, delivered
		}
		s.c.split("f")
		synctest.Wait()
		old, _ := inputOf()
		old.m.mu.Lock()
		old.delivered = 1000 // as if its feed had come from a replica that is far ahead
		old.m.mu.Unlock()
		time.Sleep(2 * rehomeAfter)
		if l, delivered := inputOf(); l.m == old.m || delivered != 1000 {
			t.Errorf("moved: %v; what was final at index 1000 is read at %d", l.m != old.m, delivered)
		}
	})
}
