package vouch

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestQuietVoterLiftsNoThrottle: only the busy voter itself, or its silence, ends the interval that it has asked for.
func TestQuietVoterLiftsNoThrottle(t *testing.T) {
	const busy, quiet ids.NodeID = 1, 2
	for name, c := range map[string]struct {
		voter     ids.NodeID
		after     time.Duration
		throttled bool
	}{
		"another voter":        {voter: quiet, throttled: true},
		"another voter, later": {voter: quiet, after: throttleHolds},
		"the same voter":       {voter: busy},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := NewProver(Config{})
				defer p.Close()
				p.Throttle(busy, 10*time.Millisecond)
				time.Sleep(c.after)
				p.Throttle(c.voter, 0)

				p.mu.Lock()
				defer p.mu.Unlock()
				p.mu.window.Sent()
				if got := p.mu.window.Throttled(1); got != c.throttled {
					t.Errorf("throttled is %v, want %v", got, c.throttled)
				}
			})
		})
	}
}
