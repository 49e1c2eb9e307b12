package grpcserver_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	linkSeeds = flag.Uint64("links.seeds", 8, "number of seeds for TestSlowLinks")
	firstSeed = flag.Uint64("links.first", 1, "first seed for TestSlowLinks")
)

const (
	mib         = 1 << 20
	memoryLimit = 32 * mib
)

// RangeStream sends as many messages of 7,000 bytes as the limit says, like a busy watch.
func (service) RangeStream(r *pb.RangeRequest, ss pb.KV_RangeStreamServer) error {
	kvs := []*mvccpb.KeyValue{{Value: make([]byte, 7000)}}
	for i := range r.Limit {
		if err := ss.Send(&pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: kvs, Count: i}}); err != nil {
			return err
		}
	}
	return nil
}

// feed reads such a stream, after a pause.
func feed(ctx context.Context, c *grpc.ClientConn, messages int64, pause time.Duration) (s seen) {
	ss, err := pb.NewKVClient(c).RangeStream(ctx, &pb.RangeRequest{Limit: messages})
	time.Sleep(pause)
	for i := int64(0); err == nil; i++ {
		var r *pb.RangeStreamResponse
		if r, err = ss.Recv(); errors.Is(err, io.EOF) {
			return seen{answers: []string{fmt.Sprint(i, " messages")}}
		} else if err == nil && r.RangeResponse.Count != i {
			err = fmt.Errorf("message %d has number %d", i, r.RangeResponse.Count)
		}
	}
	s.end(err)
	return s
}

// transfer is unary without the cost of printing a large response.
func transfer(ctx context.Context, c *grpc.ClientConn, key string) (s seen) {
	resp, err := pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	for _, kv := range resp.GetKvs() {
		s.answers = append(s.answers, fmt.Sprint(strings.Count(string(kv.Value), "v"), " of ", len(kv.Value)))
	}
	s.answers = append(s.answers, fmt.Sprint(resp.GetCount()))
	s.end(err)
	return s
}

// limited returns a server configured as a node with little memory does.
func limited() (*grpcserver.Server, *budget.Broker) {
	cfg, memory := config(), budget.New(memoryLimit)
	cfg.Intake, cfg.UnsentBytes = intake.New(memory), mib
	cfg.IsList = func(req any) bool { return strings.HasPrefix(string(req.(*pb.RangeRequest).Key), "bytes:") }
	return grpcserver.New(cfg), memory
}

// step is a call in a scenario.
type step struct {
	kind        string
	at          time.Duration
	cancelAfter time.Duration // 0: never
	call        func(context.Context, *grpc.ClientConn) seen
}

// clientPlan is what one client does.
type clientPlan struct {
	link
	window int32
	steps  []step
}

func pick[T any](rng *rand.Rand, of ...T) T { return of[rng.IntN(len(of))] }

func randomClient(rng *rand.Rand) (p clientPlan) {
	within := func(d time.Duration) time.Duration { return 1 + time.Duration(rng.Int64N(int64(d))) }
	p.rate, p.window = pick[int](rng, 2e6, 12e6, 100e6), pick[int32](rng, 0, 64<<10, mib, 256*mib)
	p.delay = pick(rng, 100*time.Microsecond, time.Millisecond, 20*time.Millisecond)
	for at := time.Second; len(p.stalls) < 2 && rng.IntN(3) > 0; at += 4 * time.Second {
		from := at + within(time.Second)
		p.stalls = append(p.stalls, period{from, from + within(1500*time.Millisecond)})
	}
	cancels := pick(rng, 0, 0.3, 0.9)
	add := func(kind string, n int, spread time.Duration, call func(n int) func(context.Context, *grpc.ClientConn) seen) {
		for range n {
			s := step{kind: kind, at: time.Second + within(spread), call: call(rng.IntN(1 << 30))}
			if kind != "small" && rng.Float64() < cancels {
				s.cancelAfter = within(pick(rng, 10*time.Millisecond, 2*time.Second))
			}
			p.steps = append(p.steps, s)
		}
	}
	byKey := func(key func(n int) string) func(int) func(context.Context, *grpc.ClientConn) seen {
		return func(n int) func(context.Context, *grpc.ClientConn) seen {
			return func(ctx context.Context, c *grpc.ClientConn) seen { return transfer(ctx, c, key(n)) }
		}
	}
	spread := pick(rng, time.Millisecond, time.Second)
	add("list", pick(rng, 0, 5, 30), spread, byKey(func(n int) string { return fmt.Sprint("bytes:", n%300000) }))
	add("upload", pick(rng, 0, 5, 30), spread, byKey(func(n int) string { return strings.Repeat("k", n%(requestMax*9/8)) }))
	add("error", 3, time.Second, byKey(func(n int) string { return fmt.Sprint("status:", 3+n%10) }))
	add("small", 60, 3*time.Second, byKey(func(n int) string { return strings.Repeat("k", n%300) }))
	add("feed", pick(rng, 0, 2, 12), spread, func(n int) func(context.Context, *grpc.ClientConn) seen {
		return func(ctx context.Context, c *grpc.ClientConn) seen {
			return feed(ctx, c, int64(n%600), time.Duration(n%3)*time.Second)
		}
	})
	add("echo", pick(rng, 0, 3), spread, func(n int) func(context.Context, *grpc.ClientConn) seen {
		return func(ctx context.Context, c *grpc.ClientConn) seen { return watch(ctx, c, 1+n%4, n%5 == 0) }
	})
	return p
}

// result is the outcome of a step.
type result struct {
	seen
	took time.Duration // without the time in which the link stalled
}

