package inflight

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const target, waitMax = time.Second / 2, 7 * time.Second

type clientKey struct{}

// world runs callers against gates in virtual time, and checks at the end that these hold nothing.
type world struct {
	ctx     context.Context
	callers sync.WaitGroup
	gates   []*Gate
}

func simulate(t *testing.T, test func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		w := &world{ctx: ctx}
		test(t, w)
		cancel()
		w.callers.Wait()
		for _, g := range w.gates {
			for name, u := range g.users.byName.Range {
				if u := u.(*user); u.load.Load() != 0 || u.queuedBytes != 0 || g.mu.queuedUsers != 0 {
					t.Errorf("user %s has a load or a queue at the end", name)
				}
			}
			classes, _ := g.cfg.Memory.Usage()
			left := [...]int64{g.load.Load(), int64(g.mu.busy), int64(g.mu.queues), g.mu.queuedBytes, classes[budget.Writes].Granted}
			if left != [len(left)]int64{} {
				t.Errorf("load, lanes, queues, queued bytes and memory at the end: %v", left)
			}
		}
	})
}

func (w *world) gate(memory int64) *Gate {
	client := func(ctx context.Context) string { return ctx.Value(clientKey{}).(string) }
	user := func(ctx context.Context) string { // a client is "user/connection", or has no user
		name, _ := ctx.Value(clientKey{}).(string)
		return name[:strings.Index(name, "/")+1]
	}
	g := New(Config{Target: target, WaitMax: waitMax, Client: client, User: user, Memory: budget.New(memory)})
	w.gates = append(w.gates, g)
	return g
}

// load is a kind of request, with its results.
type load struct {
	client  string
	on      ids.RangeID
	leads   bool // the gate is on the saturated leader
	cost    int64
	timeout time.Duration // 0: none
	latency func() time.Duration

	served, full, late atomic.Int64
}

func fixed(d time.Duration) func() time.Duration { return func() time.Duration { return d } }

// serial models a server that takes one request at a time, even if its client has left.
func serial(each time.Duration) func() time.Duration {
	var mu sync.Mutex
	free := time.Now()
	return func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		wait := max(time.Until(free), 0) + each
		free = time.Now().Add(wait)
		return wait
	}
}

func (w *world) start(g *Gate, callers int, l *load) *load {
	for range callers {
		w.callers.Go(func() {
			for w.ctx.Err() == nil {
				l.send(context.WithValue(w.ctx, clientKey{}, l.client), g)
			}
		})
	}
	synctest.Wait()
	return l
}

func (l *load) send(ctx context.Context, g *Gate) {
	if l.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, l.timeout)
		defer cancel()
	}
	ticket, err := g.Admit(ctx, l.cost, 0, func() Lane { return Lane{Range: l.on, Local: l.leads, Bottleneck: l.leads} })
	switch {
	case errors.Is(err, ErrFull):
		l.full.Add(1)
		clock.Sleep(ctx, time.Second)
	case errors.Is(err, ErrLate):
		l.late.Add(1)
	case err == nil:
		if d := l.latency(); clock.Sleep(ctx, min(d, waitMax)) && d < waitMax {
			l.served.Add(1)
			ticket.Done(nil)
		} else {
			ticket.Done(context.DeadlineExceeded)
		}
	}
}

// TestGoodput: several nodes send one server twice what it can serve before the requests time out.
func TestGoodput(t *testing.T) {
	for n := range uint64(longtest.Pick(3, 12)) {
		seed := longtest.FirstSeed() + n
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				rng := rand.New(rand.NewPCG(seed, 0))
				nodes, rate := 1+rng.IntN(4), 60+rng.IntN(60)
				timeout := []time.Duration{time.Second, 3 * time.Second, waitMax}[seed%3]
				l := &load{cost: 32 << rng.IntN(3), timeout: timeout, latency: serial(time.Second / time.Duration(rate))}
				for range nodes {
					w.start(w.gate(0), 2*rate*int(timeout.Seconds())/nodes, l)
				}
				time.Sleep(10 * time.Second)
				l.served.Store(0)
				time.Sleep(10 * time.Second)
				if got, backlog := int(l.served.Load()/10), l.latency(); got < rate*9/10 || backlog > 2*target {
					t.Errorf("served %d of %d per second, with a backlog of %v", got, rate, backlog)
				}
			})
		})
	}
}

