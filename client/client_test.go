package client

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestCarried: many callers share one stream, and their answers are their own.
func TestCarried(t *testing.T) {
	s := start(t, 1, true)
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	plain := s.plain.Load()
	var callers sync.WaitGroup
	for range 50 {
		callers.Go(func() {
			for range 20 {
				if _, err := c.Put(t.Context(), "a", "v"); err != nil {
					t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	if s.plain.Load() != plain || s.carried.Load() < 1000 || s.streams.Load() != 1 {
		t.Errorf("%d calls on %d streams, %d plain ones",
			s.carried.Load(), s.streams.Load(), s.plain.Load()-plain)
	}
}

// TestFullStream: no call fails although a proxy breaks off streams after 1 MiB.
func TestFullStream(t *testing.T) {
	s := start(t, 1, true)
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	var callers sync.WaitGroup
	for i := range 20 {
		value := strings.Repeat("v", 1<<(i%16))
		callers.Go(func() {
			for range 200 {
				if _, err := c.Put(t.Context(), "a", value); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()
	t.Logf("%d calls on %d streams, %d plain ones", s.carried.Load(), s.streams.Load(), s.plain.Load())
	awaitStream(t, c, s)
	until(t, "only one stream is left", func() bool { return s.open.Load() == 1 })
}

// TestStreamsOpenIndependently: while one node does not respond on a new stream, another's full streams are replaced.
func TestStreamsOpenIndependently(t *testing.T) {
	mute, healthy := start(t, 1, true), start(t, 2, true)
	mute.mute.Store(true)
	c := dial(t, nil, mute, healthy)
	until(t, "the mute node gets a stream", func() bool {
		mustPut(t, c, "a")
		return mute.open.Load() == 1
	})
	before, value := healthy.streams.Load(), strings.Repeat("v", carriedMax/2)
	until(t, "full streams are replaced", func() bool {
		if _, err := c.Put(t.Context(), "a", value); err != nil {
			t.Fatal(err)
		}
		return healthy.streams.Load() >= before+3
	})
	if n := mute.streams.Load(); n != 1 {
		t.Errorf("the mute node got %d streams, so the other has waited for a timeout", n)
	}
}

// TestUnknownMethod: a server without the method is asked once on a connection, and gets plain calls.
func TestUnknownMethod(t *testing.T) {
	old, young := start(t, 1, false), start(t, 2, true)
	c := dial(t, nil, old)
	for range 50 {
		mustPut(t, c, "a")
		time.Sleep(time.Millisecond)
	}
	if n := old.plain.Load(); n != 50 {
		t.Errorf("%d plain calls", n)
	}
	// With a new node beside it, calls go there, over a stream.
	awaitStream(t, dial(t, nil, old, young), young)
}

// TestBrokenStream: a call that was sent has an unknown outcome when its stream ends. So clientv3 repeats a
// get, and does not repeat a put.
func TestBrokenStream(t *testing.T) {
	s := start(t, 1, true)
	var cut atomic.Bool
	s.answers(func(r *callspb.Request) (*callspb.Answers, error) {
		if cut.CompareAndSwap(true, false) {
			return nil, errCut
		}
		return s.good(r)
	})
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	carried, plain := s.carried.Load(), s.plain.Load()
	cut.Store(true)
	_, err := c.Put(t.Context(), "a", "v")
	if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "may have been executed") {
		t.Errorf("a put whose stream broke: %v", err)
	}
	if s.carried.Load() != carried+1 || s.plain.Load() != plain {
		t.Error("the put was repeated")
	}
	awaitStream(t, c, s) // another one is opened
	cut.Store(true)
	if _, err := c.Get(t.Context(), "a"); err != nil {
		t.Errorf("a get whose stream broke: %v", err)
	}
	if cut.Load() {
		t.Error("the get was not carried")
	}
}

// TestGivenUp: the time of a call may be over for the node a moment before it is for the caller. With that
// error, clientv3 would repeat a put.
func TestGivenUp(t *testing.T) {
	s := start(t, 1, true)
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	s.answers(func(r *callspb.Request) (*callspb.Answers, error) {
		return failure(r, status.FromContextError(context.DeadlineExceeded).Err()), nil
	})
	carried, plain := s.carried.Load(), s.plain.Load()
	if _, err := c.Put(t.Context(), "a", "v"); status.Code(err) != codes.Unavailable {
		t.Errorf("a put that the node has given up: %v", err)
	}
	if s.carried.Load() != carried+1 || s.plain.Load() != plain {
		t.Error("the put was repeated")
	}
}

// TestClosing: a node that stops asks its clients to leave. No call fails because of that.
func TestClosing(t *testing.T) {
	longtest.Skip(t)
	s := start(t, 1, true)
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	var asked atomic.Int64
	s.answers(func(r *callspb.Request) (*callspb.Answers, error) {
		a, err := s.good(r)
		a.Closing = asked.Add(1)%10 == 0
		return a, err
	})
	var callers sync.WaitGroup
	for range 20 {
		callers.Go(func() {
			for end := time.Now().Add(3 * time.Second); time.Now().Before(end); {
				if _, err := c.Put(t.Context(), "a", "v"); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()
	if n := s.streams.Load(); n < 2 {
		t.Errorf("%d streams: the client has not left", n)
	}
}

// TestRemovedEndpoint: no stream stays open to an endpoint that the program has removed.
func TestRemovedEndpoint(t *testing.T) {
	one, two := start(t, 1, true), start(t, 2, true)
	c := dial(t, nil, one)
	awaitStream(t, c, one)
	c.SetEndpoints(two.addr)
	awaitStream(t, c, two)
	until(t, "the stream to the first node ends", func() bool { return one.open.Load() == 0 })
}

// TestRefusedToken: the next stream has a new token.
func TestRefusedToken(t *testing.T) {
	s := start(t, 1, true)
	c := dial(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "alice", "secret" }, s)
	awaitStream(t, c, s)
	var once sync.Once
	s.answers(func(r *callspb.Request) (a *callspb.Answers, err error) {
		once.Do(func() { a = failure(r, rpctypes.ErrGRPCInvalidAuthToken) })
		if a != nil {
			return a, nil
		}
		return s.good(r)
	})
	streams, logins := s.streams.Load(), s.logins.Load()
	mustPut(t, c, "a") // clientv3 logs in again
	awaitStream(t, c, s)
	if s.streams.Load() != streams+1 || s.logins.Load() < logins+2 {
		t.Errorf("%d more streams, %d more logins", s.streams.Load()-streams, s.logins.Load()-logins)
	}
}

// TestLeader: requests go to the node that leads the range of their key, and to another one while that does
// not answer.
func TestLeader(t *testing.T) {
	longtest.Skip(t)
	one, two := start(t, 1, true), start(t, 2, true)
	var silent atomic.Bool
	for _, s := range []*server{one, two} {
		s.answers(func(r *callspb.Request) (*callspb.Answers, error) {
			if s == two && silent.Load() {
				return nil, nil
			}
			a, err := s.good(r)
			if r.Leader != 2 {
				a.Ranges = []*callspb.Range{{Start: []byte("a"), End: []byte("b"), Leader: 2}}
			}
			return a, err
		})
	}
	c := dial(t, nil, one, two)
	row := 0
	until(t, "the leader gets all puts", func() bool {
		if row++; mustPut(t, c, "a") != 2 {
			row = 0
		}
		return row == 20
	})
	// Beyond the range, both are asked.
	until(t, "the other node gets puts", func() bool { return mustPut(t, c, "b") == 1 })

	silent.Store(true)
	begun := time.Now()
	for {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		resp, err := c.Put(ctx, "a", "v")
		cancel()
		if err == nil && resp.Header.MemberId == 1 {
			break
		}
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(begun) > 20*time.Second {
			t.Fatalf("a put while the leader is silent: %v, %v", resp, err)
		}
	}
	for range 20 {
		if mustPut(t, c, "a") != 1 {
			t.Fatal("a silent node was asked again at once")
		}
	}
}

// TestLimits: large requests, and those for many keys, are plain calls.
func TestLimits(t *testing.T) {
	s := start(t, 1, true)
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	large := strings.Repeat("x", carriedMax)
	for _, tc := range []struct {
		what    string
		op      clientv3.Op
		carried bool
	}{
		{"a large put", clientv3.OpPut("a", large), false},
		{"a put", clientv3.OpPut("a", large[:carriedMax-100]), true},
		{"a get", clientv3.OpGet("a"), true},
		{"a list", clientv3.OpGet("a", clientv3.WithPrefix()), false},
		{"a count", clientv3.OpGet("a", clientv3.WithPrefix(), clientv3.WithCountOnly()), true},
	} {
		was := s.carried.Load()
		if _, err := c.Do(t.Context(), tc.op); err != nil {
			t.Errorf("%s: %v", tc.what, err)
		}
		if carried := s.carried.Load() > was; carried != tc.carried {
			t.Errorf("%s is carried: %v", tc.what, carried)
		}
	}
}

// TestDeadline: a caller gets its context's error, and the node learns how long it would have waited.
func TestDeadline(t *testing.T) {
	s := start(t, 1, true)
	c := dial(t, nil, s)
	awaitStream(t, c, s)
	timeouts := make(chan time.Duration, 1)
	s.answers(func(r *callspb.Request) (*callspb.Answers, error) {
		timeouts <- time.Duration(r.TimeoutUs) * time.Microsecond
		return nil, nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := c.Put(ctx, "a", "v"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a put without an answer: %v", err)
	}
	if d := <-timeouts; d <= 0 || d > 200*time.Millisecond {
		t.Errorf("the node was told %v", d)
	}
	ctx, cancel = context.WithCancel(t.Context())
	go func() {
		<-timeouts
		cancel()
	}()
	if _, err := c.Put(ctx, "a", "v"); !errors.Is(err, context.Canceled) {
		t.Errorf("a put that is canceled: %v", err)
	}
}

// TestClose: no goroutine is left of a client that was closed, and nothing remembers it.
func TestClose(t *testing.T) {
	s := start(t, 1, true)
	before := runtime.NumGoroutine()
	opts := Options()
	for range 5 {
		c := dial(t, func(cfg *clientv3.Config) { cfg.DialOptions = opts }, s)
		awaitStream(t, c, s)
		_ = c.Close()
	}
	until(t, "all goroutines have ended", func() bool { return runtime.NumGoroutine() <= before })
}