// play runs a scenario. sample is called regularly while all else is blocked, and last when all calls are over.
func play(t *testing.T, s server, plans []clientPlan, sample func(over bool)) [][]result {
	n := serveNetwork(t, s)
	results := make([][]result, len(plans))
	var clients sync.WaitGroup
	for i, p := range plans {
		results[i] = make([]result, len(p.steps))
		c := n.dial(p.link, windows(p.window)...)
		c.Connect()
		clients.Go(func() {
			var calls sync.WaitGroup
			for j, st := range p.steps {
				calls.Go(func() { results[i][j] = n.take(c, p.link, st) })
			}
			calls.Wait()
			// It needs more than the windows in both directions, so that a leak of either shows.
			for _, key := range []string{"bytes:1500000", strings.Repeat("k", 1500000)} {
				last := step{call: func(ctx context.Context, c *grpc.ClientConn) seen { return transfer(ctx, c, key) }}
				if r := n.take(c, p.link, last); r.code != codes.OK {
					t.Errorf("client %d: its connection no longer works: %v", i, r.seen)
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { clients.Wait(); close(done) }()
	for {
		select {
		case <-done:
			time.Sleep(10 * time.Second)
			synctest.Wait()
			sample(true)
			return results
		case <-time.After(20 * time.Millisecond):
			synctest.Wait()
			sample(false)
		}
	}
}

func (n *network) take(c *grpc.ClientConn, l link, st step) (r result) {
	n.sleepUntil(st.at)
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	if st.cancelAfter > 0 {
		defer time.AfterFunc(st.cancelAfter, cancel).Stop()
	}
	from := n.now()
	r.seen = st.call(ctx, c)
	r.took = n.now() - from
	for _, s := range l.stalls {
		r.took -= max(0, min(s.to, n.now())-max(s.from, from))
	}
	return r
}

// TestSlowLinks plays the same random scenario against this server and gRPC's own, in virtual time, over links
// that delay, throttle and stall, with random windows and cancellations. Each call must have the same outcome,
// small calls must take at most twice as long, memory must stay under the limit, and nothing may leak.
//
//longtest:long -links.seeds=4
//longtest:search
func TestSlowLinks(t *testing.T) {
	longtest.Skip(t)
	first := *firstSeed + longtest.FirstSeed()
	for seed := first; seed < first+longtest.Pick(2, *linkSeeds); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			plans := make([]clientPlan, 1+rng.IntN(3))
			for i := range plans {
				plans[i] = randomClient(rng)
			}
			var got, want [][]result
			peak := 0
			synctest.Test(t, func(t *testing.T) {
				s, memory := limited()
				got = play(t, s, plans, func(over bool) {
					bytes, calls := s.Buffered()
					if peak = max(peak, bytes); over && (calls > 0 || granted(memory) != 0) {
						t.Errorf("%d calls and %d bytes of the budget are left", calls, granted(memory))
					}
				})
			})
			synctest.Test(t, func(t *testing.T) {
				want = play(t, grpc.NewServer(grpc.MaxRecvMsgSize(requestMax),
					grpc.StaticStreamWindowSize(mib), grpc.StaticConnWindowSize(4*mib)), plans, func(bool) {})
			})
			if t.Logf("peak memory %d KiB", peak>>10); peak > memoryLimit {
				t.Errorf("the server held %d MiB", peak/mib)
			}
			for i := 0; i < len(plans) && got != nil && want != nil; i++ {
				compare(t, plans[i], got[i], want[i])
			}
		})
	}
}

func granted(memory *budget.Broker) (bytes int64) {
	all, _ := memory.Usage()
	for _, u := range all {
		bytes += u.Granted
	}
	return bytes
}

func compare(t *testing.T, p clientPlan, got, want []result) {
	var ours, theirs []time.Duration
	for i, st := range p.steps {
		a, b := got[i], want[i]
		if st.cancelAfter > 0 && (a.code == codes.Canceled || b.code == codes.Canceled) {
			continue // the cancellation races with the response
		}
		if a.code != b.code || a.text != b.text || !slices.Equal(a.answers, b.answers) {
			t.Errorf("%s at %v: %v, with gRPC's server %v", st.kind, st.at, a.seen, b.seen)
		}
		if st.kind == "small" {
			ours, theirs = append(ours, a.took), append(theirs, b.took)
		}
	}
	slices.Sort(ours)
	slices.Sort(theirs)
	for _, percentile := range []int{50, 90, 100} {
		i := (len(ours) - 1) * percentile / 100
		t.Logf("%v, window %d: p%d of small calls %v, with gRPC's server %v", p.link, p.window, percentile, ours[i], theirs[i])
		// A call finds the link either idle or busy, and the order of goroutines decides that for a few calls. So a
		// percentile can jump between two runs of the same server, and the reference is taken two calls further up.
		ref := theirs[min(i+2, len(theirs)-1)]
		// A call may have just missed a write. All calls that a stall has held up miss the same one, which shifts many
		// percentiles at once.
		const writeBytes = 32 << 10
		missedWrite := 2*time.Millisecond + writeBytes*time.Second/time.Duration(p.rate)
		if ours[i] > max(2*ref, ref+missedWrite) {
			t.Errorf("p%d of small calls is more than twice that of gRPC's server", percentile)
		}
	}
}

func wantCode(t *testing.T, what string, s seen, code codes.Code) {
	t.Helper()
	if s.code != code {
		t.Errorf("%s: %v, expected %v", what, status.Error(s.code, s.text), code)
	}
}
