package connlimit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
)

func TestLoginDelayIsBounded(t *testing.T) {
	cpu.Simulate(func() (used, cpus float64) { return 1, 1 })
	defer cpu.Simulate(nil)
	synctest.Test(t, func(t *testing.T) {
		a := arrivals{refilled: map[string]time.Time{}}
		var longest time.Duration
		for range 50_000 {
			longest = max(longest, a.reserve("flood", time.Second))
		}
		time.Sleep(time.Second + clientInterval)
		if after := a.reserve("flood", time.Second); longest != time.Second || after > 0 {
			t.Errorf("logins waited up to %v, and %v after the flood", longest, after)
		}
		time.Sleep(time.Minute)
		if a.reserve("quiet", time.Second); len(a.refilled) != 1 {
			t.Errorf("idle users remain: %v", a.refilled)
		}
	})
}
