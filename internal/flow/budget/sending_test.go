package budget

import (
	"context"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestResponses: in any order of calls, responses stay within the class and one overdraft, each gets its turn once the
// others are released, and nothing stays counted.
func TestResponses(t *testing.T) {
	const limit, largest = 32 << 20, 12 << 20
	values := [][]byte{make([]byte, 100<<10), make([]byte, 1<<20)}
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			b := New(limit)
			var streams sync.WaitGroup
			for i := range uint64(30) {
				rng := rand.New(rand.NewPCG(seed, i))
				send := func(ctx context.Context) {
					r := b.NewResponse(Party{User: "abc"[rng.IntN(3):]}, &Handoff{}, rng.IntN(2) == 0)
					defer r.Release()
					f := Footprint{Private: largest >> rng.IntN(11), Shared: values[rng.IntN(3):]}
					if !r.Add(f) {
						if r.Reserve(ctx, f.Bytes(), time.Now()) != nil {
							return
						}
						if !r.Add(f) {
							t.Errorf("seed %d: a reservation was refused", seed)
						}
						r.Trim()
					}
					if used := b.Granted(Watches); used > b.Most(Watches)+largest+2<<20 {
						t.Errorf("seed %d: %d bytes are in use", seed, used)
					}
					time.Sleep(time.Duration(rng.IntN(1000)) * time.Millisecond)
				}
				streams.Go(func() {
					for range 5 {
						send(t.Context())
						impatient, cancel := context.WithTimeout(t.Context(), time.Second)
						send(impatient)
						cancel()
					}
				})
			}
			streams.Wait()
			if b.Granted(Watches) != 0 || b.Waiting(Watches) != 0 || len(b.mu.sending.senders)+b.mu.sending.responsive.Len() > 0 {
				t.Fatalf("seed %d: %d bytes are still in use, and %d wait", seed, b.Granted(Watches), b.Waiting(Watches))
			}
		})
	}
}

// frozen is the Handoff.Ping of a client that never answers.
func frozen() <-chan struct{} { return nil }

// enqueue puts a response into the line until the test ends. The channel is closed at its turn.
func enqueue(t *testing.T, r *Response, bytes int64) <-chan struct{} {
	turn := make(chan struct{})
	go func() {
		if r.Reserve(t.Context(), bytes, time.Now()) == nil {
			close(turn)
		}
	}()
	synctest.Wait()
	return turn
}

// flood admits responses of 1 MiB until one has to wait. It returns the admitted ones.
func flood(t *testing.T, b *Broker, user string, slow bool) (admitted []*Response) {
	for {
		r := b.NewResponse(Party{User: user}, &Handoff{Conn: len(admitted), Ping: frozen}, slow)
		if !r.Add(Footprint{Private: 1 << 20}) {
			enqueue(t, r, 1<<20)
			return admitted
		}
		admitted = append(admitted, r)
	}
}

// TestResponseShares: a user holds what it leaves free, and its slow responses half of that. Others pass those that wait.
func TestResponseShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(256 << 20) // 112 MiB are for ordinary responses
		got := []int{
			len(flood(t, b, "a", true)), len(flood(t, b, "a", false)), len(flood(t, b, "b", true)), len(flood(t, b, "b", false)),
		}
		if want := []int{28, 28, 14, 14}; !slices.Equal(got, want) {
			t.Errorf("admitted %v MiB, want %v", got, want)
		}
		passed := 0
		for b.NewResponse(Party{User: "a"}, &Handoff{}, true).Add(Footprint{Private: 64 << 10}) {
			passed++
		}
		if passed != 64 {
			t.Errorf("%d tiny responses have passed the line, want 4 MiB of them", passed)
		}
	})
}

// TestResponsesKeepTheirTurn: a response that fits does not pass a larger one of its user and lane.
func TestResponsesKeepTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(256 << 20)
		admitted := flood(t, b, "a", true)
		large := b.NewResponse(Party{User: "a"}, &Handoff{Ping: frozen}, true)
		turn := enqueue(t, large, 3<<20)
		admitted[0].Release()
		admitted[1].Release()
		if b.NewResponse(Party{User: "a"}, &Handoff{}, true).Add(Footprint{Private: 1 << 20}) {
			t.Error("a newcomer has passed the line")
		}
		admitted[2].Release()
		admitted[3].Release()
		<-turn
	})
}

