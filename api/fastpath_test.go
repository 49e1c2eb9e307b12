package api

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// waitingCall is a call as grpcserver begins it.
type waitingCall struct {
	context.Context
	t       *testing.T
	ender   grpcserver.Ender
	answers chan fastPathResponse
	ran     atomic.Int32 // how often the call needed a goroutine
}

type fastPathResponse struct {
	resp any
	err  error
}

func newCall(ctx context.Context, t *testing.T) *waitingCall {
	return &waitingCall{Context: ctx, t: t, answers: make(chan fastPathResponse, 2)}
}

func (c *waitingCall) Answer(resp any, err error) { c.answers <- fastPathResponse{resp, err} }
func (c *waitingCall) Run(f func())               { c.ran.Add(1); go f() }
func (c *waitingCall) Notify(e grpcserver.Ender)  { c.ender = e }

func (c *waitingCall) AddValues(add func(context.Context) context.Context) {
	c.Context = add(c.Context)
}

// revision returns the revision of a put that has succeeded, or 0.
func (c *waitingCall) revision(want string) int64 {
	c.t.Helper()
	a := <-c.answers
	if got := errText(a.err); got != want {
		c.t.Fatalf("answered %v, %q, want %q", a.resp, got, want)
	}
	if a.err != nil {
		return 0
	}
	return a.resp.(*pb.PutResponse).Header.Revision
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// fastPathNode has what begins puts on a node.
func fastPathNode(t *testing.T, n *fakeNode, cfg Config) *grpcserver.Quick {
	return fastPathCalls(t, n, cfg)[pb.KV_Put_FullMethodName]
}

func fastPathCalls(t *testing.T, n *fakeNode, cfg Config) map[string]*grpcserver.Quick {
	svc := n.open(t, cfg)
	in := newInterceptor(svc, zap.NewNop(), newCallMetrics(prometheus.NewRegistry(), false))
	return fastPathMethods(in, sendbuf.NewTracker(svc.memory, zap.NewNop(), isList, svc.guard.User))
}

func fastPathBubble(t *testing.T, f func(t *testing.T, c *fakeCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 4) // node 4 has no replica
		defer c.close()
		for _, n := range c.nodes {
			n.deps.Memory = budget.New(1 << 30)
		}
		f(t, c)
		synctest.Wait()
		for id, n := range c.nodes {
			for _, u := range first(n.deps.Memory.Usage()) {
				if u.Granted != 0 {
					t.Errorf("at the end, %v hold %d bytes of node %v", u.Class, u.Granted, id)
				}
			}
		}
	})
}

func first[A, B any](a A, _ B) A { return a }

func TestQuickPut(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		rev := int64(1)
		for _, id := range []ids.NodeID{1, 2} { // the leader, and a node that has to ask it
			q := fastPathNode(t, c.nodes[id], Config{})
			c.nodes[id].get(t, get("k")) // learns the range
			call := newCall(context.Background(), t)
			if !q.Begin(call, put("k", "v")) {
				t.Fatalf("node %v did not begin a simple put", id)
			}
			rev++
			if got := call.revision(""); got != rev || call.ran.Load() != 0 {
				t.Errorf("node %v: revision %d, want %d; %d goroutines", id, got, rev, call.ran.Load())
			}
		}
	})
}

// TestQuickPutFails: an attempt without effect is repeated, and no other.
func TestQuickPutFails(t *testing.T) {
	for _, tc := range []struct {
		name   string
		on     ids.NodeID
		err    error // of the first attempt
		want   string
		writes int32 // attempts that reach the leader
	}{
		{"no leader", 1, &ids.NotLeaderError{Range: ids.FirstUserRange}, "", 2},
		{"not appended", 1, &ids.NotAppendedError{}, "", 2},
		{"unknown outcome", 1, &ids.AmbiguousError{}, rpctypes.ErrGRPCTimeoutDueToLeaderFail.Error(), 1},
		{"not sent", 2, clienttest.ErrNotSent, "", 1},
		{"connection lost", 2, clienttest.ErrLost, rpctypes.ErrGRPCTimeoutDueToConnectionLost.Error(), 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
				n := c.nodes[tc.on]
				q := fastPathNode(t, n, Config{})
				n.get(t, get("k"))
				var writes atomic.Int32
				failed := false
				fail := func() error {
					if failed {
						return nil
					}
					failed = true
					return tc.err
				}
				c.nodes[1].OnWrite = func(rangegroup.Request) error {
					writes.Add(1)
					if tc.on != 1 {
						return nil
					}
					return fail()
				}
				n.OnCall = func(ids.NodeID, router.CallKind, []byte) (error, bool) {
					err := fail()
					return err, err == nil
				}
				call := newCall(context.Background(), t)
				if !q.Begin(call, put("k", "v")) {
					t.Fatal("not begun")
				}
				rev := call.revision(tc.want)
				if (rev != 0) != (tc.want == "") || writes.Load() != tc.writes {
					t.Errorf("revision %d after %d writes, want %d", rev, writes.Load(), tc.writes)
				}
			})
		})
	}
}

