package job

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/prometheus/client_golang/prometheus"
)

// expect waits, and checks whether the last backup to a location has failed, and whether a loss is open.
func (c *cluster) expect(t *testing.T, place, what string, wait time.Duration, failed, lost bool) *Target {
	t.Helper()
	time.Sleep(wait)
	got := c.target(place)
	if (got.Status.Error != "") != failed || (got.OpenLoss(time.Now()) != nil) != lost {
		t.Fatalf("%s: want failed %v and lost %v, got %+v", what, failed, lost, got.Status)
	}
	return got
}

func TestVanishedDirectory(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "/mnt"
		disk := c.mount(place)
		c.schedule(place)
		c.expect(t, place, "a new location", 150*time.Second, false, false)

		empty := c.mount(place)
		c.set(RequestSetting(place, &Request{ID: 1}))
		c.expect(t, place, "an empty mount point", 2*time.Minute, true, true)
		_ = empty.List(t.Context(), "", func(o store.Object) error {
			t.Errorf("%s was written to the mount point", o.Name)
			return nil
		})
		c.change(func() { c.at[place] = archive.New(disk) })
		if got := c.expect(t, place, "mounted again", 4*time.Minute, false, false); got.Status.Last.Base == 0 {
			t.Error("the chain does not continue")
		}

		c.mount(place)
		c.expect(t, place, "lost again", 2*time.Minute, true, true)
		c.schedule(place)
		c.expect(t, place, "scheduled again", 5*time.Second, true, true)
		c.set(RequestSetting(place, &Request{ID: 2, Full: true}))
		c.expect(t, place, "a full backup", 5*time.Second, true, true)
		c.set(RequestSetting(place, &Request{ID: 3, AcceptLoss: true}))
		if got := c.expect(t, place, "accepted", 5*time.Second, false, false); got.Status.Last.Base != 0 {
			t.Errorf("the new chain starts with %+v", got.Status.Last)
		}
		c.expect(t, place, "the next backups", 3*time.Minute, false, false)

		c.mount(place)
		c.expect(t, place, "lost after the acceptance", 2*time.Minute, true, true)
	})
}

// TestDirectoryVanishesDuringBackup loses the mount after the backup has found its base.
func TestDirectoryVanishesDuringBackup(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "/mnt"
		disk := c.mount(place)
		c.schedule(place)
		c.expect(t, place, "a new location", 90*time.Second, false, false)
		disk.fail(func(ctx context.Context, op string) error {
			if !strings.HasPrefix(op, "get unfinished/") {
				return nil
			}
			disk.hook.Store(nil)
			refs, err := archive.New(disk).Backups(ctx)
			for _, r := range refs {
				err = errors.Join(err, disk.Delete(ctx, fmt.Sprintf("manifests/%014d-%d.json", r.Revision, r.Base)))
			}
			return err
		})
		c.expect(t, place, "the manifests have vanished", 5*time.Minute, true, true)
	})
}

func TestEmptiedBucket(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		const place = "s3://backups"
		c.mount(place)
		c.schedule(place)
		c.expect(t, place, "a new location", 150*time.Second, false, false)
		c.mount(place)
		got := c.expect(t, place, "an empty bucket", 10*time.Minute, false, true)
		if got.Schedule.Keep = 5 * time.Minute; got.OpenLoss(time.Now()) != nil {
			t.Error("the problem outlasts the retention")
		}
		c.schedule(place)
		c.set(RequestSetting(place, &Request{ID: 1, Full: true}))
		c.expect(t, place, "scheduled again, and a full backup", 3*time.Minute, false, true)
		c.set(RequestSetting(place, &Request{ID: 2, AcceptLoss: true}))
		c.expect(t, place, "accepted", 3*time.Minute, false, false)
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
