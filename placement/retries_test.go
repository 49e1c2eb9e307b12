package placement

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// TestRetriesSlowDown plans once a second for an hour, while a step keeps failing.
func TestRetriesSlowDown(t *testing.T) {
	for scheduler, want := range map[string]int{balancer.Hot: 20, byOperator: 243, balancer.Repair: 3600} {
		sent, outcome := 0, errors.New("not now")
		s := stepWorld(func(balancer.Step) error { sent++; return outcome })
		plan := func() {
			c := s.cluster()
			for i := range c.Nodes {
				c.Nodes[i].Live, c.Nodes[i].Silent = true, 0
			}
			steps := balancer.MakePlan(c).Steps
			if scheduler != balancer.Hot {
				steps = []balancer.Step{{Kind: balancer.TransferLeader, Range: 3, Node: 2, Scheduler: scheduler}}
			}
			s.reports.ended.expire(c.Now)
			s.execute(t.Context(), steps, c.Settings.Effective())
			s.steps.Wait()
			s.cfg.Clock.(*clock.Virtual).Jump(time.Second)
		}
		for range 3600 {
			plan()
		}
		if sent != want {
			t.Errorf("%s: %d attempts, want %d", scheduler, sent, want)
		}
		if lines := strings.Join(balancer.Explain(s.cluster(), 3), "\n"); !strings.Contains(lines, "times: not now") {
			t.Errorf("%s: the explanation omits the failure:\n%s", scheduler, lines)
		}
		outcome = nil
		for before := sent; sent == before; {
			plan()
		}
		if left := s.cluster().FailedSteps; len(left) > 0 {
			t.Errorf("%s: a success leaves %v", scheduler, left)
		}
	}
}
