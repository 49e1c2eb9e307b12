package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// TestIncompleteBackups destroys two of seven nodes under load. Scheduled backups then save the other ranges
// apart from the chain, which continues after the recovery.
func TestIncompleteBackups(t *testing.T) {
	longtest.Skip(t)
	for name, lostKey := range map[string]string{"user range": Key(Keys / 2), "system range": ""} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) { testIncompleteBackups(t, seed, lostKey) })
		})
	}
}

func testIncompleteBackups(t *testing.T, seed uint64, lostKey string) {
	a := backups.New(&storetest.Memory{})
	c := New(t, Options{Nodes: 7, Splits: 6, Seed: seed, Configure: func(_ int, cfg *node.Config) {
		cfg.Replicas, cfg.Archive = 3, a
	}})
	lost := c.holders(1, lostKey)[:2]
	up := slices.DeleteFunc([]int{1, 2, 3, 4, 5, 6, 7}, func(i int) bool { return slices.Contains(lost, i) })
	stop := c.writeRecorded(up)
	time.Sleep(time.Second)
	c.lose(lost...)
	time.Sleep(noticed)
	writes := stop()
	c.must(c.set(up[0], job.ScheduleSetting(place, &job.Schedule{
		Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour,
	})))
	var p *backups.Point
	c.Eventually(time.Minute, "an incomplete backup", func() (err error) {
		p, err = a.Incomplete().Point(t.Context(), ids.UserSpace, 0)
		return err
	})
	t.Logf("missing: %v", p.Gaps)
	missing := func(key string) bool {
		at := ids.UserKey([]byte(key))
		return p.Gaps.Overlaps(ids.Span{Start: at, End: ids.Next(at)})
	}
	if lostKey == "" && !p.Gaps.Leases || lostKey != "" && !missing(lostKey) {
		t.Errorf("the lost range is not among the gaps: %v", p.Gaps)
	}
	saved := map[string]ids.Revision{}
	c.must(a.Incomplete().History(t.Context(), p, ids.UserSpace, p.Floor, func(ev *kvevent.Event) bool {
		saved[string(ids.EtcdKey(ev.Key))] = ev.Rev
		return true
	}))
	for _, w := range writes {
		for _, key := range w.keys {
			if w.err == nil && !missing(key) && int64(saved[key]) != w.revision {
				t.Errorf("%s was written at revision %d, and the backup has %d", key, w.revision, saved[key])
			}
		}
	}
	if _, err := a.Point(t.Context(), ids.UserSpace, 0); len(saved) == 0 || !errors.As(err, new(*backups.GoneError)) {
		t.Errorf("%d keys were saved; the default restore: %v", len(saved), err)
	}
	time.Sleep(noticed) // includes a retry, which is too early for another incomplete backup
	if st := c.backupStatus(up[0]); !strings.Contains(st.Error, p.Gaps.String()) || !st.Last.Time.IsZero() || st.Running {
		t.Errorf("status: %+v", st)
	}
	c.mustRecoverPartial(up[0])
	c.Eventually(2*time.Minute, "a complete backup", func() error {
		if st := c.backupStatus(up[0]); st.Error != "" || st.Last.Time.IsZero() || !st.Incomplete.Time.IsZero() {
			return fmt.Errorf("status: %+v", st)
		}
		return nil
	})
	if p, err := a.Point(t.Context(), ids.UserSpace, 0); err != nil || p.Gaps != nil {
		t.Errorf("after the recovery: %+v, %v", p, err)
	}
}

// backupStatus returns the status of the only backup location; the zero value if it cannot be read.
func (c *Cluster) backupStatus(through int) job.Status {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	settings := map[string][]byte{}
	_, _ = call(ctx, c.Node(through), func(ctx context.Context, n *node.Node) (struct{}, error) {
		r, err := n.Admin().Settings(ctx, &pontoonpb.SettingsRequest{})
		for _, s := range r.GetSettings() {
			settings[s.Name] = s.Value
		}
		return struct{}{}, err
	})
	if all := job.Targets(settings); len(all) == 1 {
		return all[0].Status
	}
	return job.Status{}
}