// TestManyNodesOneServer: the minimum windows alone would be more than the server can finish. They also keep its latency
// above the target, so requests must leave the queue with more time to spare.
func TestManyNodesOneServer(t *testing.T) {
	for timeout, least := range map[time.Duration]int64{0: 900, 3 * time.Second: 700} {
		simulate(t, func(t *testing.T, w *world) {
			l := &load{cost: 16, timeout: timeout, latency: serial(10 * time.Millisecond)}
			for range 20 {
				w.start(w.gate(0), 80, l)
				time.Sleep(waitMax / 20)
			}
			time.Sleep(30 * time.Second)
			l.served.Store(0)
			time.Sleep(10 * time.Second)
			if got := l.served.Load(); got < least {
				t.Errorf("timeout %v: served %d of 1000 requests, with a backlog of %v", timeout, got, l.latency())
			}
		})
	}
}

// TestSlowRangeDoesNotSpeedUpRetries: each rejection costs CPU time, so their rate must not rise with the latency.
func TestSlowRangeDoesNotSpeedUpRetries(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const callers, timeout, rounds = 300, 5 * time.Second, 6
		l := w.start(w.gate(0), callers, &load{cost: 64, timeout: timeout, latency: fixed(2 * time.Second)})
		time.Sleep(rounds * timeout)
		if got := l.late.Load(); got < callers*(rounds-1) || got > callers*(rounds+1) {
			t.Errorf("%d callers were rejected %d times in %d timeouts", callers, got, rounds)
		}
	})
}

func TestWindowFollowsCapacity(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var slow atomic.Bool
		server := serial(10 * time.Millisecond)
		l := w.start(w.gate(0), 400, &load{cost: 16, latency: func() time.Duration {
			if slow.Load() {
				return server()
			}
			return 100 * time.Millisecond
		}})
		time.Sleep(time.Second + time.Millisecond)
		l.served.Store(0)
		time.Sleep(time.Second)
		if got := l.served.Load(); got != 4000 {
			t.Errorf("served %d of 4000 requests without a bottleneck", got)
		}
		slow.Store(true)
		time.Sleep(30 * time.Second)
		if backlog := server(); backlog > 2*target || l.late.Load() > 0 {
			t.Errorf("the backlog is %v, and %d requests were rejected", backlog, l.late.Load())
		}
	})
}

// TestStuckRangeDelaysNoOther: its requests fill the window and the memory for queues, and come from the same client.
func TestStuckRangeDelaysNoOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g := w.gate(32 << 20)
		stuck := w.start(g, 1000, &load{on: 1, cost: 16, latency: fixed(time.Hour)})
		healthy := w.start(g, 30, &load{on: 2, cost: 16, latency: fixed(100 * time.Millisecond)})
		time.Sleep(10 * time.Second)
		if served, full := healthy.served.Load(), healthy.full.Load(); served < 2900 || full > 0 {
			t.Errorf("the healthy range served %d of 3000 requests, and %d found no memory", served, full)
		}
		if stuck.full.Load() == 0 || stuck.late.Load() == 0 {
			t.Errorf("the stuck queue was full %d times, and timed out %d times", stuck.full.Load(), stuck.late.Load())
		}
	})
}

func TestClientsTakeTurns(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g, server := w.gate(0), serial(10*time.Millisecond)
		w.start(g, 1000, &load{client: "flood", cost: 16, latency: server})
		probe := w.start(g, 1, &load{client: "probe", cost: 1, timeout: 2 * time.Second, latency: server})
		time.Sleep(10 * time.Second)
		if probe.served.Load() < 10 || probe.late.Load() > 0 {
			t.Errorf("%d probes were served, and %d rejected", probe.served.Load(), probe.late.Load())
		}
	})
}

