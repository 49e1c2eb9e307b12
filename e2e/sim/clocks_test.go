package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const clockStep = 40 * 24 * time.Hour

// wallClocks are the wall clocks of a cluster's machines. They stay wrong across restarts.
type wallClocks struct{ skews sync.Map }

func (w *wallClocks) set(i int, skew time.Duration) { w.skews.Store(i, skew) }

func (w *wallClocks) of(i int) func() time.Time {
	return func() time.Time {
		skew, _ := w.skews.LoadOrStore(i, time.Duration(0))
		return time.Now().Add(skew.(time.Duration))
	}
}

// localStore is a backup location that shares a node's clock, as a local directory does. So it is no second opinion.
type localStore struct {
	store.Store
	now func() time.Time
}

// List dates the files that were written in this instant by the node's clock.
func (s localStore) List(ctx context.Context, prefix string, fn func(store.Object) error) error {
	return s.Store.List(ctx, prefix, func(o store.Object) error {
		if time.Since(o.Modified) == 0 {
			o.Modified = s.now()
		}
		return fn(o)
	})
}

// TestWrongClocks steps the clock of the node that makes the backups, and then that of a second one.
func TestWrongClocks(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		var clocks wallClocks
		s := &storetest.Memory{}
		c := New(t, Options{Seed: seed, Nodes: 3, Splits: -1, Configure: func(i int, cfg *node.Config) {
			cfg.WallClock, cfg.Archive = clocks.of(i), backups.New(localStore{s, clocks.of(i)})
		}})
		c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: time.Second, Keep: clockStep / 2, HoldMax: time.Hour})))
		var oldest backups.Ref
		// backUp waits for a scheduled backup that is dated with a skew, and for a warning about clocks.
		backUp := func(skew time.Duration, warning string) {
			t.Helper()
			put, err := c.Node(1).KV().Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
			c.must(err)
			c.Eventually(20*time.Second, "a backup, and its status", func() error {
				return checkClockStatus(t.Context(), c.Node(1), put.Header.Revision, skew, warning)
			})
			refs, err := backups.New(s).Backups(t.Context())
			if c.must(err); oldest.Revision != 0 && refs[0].Revision != oldest.Revision {
				t.Fatalf("the backup %v was pruned: %v", oldest, refs)
			}
			oldest = refs[0]
		}
		for range 3 {
			backUp(0, "")
		}
		leader := c.Sequencer()
		clocks.set(leader, -clockStep)
		backUp(0, "behind the other nodes")
		clocks.set(leader, clockStep)
		backUp(0, "ahead of the other nodes")
		clocks.set(leader%3+1, -clockStep)
		backUp(clockStep, "no majority")
		clocks.skews.Clear()
		backUp(0, "")
	})
}

// checkClockStatus checks that the last backup has a revision and a skew, and that there is a warning about clocks
// exactly if one is given.
func checkClockStatus(ctx context.Context, through *Node, revision int64, skew time.Duration, warning string) error {
	o, err := call(ctx, through, func(ctx context.Context, n *node.Node) (*pontoonpb.OverviewResponse, error) {
		return n.Admin().Overview(ctx, &pontoonpb.OverviewRequest{})
	})
	if err != nil {
		return err
	}
	if l := o.Backups.GetLocations(); len(l) != 1 || l[0].LastRevision < revision ||
		(time.Until(time.UnixMilli(l[0].LastUnixMs))-skew).Abs() > time.Minute {
		return fmt.Errorf("the backups are %v", l)
	}
	if slices.ContainsFunc(o.Warnings, func(p *pontoonpb.Problem) bool {
		return p.Kind == "clock-skew" && strings.Contains(p.Text, warning)
	}) != (warning != "") {
		return fmt.Errorf("the warnings are %v", o.Warnings)
	}
	return nil
}
