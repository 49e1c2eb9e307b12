package budget

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

const mib = 1 << 20

var bg = context.Background()

// must takes memory that has to be there at once.
func must(t *testing.T, b *Broker, c Class, f Flow, bytes int64) Grant {
	t.Helper()
	begun := time.Now()
	g, err := b.Take(bg, c, f, bytes)
	if err != nil || time.Since(begun) > 0 {
		t.Fatalf("%v of %d bytes: %v after %v", c, bytes, err, time.Since(begun))
	}
	return g
}

// refused checks that a request is refused after a time.
func refused(t *testing.T, b *Broker, c Class, f Flow, bytes int64, after time.Duration) *RefusedError {
	t.Helper()
	begun := time.Now()
	g, err := b.Take(bg, c, f, bytes)
	var why *RefusedError
	if !errors.As(err, &why) || time.Since(begun) != after {
		t.Fatalf("%v of %d bytes: %+v %v after %v, want a refusal after %v",
			c, bytes, g, err, time.Since(begun), after)
	}
	return why
}

// atRest checks that everything was given back.
func atRest(t *testing.T, b *Broker) {
	t.Helper()
	all, flows := b.Usage()
	for _, u := range all {
		if u.Granted != 0 || u.Waiting != 0 {
			t.Errorf("at rest %v has %d bytes and %d that wait", u.Class, u.Granted, u.Waiting)
		}
	}
	if len(flows) > 0 || b.waiting.Load() != 0 || b.mu.above != 0 {
		t.Errorf(
			"at rest there are flows %+v, %d wait, above the share: %d", flows, b.waiting.Load(), b.mu.above,
		)
	}
}

func bubble(t *testing.T, limit int64, f func(t *testing.T, b *Broker)) {
	synctest.Test(t, func(t *testing.T) {
		b := New(limit)
		f(t, b)
		synctest.Wait()
		atRest(t, b)
	})
}

// TestLowerClassesLeaveSpace fills all that the lower classes may have. Writes and small reads do not notice.
func TestLowerClassesLeaveSpace(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		var held []Grant
		for _, c := range []Class{Backups, Lists, CatchUps, Watches, Pieces} {
			for {
				g := Grant{broker: b, class: c}
				if !g.More(mib) {
					break
				}
				held = append(held, g)
			}
		}
		if n := len(held); n < 120 {
			t.Fatalf("the lower classes have only %d MiB", n)
		}
		// The writes take more than their reserve, which they would get in any case.
		held = append(held, must(t, b, Writes, Flow{}, 6*mib), must(t, b, Reads, Flow{}, 4*mib))
		for i := range held {
			held[i].Done()
		}
	})
}

// TestWaitThenRefuse: a write waits for a second, gets what is given back meanwhile, and is refused
// otherwise.
func TestWaitThenRefuse(t *testing.T) {
	bubble(t, 16*mib, func(t *testing.T, b *Broker) {
		g := must(t, b, Writes, Flow{}, 14*mib)
		if why := refused(t, b, Writes, Flow{}, mib, time.Second); why.Large || why.Granted != 14*mib {
			t.Errorf("refused with %+v", why)
		}
		time.AfterFunc(time.Second/2, g.Done)
		begun := time.Now()
		late, err := b.Take(bg, Writes, Flow{}, mib)
		if err != nil || time.Since(begun) != time.Second/2 {
			t.Fatalf("%v after %v", err, time.Since(begun))
		}
		late.Done()
	})
}

// TestNothingRefusedWithSpace: requests wait in turn, but none behind one that is too large for now.
func TestNothingRefusedWithSpace(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		a := must(t, b, Lists, Flow{Client: "a"}, 60*mib)
		var wg sync.WaitGroup
		wg.Go(func() {
			refused(t, b, Lists, Flow{Client: "b"}, 100*mib, 5*time.Second)
		})
		synctest.Wait()
		for i := range 20 { // whichever queue they are in
			small := must(t, b, Lists, Flow{Client: fmt.Sprint(i)}, 10*mib)
			small.Done()
		}
		wg.Wait()
		a.Done()
	})
}

// TestLargeListGetsItsTurn: smaller lists go before a larger one for a while only.
func TestLargeListGetsItsTurn(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		var wg sync.WaitGroup
		var stop atomic.Bool
		for i := range 8 { // always enough of them to fill the share
			wg.Go(func() {
				f := Flow{Client: fmt.Sprint("small ", i)}
				for !stop.Load() {
					g, err := b.Take(bg, Lists, f, 20*mib)
					if err != nil {
						t.Error(err)
						return
					}
					time.Sleep(time.Duration(100+i) * time.Millisecond)
					g.Done()
				}
			})
		}
		time.Sleep(10 * time.Millisecond)
		g, err := b.Take(bg, Lists, Flow{Client: "large"}, 100*mib)
		if err != nil {
			t.Error(err)
		}
		stop.Store(true)
		g.Done()
		wg.Wait()
	})
}

