package job

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// force replaces the cluster by one that is forced from a member with these settings, and the writes up to a revision.
func (c *cluster) force(settings map[string][]byte, lastWrite ids.Revision) {
	c.change(func() {
		Inherit(settings, []uint64{1 + c.forced}, lastWrite)
		c.settings = settings
		c.forced++
	})
}

func TestForcedClusterStartsNewChain(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "/mnt"
		c.mount(place)
		c.schedule(place)
		last := c.expect(t, place, "the original", 150*time.Second, false, false).Status.Last
		for range 2 {
			settings, _ := c.get(t.Context())
			c.force(settings, last.Revision)
		}
		c.set(RequestSetting(place, &Request{ID: 1, AcceptLoss: true}))
		first := c.expect(t, place, "the first backup", 5*time.Second, false, false).Status.Last
		second := c.expect(t, place, "the second backup", 70*time.Second, false, false).Status.Last
		if first.Revision <= last.Revision || first.Base != 0 || second.Base != first.Revision {
			t.Errorf("after %+v, the backups are %+v and %+v", last, first, second)
		}
	})
}

func TestForcedClusterSparesNewerBackup(t *testing.T) {
	const place = "/mnt"
	for name, tc := range map[string]struct {
		staleSettings bool
		lostWrites    ids.Revision
	}{
		"the original has gone on": {staleSettings: true},
		"a range lags":             {lostWrites: 1},
	} {
		withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
			c.mount(place)
			c.schedule(place)
			time.Sleep(90 * time.Second)
			settings, _ := c.get(t.Context())
			last := c.expect(t, place, name, time.Minute, false, false).Status.Last
			if !tc.staleSettings {
				settings, _ = c.get(t.Context())
			}
			queued := RequestSetting(place, &Request{ID: 1, AcceptLoss: true})
			settings[queued.Name] = queued.Value
			c.force(settings, last.Revision-tc.lostWrites)
			c.expect(t, place, name, 3*time.Minute, true, false)
			c.schedule(place)
			c.set(RequestSetting(place, &Request{ID: 2, Full: true}))
			got := c.expect(t, place, name, 5*time.Second, true, false)
			refs, err := c.at[place].Backups(t.Context())
			if err != nil || refs[len(refs)-1].Revision != last.Revision || !strings.Contains(got.Status.Error, "newer than the data") {
				t.Errorf("%s: the backups are %+v, and the error is %q: %v", name, refs, got.Status.Error, err)
			}
			c.set(RequestSetting(place, &Request{ID: 3, AcceptLoss: true}))
			c.expect(t, place, name+", accepted", 3*time.Minute, false, false)
		})
	}
}

// TestDrillLeavesLocationToOriginal runs a forced cluster while the original is idle, and so writes no backups.
func TestDrillLeavesLocationToOriginal(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "/mnt"
		c.mount(place)
		c.schedule(place)
		last := c.expect(t, place, "the original", 150*time.Second, false, false).Status.Last
		settings, _ := c.get(t.Context())
		c.force(settings, last.Revision)
		c.expect(t, place, "before the next backup is due", 5*time.Second, true, false)
		c.expect(t, place, "long after it was due", 20*time.Minute, true, false)
		var id uint64
		refused := func(what string) {
			t.Helper()
			id++
			c.set(RequestSetting(place, &Request{ID: id, Full: true}))
			st := c.expect(t, place, what, 5*time.Second, true, false).Status
			if st.Request != id || !strings.Contains(st.RequestError, "may still be running") {
				t.Errorf("%s: got %+v", what, st)
			}
		}
		refused("with the original's schedule")
		c.set(ScheduleSetting(place, nil))
		refused("without a schedule")
		c.schedule(place)
		refused("with a new schedule")
		c.set(RequestSetting(place, &Request{ID: id + 1, AcceptLoss: true}))
		first := c.expect(t, place, "accepted", 5*time.Second, false, false).Status.Last
		if next := c.expect(t, place, "the next backup", 70*time.Second, false, false).Status.Last; next.Base != first.Revision {
			t.Errorf("after %+v, the last backup is %+v", first, next)
		}
	})
}

// TestDrillLeavesEmptyLocation forces a cluster before the original has written its first backup.
func TestDrillLeavesEmptyLocation(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place, own = "/mnt", "/drill"
		c.mount(place)
		c.mount(own)
		schedule := ScheduleSetting(place, &Schedule{Since: time.Now(), Every: time.Minute, Full: time.Hour})
		c.force(map[string][]byte{schedule.Name: schedule.Value}, 1)
		c.schedule(own)
		c.expect(t, place, "the original's location", 5*time.Minute, true, false)
		if refs, err := c.at[place].Backups(t.Context()); len(refs) > 0 || err != nil {
			t.Errorf("the original's location has the backups %+v: %v", refs, err)
		}
		if st := c.expect(t, own, "the drill's location", 0, false, false).Status; st.Last.Time.IsZero() {
			t.Errorf("the drill's location has no backup: %+v", st)
		}
		c.set(RequestSetting(place, &Request{ID: 1, AcceptLoss: true}))
		if st := c.expect(t, place, "accepted", 3*time.Minute, false, false).Status; st.Last.Base == 0 {
			t.Errorf("the schedule has not resumed: %+v", st)
		}
	})
}
