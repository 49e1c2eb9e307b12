package sim

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// listCounter counts the listings of a backup location. Every backup begins with one.
type listCounter struct {
	storetest.Memory
	lists atomic.Int64
}

func (s *listCounter) List(ctx context.Context, prefix string, fn func(store.Object) error) error {
	s.lists.Add(1)
	return s.Memory.List(ctx, prefix, fn)
}

// An isolated leader knows neither that it was deposed nor that the schedule is gone.
// Whether it takes itself for the sequencer when a backup is due depends on timing, so several moments are tried.
func TestNoBackupAfterScheduleIsRemoved(t *testing.T) {
	for i := range 5 {
		offset := time.Duration(i) * 230 * time.Millisecond
		t.Run(offset.String(), func(t *testing.T) { removeScheduleInPartition(t, offset) })
	}
}

func removeScheduleInPartition(t *testing.T, offset time.Duration) {
	bubble(t, func(t *testing.T) {
		s := &listCounter{}
		c := New(t, Options{Seed: 1, Nodes: 5, Splits: 1, Configure: func(_ int, cfg *node.Config) { cfg.Archive = backups.New(s) }})
		c.holdLeaders()
		c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: time.Minute, HoldMax: time.Hour})))
		time.Sleep(10*time.Second + offset)
		deposed := c.Sequencer()
		c.Isolate(deposed)
		c.Eventually(20*time.Second, "remove the schedule", func() error { return c.set(deposed%5+1, job.ScheduleSetting(place, nil)) })
		before := s.lists.Load()
		time.Sleep(time.Minute)
		c.Reconnect(deposed)
		time.Sleep(10 * time.Second)
		if after := s.lists.Load(); before == 0 || after != before {
			t.Errorf("the location was listed %d times with the schedule, and %d times without it", before, after-before)
		}
	})
}

func TestJoinThroughPartitionedMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 5, Splits: 1})
		req := &pontoonpb.IntroduceRequest{Name: "new", PeerUrls: []string{"http://new:2380"}, Add: true}
		removed, err := c.Node(1).Process().AddMember(t.Context(), req.Name, req.PeerUrls)
		c.must(err)
		time.Sleep(time.Second)
		c.Isolate(2)
		time.Sleep(noticed)
		c.must(c.Node(1).Process().RemoveMember(t.Context(), removed.ID))
		if got, err := c.Node(2).introduce(t.Context(), req); err == nil {
			t.Errorf("the partitioned member assigns the ID %x; %v was removed", got.Node, removed.ID)
		}
		c.Reconnect(2)
		c.Eventually(time.Minute, "join", func() error {
			got, err := c.Node(2).introduce(t.Context(), req)
			if ids.NodeID(got.GetNode()) == removed.ID {
				t.Error("the node gets the ID of the removed member")
			}
			return err
		})
	})
}