// TestBypassLane: beside a full share, one response for each second passes the line, within an eighth of the memory.
func TestBypassLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(256 << 20)
		flood(t, b, "a", true)
		flood(t, b, "a", false)
		share := b.Granted(Watches)
		arrive := func(client *Handoff) *Response {
			r := b.NewResponse(Party{User: "a"}, client, true)
			enqueue(t, r, 1<<20)
			return r
		}
		expect := func(step string, want int64) {
			t.Helper()
			if got := (b.Granted(Watches) - share) >> 20; got != want {
				t.Errorf("%s: %d responses have passed the line, want %d", step, got, want)
			}
		}
		pong := make(chan struct{})
		first := arrive(&Handoff{Ping: func() <-chan struct{} { return pong }})
		expect("before the client has answered", 0)
		close(pong)
		synctest.Wait()
		expect("after it has answered", 1)
		arrive(&Handoff{})
		arrive(&Handoff{})
		expect("in the same second", 1)
		first.Release()
		expect("after the first was sent", 1)
		for range 30 {
			time.Sleep(time.Second)
			arrive(&Handoff{})
		}
		expect("in many seconds", 14)
	})
}

// TestBypassPassesLargeResponse: a response that is too large for the lane does not hold up its cohort.
func TestBypassPassesLargeResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(256 << 20)
		flood(t, b, "a", true)
		enqueue(t, b.NewResponse(Party{User: "a"}, &Handoff{}, true), 20<<20)
		select {
		case <-enqueue(t, b.NewResponse(Party{User: "a"}, &Handoff{}, true), 1<<20):
		default:
			t.Error("the small response waits")
		}
	})
}

// TestWakeCostIgnoresCohortSize: each release wakes the broker, so a cost per waiter would make a mass replay quadratic.
func TestWakeCostIgnoresCohortSize(t *testing.T) {
	wakeCost := func(waiters int) time.Duration {
		b := New(256 << 20)
		party := Party{User: "a"}
		for b.NewResponse(party, &Handoff{}, true).Add(Footprint{Private: 1 << 20}) {
		}
		ctx, cancel := context.WithCancel(t.Context())
		var streams sync.WaitGroup
		defer streams.Wait()
		defer cancel()
		requested := time.Now()
		for range waiters + 1 { // one of them bypasses the line
			streams.Go(func() { _ = b.NewResponse(party, &Handoff{}, true).Reserve(ctx, 1<<20, requested) })
		}
		for b.Waiting(Watches) < waiters {
			runtime.Gosched()
		}
		fastest := time.Hour // the minimum is not affected by a busy machine
		for range 1000 {
			began := time.Now()
			for range 10 {
				b.wake()
			}
			fastest = min(fastest, time.Since(began))
			runtime.Gosched()
		}
		return fastest
	}
	few, many := wakeCost(4), wakeCost(4000)
	if many > 10*max(few, time.Microsecond) {
		t.Errorf("waking takes %v with few waiters, and %v with many", few, many)
	}
}

// TestResponsesLeaveRoomForWrites: their memory shrinks while other classes hold much, and returns when those are done.
func TestResponsesLeaveRoomForWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(256 << 20)
		p := NewBuffers(b, 0)
		go p.Run(t.Context())
		b.Count(Connections, 168<<20)
		if n := len(flood(t, b, "a", false)); n != 20 {
			t.Errorf("admitted %d MiB, want half of the 40 that are free", n)
		}
		b.Count(Connections, -168<<20)
		p.Check()
		synctest.Wait()
		if b.Waiting(Watches) > 0 {
			t.Error("a response still waits")
		}
	})
}

// TestAwaited: only a response whose memory would let another one go counts as awaited.
func TestAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(256 << 20)
		admit := func(user string, bytes int64) *Response {
			r := b.NewResponse(Party{User: user}, &Handoff{Ping: frozen}, false)
			if !r.Add(Footprint{Private: bytes}) {
				enqueue(t, r, bytes)
			}
			return r
		}
		responses := map[string]*Response{"prompt": admit("a", 1<<20), "other": admit("b", 30<<20), "overdraft": admit("c", 100<<20)}
		check := func(step string, want ...string) {
			t.Helper()
			for name, r := range responses {
				if got := r.Awaited(false); got != slices.Contains(want, name) {
					t.Errorf("%s: %s is awaited: %v", step, name, got)
				}
			}
		}
		check("nobody waits")
		responses["slow"] = flood(t, b, "a", true)[0]
		check("a slow one waits", "slow")
		flood(t, b, "a", false)
		responses["express"] = admit("a", 64<<10)
		check("a prompt one waits", "slow", "prompt")
		admit("d", 200<<20)
		check("one exceeds the class", "slow", "prompt", "overdraft")
		admit("e", 40<<20)
		check("others have left too little", "slow", "prompt", "overdraft", "other")
	})
}
