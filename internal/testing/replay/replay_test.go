//go:build replay

package replay

import (
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func run(t *testing.T, seed uint64, f func(*testing.T)) (r Result) {
	Begin(seed, "")
	defer func() { r = End() }()
	synctest.Test(t, f)
	return r
}

func TestSeedDeterminesRun(t *testing.T) {
	race := func(*testing.T) {
		var wg sync.WaitGroup
		var mu sync.Mutex
		byAddress := map[*[1 << 16]byte]uint64{} // large enough to start collections
		for i := range uint64(200) {
			wg.Go(func() {
				select {
				case <-time.After(time.Second):
					Record(nil, i)
				case <-time.After(time.Second):
				}
				mu.Lock()
				defer mu.Unlock()
				runtime.Gosched()
				byAddress[new([1 << 16]byte)] = i + rand.Uint64()
			})
		}
		wg.Wait()
		for _, v := range byAddress {
			Record(nil, v)
		}
	}
	seen := map[Result]bool{}
	for seed := range uint64(20) {
		first, second := run(t, seed, race), run(t, seed, race)
		if first != second || first.Leaks != 0 || seen[first] {
			t.Errorf("seed %d: got %+v and %+v, want one new result without leaks", seed, first, second)
		}
		seen[first] = true
	}
}

func TestPausedGroupRunsNothing(t *testing.T) {
	for seed := range uint64(20) {
		run(t, seed, func(t *testing.T) {
			g, start := NewGroup(), time.Now()
			ran, message := make(chan time.Duration, 4), make(chan struct{})
			report := func() { ran <- time.Since(start) }
			var mu sync.Mutex
			mu.Lock()
			g.Do(func() {
				time.AfterFunc(time.Second, report)
				go func() { <-message; report() }()
				go func() { time.Sleep(time.Second); mu.Unlock(); report() }()
			})
			go func() { mu.Lock(); defer mu.Unlock(); report() }() // must not stop time
			synctest.Wait()
			g.SetPaused(true)
			close(message)
			time.Sleep(time.Minute)
			g.SetPaused(false)
			for range cap(ran) {
				if at := <-ran; at != time.Minute {
					t.Errorf("seed %d: a goroutine ran at %v, want at the end of the pause", seed, at)
				}
			}
		})
	}
}
