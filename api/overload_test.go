package api

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// fillLane leaves no room in a lane until release is called.
func fillLane(svc *Services, lane inflight.Lane) (release func()) {
	ticket, _ := svc.gate.TryAdmit(context.Background(), 2000, func() inflight.Lane { return lane })
	return ticket.Cancel
}

func TestFastPathQueues(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[4]
		methods := fastPathCalls(t, n, Config{})
		before := n.put(t, "k", "old")
		m := router.PutMutation(put("k", "v"))
		for _, tc := range []struct {
			method string
			req    proto.Message
			lane   inflight.Lane
		}{
			{pb.KV_Put_FullMethodName, m.Op, mutationLane(n.Client, &m, 0)},
			{pb.KV_Range_FullMethodName, get("k"), readLane(n.Client, get("k"), 0)},
		} {
			release := fillLane(n.services, tc.lane)
			canceled, cancel := context.WithCancel(t.Context())
			short, stop := context.WithTimeout(t.Context(), time.Second)
			gone, hurried, patient := newCall(canceled, t), newCall(short, t), newCall(t.Context(), t)
			for _, call := range []*waitingCall{gone, hurried, patient} {
				if !methods[tc.method].Begin(call, tc.req) {
					t.Fatalf("%s left the fast path", tc.method)
				}
			}
			synctest.Wait()
			if patient.ran.Load() > 0 {
				t.Errorf("%s waits on a goroutine", tc.method)
			}
			cancel()
			gone.ender.Ended()
			gone.revision(rpctypes.ErrGRPCCanceled.Error())
			hurried.revision(rpctypes.ErrGRPCRequestTooManyRequests.Error())
			stop()
			release()
			if a := <-patient.answers; a.err != nil {
				t.Errorf("%s: %v", tc.method, a.err)
			}
		}
		synctest.Wait()
		if got := n.get(t, get("k")).Header.Revision - before; got != 1 {
			t.Errorf("%d puts took effect, want 1", got)
		}
	})
}

// TestTicketsAreReturned: a leak would end the light load.
func TestTicketsAreReturned(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[1]
		methods := fastPathCalls(t, n, Config{FirstReadBytes: 1})
		n.put(t, "a", "v")
		for range 300 {
			n.put(t, "k", "v")
			n.get(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})
			for _, req := range []proto.Message{put("k", "v"), get("k")} {
				method := pb.KV_Put_FullMethodName
				if _, ok := req.(*pb.RangeRequest); ok {
					method = pb.KV_Range_FullMethodName
				}
				if call := newCall(t.Context(), t); methods[method].Begin(call, req) {
					<-call.answers
				}
			}
			all := n.deps.Memory.Hold(budget.Writes, budget.Flow{}, 1<<30)
			if methods[pb.KV_Put_FullMethodName].Begin(newCall(t.Context(), t), put("k", "v")) {
				t.Fatal("a put has begun without memory")
			}
			all.Done()
		}
		n.services.gate.TryAdmit(t.Context(), 1, func() inflight.Lane {
			t.Error("the idle node counts as loaded")
			return inflight.Lane{}
		})
	})
}

func TestSmallWriteOvertakesLargeOnes(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[4]
		n.put(t, "k", "v")
		m, begun := router.PutMutation(put("k", "v")), time.Now()
		defer fillLane(n.services, mutationLane(n.Client, &m, 1<<20))()
		if n.put(t, "k", "v"); time.Since(begun) > 100*time.Millisecond {
			t.Errorf("the put took %v", time.Since(begun))
		}
	})
}

// TestRangeStreamQueues: it waits for its turn, but holds none while its client reads.
func TestRangeStreamQueues(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n := c.nodes[4]
		n.put(t, "k", "v")
		req, begun := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}, time.Now()
		const busy = 300 * time.Millisecond
		time.AfterFunc(busy, fillLane(n.services, readLane(n.Client, req, 0)))
		var wg sync.WaitGroup
		for range 40 {
			wg.Go(func() {
				err := n.services.KV().RangeStream(req, &recorder{onSend: func() {
					if took := time.Since(begun); took < busy || took > 2*busy {
						t.Errorf("the first chunk took %v", took)
					}
					time.Sleep(time.Second)
				}})
				if err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
	})
}

// TestRejectionsAreCheap: a call that is queued and then rejected needs no timer or goroutine of its own. Those that find
// the queue full get an error that the transport delays.
func TestRejectionsAreCheap(t *testing.T) {
	fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
		n, req := c.nodes[4], get("k")
		n.deps.Memory = budget.New(64 << 20)
		begin := fastPathCalls(t, n, Config{})[pb.KV_Range_FullMethodName].Begin
		n.get(t, req)
		defer fillLane(n.services, readLane(n.Client, req, 0))()
		calls, full := make([]*waitingCall, 2000), 0
		for i := range calls {
			calls[i] = newCall(t.Context(), t)
		}
		reject := func(calls []*waitingCall) {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			for _, call := range calls {
				call.Context = ctx
				begin(call, req)
			}
			for _, call := range calls {
				if err := (<-call.answers).err; err == (intake.FullError{}) {
					full++
				} else if err != rpctypes.ErrGRPCRequestTooManyRequests {
					t.Fatalf("got %v, want a rejection", err)
				}
			}
			synctest.Wait()
		}
		const queued = 200
		if each := testing.AllocsPerRun(2, func() { reject(calls[:queued]) }) / queued; each >= 12 || full > 0 {
			t.Errorf("%.1f allocations per rejection, and the queue was full %d times", each, full)
		}
		if reject(calls); full == 0 {
			t.Error("no call found the queue full")
		}
	})
}
