package tasks

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// goroutineOf returns the ID of the goroutine on which a pool runs its next function.
func goroutineOf(p *Pool) (id string) {
	p.Run(func() {
		trace := make([]byte, 64)
		runtime.Stack(trace, false)
		id = strings.Fields(string(trace))[1]
	})
	synctest.Wait()
	return id
}

func TestPoolReusesWorkersUntilIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool()
		defer p.Close()
		first := goroutineOf(p)
		for range 3 {
			time.Sleep(poolIdle / 2)
			if next := goroutineOf(p); next != first {
				t.Errorf("goroutine %s ran the work, although %s was idle", next, first)
			}
		}
		time.Sleep(2 * poolIdle)
		if goroutineOf(p) == first {
			t.Error("an idle worker did not exit")
		}
	})
}

func TestPoolNeitherQueuesNorDropsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, begun := NewPool(), time.Now()
		for range 10 {
			p.Run(func() { time.Sleep(time.Second) })
		}
		p.Close()
		if took := time.Since(begun); took != time.Second {
			t.Errorf("Close returned after %v, want 1s", took)
		}
		if goroutineOf(p) == "" {
			t.Error("a closed pool dropped its work")
		}
		p.Close()
	})
}