func TestBlockedRequestsLeaveTheWindow(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g := w.gate(0)
		w.start(g, 40, &load{cost: 16, latency: fixed(time.Hour)})
		other := w.start(g, 1, &load{cost: 1, latency: fixed(target / 2)})
		time.Sleep((2*periodTargets + 1) * target)
		if other.served.Load() == 0 {
			t.Error("requests for one blocked key hold up their range")
		}
	})
}

func TestIdleLanesAreDeleted(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g := w.gate(0)
		heavy, _ := g.TryAdmit(w.ctx, int64(lightLoad.Get()), nil)
		defer heavy.Cancel()
		for id := range ids.RangeID(100) {
			ticket, _ := g.TryAdmit(w.ctx, 1, func() Lane { return Lane{Range: id} })
			ticket.Done(nil)
			time.Sleep(waitMax)
		}
		if n := len(g.mu.lanes); n > 3 {
			t.Errorf("%d lanes remain", n)
		}
	})
}

// TestDistantRangeIsNotThrottled: requests take much of their timeout, however few are in flight.
func TestDistantRangeIsNotThrottled(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		l := w.start(w.gate(0), 100, &load{cost: 16, timeout: time.Second, latency: fixed(300 * time.Millisecond)})
		time.Sleep(5 * time.Second)
		l.served.Store(0)
		time.Sleep(3 * time.Second)
		if got := l.served.Load(); got < 900 {
			t.Errorf("served %d of 1000 requests", got)
		}
	})
}

// TestWaitersEndOnce races admission with cancellation, timeouts and full queues.
func TestWaitersEndOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g, rng := w.gate(4<<20), rand.New(rand.NewPCG(longtest.FirstSeed(), 0))
		delay := func(steps int) time.Duration { return time.Duration(rng.IntN(steps)) * target }
		results := make(chan error, 2000)
		for range cap(results) / 2 {
			ctx, cancel := context.WithTimeout(context.WithValue(w.ctx, clientKey{}, ""), delay(10))
			time.AfterFunc(delay(20), cancel)
			latency := delay(3)
			waiter := g.NewWaiter(ctx, 0, func(f func()) { go f() }, func(ticket Ticket, err error) {
				results <- err
				time.AfterFunc(latency, ticket.Cancel)
			})
			context.AfterFunc(ctx, waiter.Ended)
			time.AfterFunc(delay(4), func() { waiter.Enqueue(16, Lane{}) })
		}
		time.Sleep(time.Minute)
		ended, counts := len(results), map[error]int{}
		for range ended {
			counts[<-results]++
		}
		if ended != cap(results)/2 || len(counts) != 5 {
			t.Errorf("seed %d: %d results: %v", longtest.FirstSeed(), ended, counts)
		}
	})
}

// TestNearNodeStarvesNoOther: the server could serve all callers within four seconds.
func TestNearNodeStarvesNoOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := serial(10 * time.Millisecond)
		near := w.start(w.gate(0), 200, &load{cost: 64, latency: server})
		far := w.start(w.gate(0), 200, &load{cost: 64, latency: func() time.Duration { return server() + target/4 }})
		time.Sleep(20 * time.Second)
		far.late.Store(0)
		time.Sleep(20 * time.Second)
		if n, f := near.served.Load(), far.served.Load(); n > 3*f || far.late.Load() > 0 {
			t.Errorf("served %d near and %d far requests, and rejected %d", n, f, far.late.Load())
		}
	})
}

// TestLeadersOwnGetsLeaveShortQueue: the claims of other nodes wait in that queue.
func TestLeadersOwnGetsLeaveShortQueue(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := serial(10 * time.Millisecond)
		l := w.start(w.gate(0), 200, &load{leads: true, cost: 16, latency: server})
		time.Sleep(10 * time.Second)
		if served, backlog := l.served.Load(), server(); served < 990 || backlog > target/2 {
			t.Errorf("served %d of 1000 gets, with a backlog of %v", served, backlog)
		}
	})
}
