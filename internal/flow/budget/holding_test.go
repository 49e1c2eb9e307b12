package budget

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestHoldingsAreMaxMinFair: whatever the order of arrival, a user ends with all that it wants, or as much as any other.
func TestHoldingsAreMaxMinFair(t *testing.T) {
	for n := range uint64(50) {
		seed := longtest.FirstSeed() + n
		rng, b := rand.New(rand.NewPCG(seed, 0)), New(256*mib)
		wants, evictions := map[string]int{}, 0
		var all []*Holding
		open := func(user string) {
			var h *Holding
			h = b.NewHolding(Connections, Party{Host: "host"}, func(int64) { evictions++; h.Close() })
			h.Move(Party{User: user})
			_ = h.Take(mib)
			all = append(all, h)
		}
		for i := range 2 + rng.IntN(8) {
			user := fmt.Sprint(i)
			wants[user] = 1 + rng.IntN(1<<rng.IntN(9))
			for range wants[user] {
				open(user)
			}
		}
		held, before := b.Holders(Connections), evictions
		for user, want := range wants {
			if held[user] == want {
				continue
			}
			open(user)
			for _, other := range held {
				if other > held[user]+1 || evictions > before || b.used[Connections].granted.Load() != b.Most(Connections) {
					t.Fatalf("seed %d: users want %v and hold %v; a retry evicted %d", seed, wants, held, evictions-before)
				}
			}
		}
		for _, h := range all {
			h.Close()
		}
		if atRest(t, b); len(b.ledgers[Connections].accounts) > 0 {
			t.Errorf("seed %d: accounts remain", seed)
		}
	}
}

func TestPendingEvictionsAreBounded(t *testing.T) {
	b := New(256 * mib)
	b.NewHolding(Watchers, Party{User: "stuck"}, func(int64) {}).Count(64 * mib)
	other, taken := b.NewHolding(Watchers, Party{User: "other"}, nil), 0
	for other.Take(mib) == nil {
		taken++
	}
	if taken != 64/overdraft {
		t.Errorf("%d MiB were granted above the share", taken)
	}
}

// TestUsersTakeTurns: a flood with many prefixes, which also fills the queue of writes, neither delays nor excludes others.
func TestUsersTakeTurns(t *testing.T) {
	for _, c := range []Class{Writes, Reads, Lists} {
		bubble(t, 160*mib, func(t *testing.T, b *Broker) {
			const each = 100 * time.Millisecond
			full := b.Hold(System, Flow{}, b.share(table[c].below)-mib)
			defer full.Done()
			var wg sync.WaitGroup
			defer wg.Wait()
			for i := range 200 {
				wg.Go(func() {
					g, _ := b.Take(bg, c, Flow{"flood", fmt.Sprint(i)}, mib)
					time.Sleep(each)
					g.Done()
				})
			}
			synctest.Wait()
			begun := time.Now()
			g, err := b.Take(bg, c, Flow{Client: "quiet"}, mib)
			if g.Done(); err != nil || time.Since(begun) > 3*each {
				t.Errorf("%v: %v after %v", c, err, time.Since(begun))
			}
		})
	}
}

func TestVitalStreamsWithoutAuth(t *testing.T) {
	b := New(256 * mib)
	b.NewHolding(Streams, Party{}, func(int64) { t.Error("a stream was evicted") }).Count(b.Most(Streams))
	vital := b.NewHolding(Streams, Party{Vital: true}, nil)
	if err := vital.Take(b.Most(Streams) / overdraft / 2); err != nil || vital.Take(1) == nil {
		t.Errorf("vital streams do not get half of the overdraft: %v", err)
	}
}

func TestPendingOverdraftEvictsNone(t *testing.T) {
	b, evicted := New(256*mib), int64(0)
	open := func(user string) *Holding {
		return b.NewHolding(Watchers, Party{User: user}, func(n int64) { evicted += n })
	}
	large, small, refused := open("large"), open("small"), open("refused")
	large.Count(b.Most(Watchers) - 100)
	small.Count(100)
	if err := refused.Reserve(200); err != nil {
		t.Fatal(err)
	}
	if small.MakeRoom(100); evicted != 0 {
		t.Fatalf("a holding that fitted evicted %d bytes", evicted)
	}
	refused.Release(100)
	refused.Close()
	small.Count(100)
	if small.MakeRoom(100); evicted != 100 {
		t.Errorf("an overdraft of 100 bytes evicted %d", evicted)
	}
}