// TestTwoListsNeedMore: two lists have half of their share each, and need more. One exceeds the share, the
// other is told at once to begin again.
func TestTwoListsNeedMore(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		x, y := must(t, b, Lists, Flow{}, 40*mib), must(t, b, Lists, Flow{}, 40*mib)
		if !x.More(20*mib) || !x.More(10*mib) {
			t.Fatal("the first list does not get more")
		}
		if y.More(50 * mib) {
			t.Fatal("the lists have more than there is")
		}
		y.Done()
		time.AfterFunc(time.Second, x.Done)
		y, err := b.Take(bg, Lists, Flow{}, 80*mib)
		if err != nil {
			t.Fatal(err)
		}
		y.Done()
	})
}

// TestOneListAboveShare: one list exceeds the share of lists. The others go on within theirs.
func TestOneListAboveShare(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		x, y := must(t, b, Lists, Flow{}, 70*mib), must(t, b, Lists, Flow{}, 20*mib)
		if x.More(11 * mib) {
			t.Fatal("two lists exceed the share")
		}
		if !x.More(10*mib) || !y.More(20*mib) {
			t.Fatal("a list within its share does not get more")
		}
		x.Done()
		y.Done()
	})
}

// TestTooLarge: a list that can never fit is refused at once, and told so.
func TestTooLarge(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		if why := refused(t, b, Lists, Flow{}, 121*mib, 0); !why.Large {
			t.Errorf("refused with %+v", why)
		}
		g := must(t, b, Lists, Flow{}, 120*mib)
		g.Done()
	})
}

// TestPiecesDependOnNothing: pieces for other nodes are read however much this node has given out.
func TestPiecesDependOnNothing(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		b.Count(System, 1000*mib)
		g := must(t, b, Pieces, Flow{}, 8*mib)
		var wg sync.WaitGroup
		wg.Go(func() { // they wait only for each other
			h, err := b.Take(bg, Pieces, Flow{}, 16*mib)
			if err != nil {
				t.Error(err)
			}
			h.Done()
		})
		time.Sleep(time.Minute)
		g.Done()
		wg.Wait()
		b.Count(System, -1000*mib)
	})
}

// TestGivenUpInQueue: a client that gives up in the queue leaves its place at once, and those behind move up.
func TestGivenUpInQueue(t *testing.T) {
	for _, c := range []Class{Writes, Lists, Backups} {
		bubble(t, 160*mib, func(t *testing.T, b *Broker) {
			most := b.Most(c)
			g := must(t, b, c, Flow{}, most-3*mib)
			ctx, cancel := context.WithCancel(bg)
			var wg sync.WaitGroup
			wg.Go(func() {
				if _, err := b.Take(ctx, c, Flow{}, 4*mib); !errors.Is(err, context.Canceled) {
					t.Errorf("%v: %v", c, err)
				}
			})
			time.Sleep(passFor / 2)
			wg.Go(func() {
				time.Sleep(passFor / 4)
				cancel()
			})
			second := make(chan time.Duration, 1)
			begun := time.Now()
			wg.Go(func() {
				h, err := b.Take(bg, c, Flow{}, 2*mib)
				if err != nil {
					t.Errorf("%v: %v", c, err)
				}
				second <- time.Since(begun)
				h.Done()
			})
			wg.Wait()
			if took := <-second; took > passFor/4 {
				t.Errorf("%v: the next one waited for %v", c, took)
			}
			g.Done()
		})
	}
}

// TestThousandLists: a thousand clients list the same at once. Others get their turns between them, and what
// is refused was refused for want of memory alone.
func TestThousandLists(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		var wg sync.WaitGroup
		var mu sync.Mutex
		served := 0
		for range 1000 {
			wg.Go(func() {
				g, err := b.Take(bg, Lists, FlowOf("10.0.0.1", []byte("/registry/pods/")), 10*mib)
				if err != nil {
					return
				}
				time.Sleep(100 * time.Millisecond)
				g.Done()
				mu.Lock()
				defer mu.Unlock()
				served++
			})
		}
		time.Sleep(time.Second)
		for range 10 {
			begun := time.Now()
			g, err := b.Take(bg, Lists, FlowOf("10.0.0.1", []byte("/registry/leases/")), mib)
			if took := time.Since(begun); err != nil || took > 200*time.Millisecond {
				t.Errorf("a list of another kind: %v after %v", err, took)
			}
			g.Done()
		}
		wg.Wait()
		if served < 390 { // 8 at a time, for 5 s
			t.Errorf("only %d of 1000 lists were served", served)
		}
	})
}