// TestQuickPutWaits: the range does not answer in time. The late answer changes nothing, and the put holds no
// memory until then.
func TestQuickPutWaits(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[1]
		q := fastPathNode(t, n, Config{})
		n.get(t, get("k"))
		held := &clienttest.Held{}
		n.OnSubmit = held.Add
		begun := time.Now()
		timedOut := newCall(context.Background(), t)
		ctx, cancel := context.WithCancel(context.Background())
		givenUp := newCall(ctx, t)
		if !q.Begin(timedOut, put("k", "v")) || !q.Begin(givenUp, put("k", "v")) {
			t.Fatal("not begun")
		}
		cancel()
		givenUp.ender.Ended()
		givenUp.revision(rpctypes.ErrGRPCCanceled.Error())
		if time.Since(begun) != 0 {
			t.Errorf("the put that its client gave up has ended after %v", time.Since(begun))
		}
		timedOut.revision(rpctypes.ErrGRPCTimeout.Error())
		if took := time.Since(begun); took != n.services.timeout {
			t.Errorf("timed out after %v, want %v", took, n.services.timeout)
		}
		for _, done := range held.Take() {
			done(&pb.PutResponse{}, nil)
		}
		synctest.Wait()
		if len(timedOut.answers)+len(givenUp.answers) != 0 {
			t.Error("a second answer")
		}
	})
}

// TestQuickPutLeft: the interceptors get the puts to which one of their rules applies.
func TestQuickPutLeft(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[1]
		for _, tc := range []struct {
			name string
			set  func()
			req  *pb.PutRequest
		}{
			{"bad request", nil, &pb.PutRequest{}},
			{"no memory", func() { n.deps.Memory.Count(budget.Writes, 1<<30) }, put("k", "v")},
			{"a full disk", func() {
				n.deps.Memory.Count(budget.Writes, -1<<30)
				n.alarms = []*pb.AlarmMember{{MemberID: 2, Alarm: pb.AlarmType_NOSPACE}}
			}, put("k", "v")},
		} {
			q := fastPathNode(t, n, Config{})
			n.get(t, get("k"))
			if tc.set != nil {
				tc.set()
			}
			if q.Begin(newCall(context.Background(), t), tc.req) {
				t.Errorf("%s: begun", tc.name)
			}
		}
	})
}

// TestQuickGet reads on the leader's node, on a follower and without a replica. Whatever a claim alone does not answer, the
// service does.
func TestQuickGet(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		for _, id := range []ids.NodeID{1, 2, 4} {
			n := c.nodes[id]
			q := fastPathCalls(t, n, Config{})[pb.KV_Range_FullMethodName]
			old := n.put(t, "k", "old")
			rev := n.put(t, "k", "new")
			for _, tc := range []struct {
				name string
				req  *pb.RangeRequest
				want string // value or error
				ran  int32  // goroutines
			}{
				{"now", get("k"), "new", 1},
				{"missing", get("x"), "", 1},
				{"earlier", &pb.RangeRequest{Key: []byte("k"), Revision: old}, "old", 1},
				{"later", &pb.RangeRequest{Key: []byte("k"), Revision: rev + 9},
					rpctypes.ErrGRPCFutureRev.Error(), 2},
			} {
				call := newCall(context.Background(), t)
				if !q.Begin(call, tc.req) {
					t.Fatalf("%s: not begun", tc.name)
				}
				a := <-call.answers
				got := errText(a.err)
				if resp, ok := a.resp.(*pb.RangeResponse); ok && a.err == nil {
					if resp.Header.Revision != rev || resp.Header.MemberId != uint64(id) {
						t.Errorf("%s: header %v, want revision %d", tc.name, resp.Header, rev)
					}
					if len(resp.Kvs) > 0 {
						got = string(resp.Kvs[0].Value)
					}
				}
				if got != tc.want || call.ran.Load() != tc.ran {
					t.Errorf("node %v, %s: %q with %d goroutines, want %q with %d",
						id, tc.name, got, call.ran.Load(), tc.want, tc.ran)
				}
			}
			for _, r := range []*pb.RangeRequest{
				{}, {Key: []byte("k"), RangeEnd: []byte("l")}, {Key: []byte("k"), Serializable: true},
			} {
				if q.Begin(newCall(context.Background(), t), r) {
					t.Errorf("%v was begun", r)
				}
			}
		}
	})
}

// TestQuickGetWaits: the leader does not answer, and then the replica here is behind. Reads are as current as
// when they began all the same.
func TestQuickGetWaits(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[2]
		q := fastPathCalls(t, n, Config{})[pb.KV_Range_FullMethodName]
		n.get(t, get("k"))
		hold := make(chan struct{}) // once it is closed, it holds nothing
		c.nodes[1].OnConfirm = func() (<-chan struct{}, error) { return hold, nil }
		ctx, cancel := context.WithCancel(context.Background())
		givenUp, kept := newCall(ctx, t), newCall(context.Background(), t)
		if !q.Begin(givenUp, get("k")) || !q.Begin(kept, get("k")) {
			t.Fatal("not begun")
		}
		cancel()
		givenUp.ender.Ended()
		if a := <-givenUp.answers; errText(a.err) != rpctypes.ErrGRPCCanceled.Error() {
			t.Errorf("given up: %v", a)
		}
		close(hold)
		if a := <-kept.answers; a.err != nil {
			t.Errorf("after the leader has answered: %v", a.err)
		}
		rev := c.nodes[1].put(t, "k", "v")
		late := newCall(context.Background(), t)
		if !q.Begin(late, get("k")) {
			t.Fatal("not begun")
		}
		a := <-late.answers
		if resp, ok := a.resp.(*pb.RangeResponse); !ok || a.err != nil || len(resp.Kvs) != 1 ||
			resp.Header.Revision != rev {
			t.Errorf("after a put at another node: %v", a)
		}
	})
}
