package job

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

const farAhead = 40 * 24 * time.Hour

// TestFutureTimesAreDue has the settings that a clock leaves which was ahead, and has been corrected.
func TestFutureTimesAreDue(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, reg *prometheus.Registry) {
		s, future := c.mount("/a"), time.Now().Add(farAhead)
		c.set(ScheduleSetting("/a", &Schedule{Since: future, Every: time.Minute, Full: time.Hour, Keep: time.Hour, HoldMax: time.Hour}))
		time.Sleep(10 * time.Second)
		resume := make(chan struct{})
		s.fail(func(context.Context, string) error { <-resume; return nil })
		st := c.status()
		st.Last.Time, st.LastFull, st.Pruned, st.Advanced = future, future, future, future
		_ = c.put(t.Context(), statusPrefix+"/a", encode(st))
		time.Sleep(5 * time.Second)

		if overdue := c.target("/a").Overdue(time.Now()); !overdue || !c.held("/a") {
			t.Errorf("overdue: %v, history is held: %v", overdue, c.held("/a"))
		}
		gauges := map[string]float64{}
		families, err := reg.Gather()
		for _, f := range families {
			gauges[f.GetName()] = f.Metric[0].GetGauge().GetValue()
		}
		if gauges["pontoon_backup_failed"] != 1 || gauges["pontoon_backup_last_success_timestamp_seconds"] != 0 {
			t.Errorf("the alerts would not fire: %v, %v", gauges, err)
		}

		close(resume)
		time.Sleep(5 * time.Second)
		st = c.status()
		for name, at := range map[string]time.Time{"backup": st.Last.Time, "full backup": st.LastFull, "prune": st.Pruned} {
			if time.Since(at).Abs() > time.Minute {
				t.Errorf("the last %s is dated %v", name, at)
			}
		}
		if target := c.target("/a"); target.Overdue(time.Now()) || !target.Overdue(time.Now().Add(time.Hour)) {
			t.Error("a schedule from the future decides whether backups are overdue")
		}
	})
}

func TestMomentsFollowACorrectedClock(t *testing.T) {
	var m moments
	m.look(time.Now().Add(farAhead), 1)
	if m.look(time.Now(), 2); len(m.after(1)) != 1 {
		t.Errorf("the moments are %v", m.after(0))
	}
}

func TestNoSingleClockEndsTheHold(t *testing.T) {
	isolated := walltime.New(walltime.Config{Nodes: func() []ids.NodeID { return []ids.NodeID{1, 2} }, Monotonic: clock.NewVirtual(1, 0)})
	past, future := Result{Time: time.Now().Add(-farAhead)}, Result{Time: time.Now().Add(farAhead)}
	for name, tc := range map[string]struct {
		wall    *walltime.Clock
		status  Status
		expired bool
	}{
		"backups fail":        {nil, Status{Last: past, Error: "denied"}, true},
		"no majority":         {isolated, Status{Last: past, Error: "denied"}, false},
		"no attempt yet":      {nil, Status{Last: past}, false},
		"dated in the future": {nil, Status{Last: future, Error: "denied"}, false},
	} {
		k := New(Config{Backup: archive.Options{Wall: tc.wall}})
		if got := k.holdExpired(&Target{Schedule: &Schedule{HoldMax: time.Hour}, Status: tc.status}); got != tc.expired {
			t.Errorf("%s: expired: %v", name, got)
		}
	}
}

// TestSingleClockStep: a single node shares its clock with a local directory, so to both, a step looks like a long outage.
func TestSingleClockStep(t *testing.T) {
	longtest.SlowUnderRace(t)
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		c.mount("/a")
		c.set(ScheduleSetting("/a", &Schedule{Every: 20 * time.Minute, Full: time.Minute, Keep: 2 * time.Hour}))
		oldest := func() time.Time {
			refs, err := c.at["/a"].Backups(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			return refs[0].Written
		}
		time.Sleep(time.Hour)
		first := oldest()
		c.change(func() { c.leader = 2 })
		time.Sleep(pruneEvery)
		c.change(func() { c.leader = 1 })
		time.Sleep(time.Minute)
		if pruned := c.status().Pruned; time.Since(pruned) > time.Minute || !oldest().Equal(first) {
			t.Errorf("after the prune at %v, the oldest backup is from %v, expected %v", pruned, oldest(), first)
		}
		time.Sleep(pruneEvery + 30*time.Minute)
		if age := time.Since(oldest()); age > 3*time.Hour {
			t.Errorf("the step still postpones pruning: the oldest backup is %v old", age)
		}
	})
}