// TestHalfOfTheTime: a list waits no longer than half of the time that its client has.
func TestHalfOfTheTime(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		g := must(t, b, Lists, Flow{}, 120*mib)
		ctx, cancel := context.WithTimeout(bg, 2*time.Second)
		defer cancel()
		begun := time.Now()
		_, err := b.Take(ctx, Lists, Flow{}, mib)
		if took := time.Since(begun); !errors.As(err, new(*RefusedError)) || took != time.Second {
			t.Errorf("%v after %v", err, took)
		}
		g.Done()
	})
}

// TestWaitingWritesBounded: writes that wait are in memory already, so only some may wait.
func TestWaitingWritesBounded(t *testing.T) {
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		g := must(t, b, Writes, Flow{}, 140*mib)
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { refused(t, b, Writes, Flow{}, mib, time.Second) })
		}
		synctest.Wait()
		refused(t, b, Writes, Flow{}, mib, 0)
		wg.Wait()
		g.Done()
	})
}

func TestSegments(t *testing.T) {
	for key, want := range map[string]string{
		"/registry/pods/default/a": "/registry/pods/", "/registry/pods/": "/registry/pods/",
		"/registry/pods": "/registry/pods", "a/b/c": "a/b/", "a": "a", "": "", "\x00": "\x00",
	} {
		if got := segments([]byte(key)); got != want {
			t.Errorf("%q: %q, want %q", key, got, want)
		}
	}
}

// TestWithoutLimit: without a limit, and without a broker, nothing ever waits.
func TestWithoutLimit(t *testing.T) {
	for _, b := range []*Broker{nil, New(0)} {
		synctest.Test(t, func(t *testing.T) {
			for c := range Class(classes) {
				g := must(t, b, c, Flow{}, 1<<50)
				if !g.More(1<<50) || !b.Try(c, 1<<50) {
					t.Errorf("%v: refused without a limit", c)
				}
				b.Count(c, -1<<50)
				g.Done()
			}
			if b != nil {
				atRest(t, b)
			}
		})
	}
}

var seed = flag.Uint64("budget.seed", 0, "repeats a random run")

// TestModel has random requests of all classes. The sums never exceed their bounds, everything is given back,
// and no request is refused that would have fitted all the time.
func TestModel(t *testing.T) {
	s := *seed
	if s == 0 {
		s = longtest.NextSeed(t)
	}
	t.Logf("-budget.seed=%d", s)
	bubble(t, 160*mib, func(t *testing.T, b *Broker) {
		var wg sync.WaitGroup
		var sums [classes]atomic.Int64 // of what the requests hold
		hold := func(c Class, bytes int64) {
			sums[c].Add(bytes)
			all := int64(0)
			for c := range sums {
				all += sums[c].Load()
			}
			if all > 160*mib || sums[Lists].Load() > 120*mib {
				t.Errorf("%d bytes are given out, %d of them to lists", all, sums[Lists].Load())
			}
		}
		for i := range 200 {
			rng := rand.New(rand.NewPCG(s, uint64(i)))
			wg.Go(func() {
				for range 50 {
					c := []Class{Writes, Reads, CatchUps, Pieces, Lists, Lists, Backups}[rng.IntN(7)]
					ctx, cancel := context.WithTimeout(bg, time.Duration(rng.IntN(20)+1)*time.Second/2)
					g, err := b.Take(ctx, c, Flow{Client: fmt.Sprint(i % 7)}, rng.Int64N(8*mib))
					if err == nil {
						hold(c, g.Bytes())
						time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond)
						if more := rng.Int64N(16 * mib); rng.IntN(3) == 0 && g.More(more) {
							hold(c, more)
						}
						time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond)
						half := g.Bytes() / 2
						sums[c].Add(-half)
						g.Return(half)
						sums[c].Add(-g.Bytes())
						g.Done()
					}
					cancel()
				}
			})
		}
		wg.Wait()
	})
}

// BenchmarkTake measures what each small request pays.
func BenchmarkTake(b *testing.B) {
	broker := New(1 << 30)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			g, err := broker.Take(bg, Writes, Flow{}, 4096)
			if err != nil {
				b.Error(err)
				return
			}
			g.Done()
		}
	})
}
