package multiraft

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTurnTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, turns := range [][]time.Duration{{time.Millisecond}, {time.Microsecond, time.Millisecond}} {
			var timer turnTimer
			var counted time.Duration
			began := time.Now()
			for i := range 2000 {
				counted += timer.run(func() { time.Sleep(turns[i%len(turns)]) })
			}
			if took := time.Since(began); (counted - took).Abs() > took/10 {
				t.Errorf("turns of %v: counted %v of %v", turns, counted, took)
			}
		}
	})
}
