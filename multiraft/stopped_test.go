package multiraft

import (
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
)

// TestStoppedReplicaDoesNotVouch: its disk may have been rolled back to before a vote.
func TestStoppedReplicaDoesNotVouch(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		n := c.followers[0]
		g := n.host.Group(c.r)
		expect := func(running bool) {
			t.Helper()
			replica, term, promises := g.Promise()
			var responds bool
			n.host.HandleProve(c.first.id, vouch.EncodeRequest(c.r, replica), func(_ []byte, err error) { responds = err == nil })
			got := [...]bool{!g.Status().Stopped, promises, responds, n.host.Vouches(c.r, replica, term)}
			if got != [...]bool{running, running, running, running} {
				t.Errorf("running, Promise, HandleProve, Vouches: %v, want all %v", got, running)
			}
		}
		expect(true)
		// Without a panic, as for a log that is unreadable at startup. The next turn publishes the stop.
		n.inspect(c.r, func(g *Group, _ *machine) { g.stopCorrupt(errors.New("injected")) })
		g.Schedule()
		time.Sleep(time.Second)
		expect(false)
	})
}

// TestStoppedReplicaGauge: an alert depends on it, and must resolve once the replica is gone.
func TestStoppedReplicaGauge(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		n := c.followers[0]
		n.inspect(c.r, func(g *Group, _ *machine) { g.stopCorrupt(errors.New("injected")) })
		n.host.Group(c.r).Schedule()
		time.Sleep(time.Second)
		before := count(n.host.metrics.stopped)
		if err := n.host.Remove(c.r); err != nil {
			t.Fatal(err)
		}
		if after := count(n.host.metrics.stopped); before != 1 || after != 0 {
			t.Errorf("%v stopped replicas before the removal and %v after it, want 1 and 0", before, after)
		}
	})
}
