package router

import (
	"testing"
	"time"
)

func TestDelayClass(t *testing.T) {
	const ms = time.Millisecond
	var d delayClass
	now := time.Now()
	for _, step := range []struct {
		name              string
		after, wait, rest time.Duration
		want              int
	}{
		{"an ordinary sync", 0, 5 * ms, ms / 10, 0},
		{"everything is slow", 0, 200 * ms, 100 * ms, 0},
		{"distant followers", 0, 80 * ms, ms, 2},
		{"a shorter wait", delayMemory / 2, 10 * ms, ms, 2},
		{"recovered", delayMemory / 2, 0, ms, 0},
	} {
		now = now.Add(step.after)
		if d.observe(now, step.wait, step.rest); d.at(now) != step.want {
			t.Errorf("%s: class %d, want %d", step.name, d.at(now), step.want)
		}
	}
}
