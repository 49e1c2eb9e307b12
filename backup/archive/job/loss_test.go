package job

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/prometheus/client_golang/prometheus"
)

func TestVanishedLocation(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "/mnt"
		after := func(what string, d time.Duration, failed, lost bool) *Target {
			t.Helper()
			time.Sleep(d)
			got := c.target(place)
			if (got.Status.Error != "") != failed || (got.RecentLoss(time.Now()) != nil) != lost {
				t.Fatalf("%s: want failed %v and lost %v, got %+v", what, failed, lost, got.Status)
			}
			return got
		}
		disk := c.mount(place)
		c.schedule(place)
		after("a new location", 150*time.Second, false, false)

		c.mount(place).fail(func(context.Context, string) error { return errors.New("permission denied") })
		after("an unusable mount point", time.Minute, true, true)
		c.change(func() { c.at[place] = archive.New(disk) })
		last := after("mounted again", 3*time.Minute, false, false).Status.Last

		c.mount(place)
		got := after("an empty mount point", 10*time.Minute, false, true)
		if got.Status.Lost.Revision < last.Revision || got.Status.Last.Revision <= got.Status.Lost.Revision {
			t.Errorf("the last backup before the loss was %+v, and the status is %+v", last, got.Status)
		}
		if got.Schedule.Keep = 5 * time.Minute; got.RecentLoss(time.Now()) != nil {
			t.Error("the warning outlasts the retention")
		}
		c.schedule(place)
		after("the schedule was set again", time.Second, false, false)
	})
}

func TestReplacedRequestStaysFull(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "/mnt"
		disk := c.mount(place)
		ask := func(r Request) { c.set(RequestSetting(place, c.target(place).NextRequest(r))) }
		answered := func(id uint64, full bool) {
			t.Helper()
			time.Sleep(time.Minute + lookEvery/4)
			if st := c.target(place).Status; st.Request != id || st.Error != "" || (st.Last.Base == 0) != full {
				t.Fatalf("request %d: want full %v, got %+v", id, full, st)
			}
		}
		ask(Request{ID: 1})
		answered(1, true)
		ask(Request{ID: 2, Full: true})
		ask(Request{ID: 3})
		ask(Request{ID: 4})
		answered(4, true)
		ask(Request{ID: 5})
		answered(5, false)

		// A full backup that is already running is not repeated.
		reached, resume := make(chan struct{}), make(chan struct{})
		disk.fail(func(context.Context, string) error {
			disk.hook.Store(nil)
			close(reached)
			<-resume
			return nil
		})
		ask(Request{ID: 6, Full: true})
		<-reached
		ask(Request{ID: 7})
		close(resume)
		answered(7, false)
	})
}
