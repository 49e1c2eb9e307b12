package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const stuckKey = "t/locked"

// stuckLock is a cluster whose range of "m" has lost quorum. It was the anchor of a transaction that has locked
// stuckKey. The ranges before and after it are healthy, and on nodes 1 to 3.
type stuckLock struct {
	*leaseRig
	test    *testing.T
	archive *backups.Archive
}

// TestNeighborsOfStuckLock checks the background work for keys that are neither lost nor locked.
func TestNeighborsOfStuckLock(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		tr, archive := &trap{}, backups.New(&storetest.Memory{})
		c := New(t, Options{Seed: seed, Nodes: 7, Splits: -1, Drift: -1, Configure: func(i int, cfg *node.Config) {
			manualPlacement(i, cfg)
			tr.configure(i, cfg)
			cfg.Archive = archive
			cfg.Retention = 5 * time.Second // while a member is down, history stays that long
		}})
		s := stuckLock{&leaseRig{c, c.Client(4, nil), t.Context()}, t, archive}
		defer s.cl.Close()
		s.place(ids.LeaseKey(1), 1, 2, 3)
		s.place(ids.UserSpace.Start, 1, 2, 3)
		s.moveAside()
		s.lease(0, 5, stuckKey)
		tr.set("before-commit", func(int) { s.Isolate(6); s.Isolate(7) })
		c.wg.Go(func() { _ = putAll(c, 5, "m/anchor", stuckKey) })
		<-tr.sprung
		s.failAside()
		time.Sleep(15 * time.Second)

		s.expectLeasesToExpire()
		s.expectReads()
		s.expectSplitToBeRejected()
		s.place(ids.UserKey([]byte(stuckKey)), 2, 3, 4)
		s.expectReads()
		s.expectCollection()
		s.expectBackup()
	})
}

func (s stuckLock) expectLeasesToExpire() {
	s.lease(0, 2, "u/alone")
	s.lease(0, 2, "a/both", "u/both")
	s.expectKeys(5*time.Second, "u/", 0)
}

func (s stuckLock) expectReads() {
	for through := 1; through <= 5; through++ {
		for _, key := range []string{"a", "s", "z"} {
			revision := mustPut(s.test, s.Cluster, through, key, "value")
			for _, serializable := range []bool{true, false} {
				ctx, cancel := context.WithTimeout(s.ctx, time.Second)
				got, err := s.Node(through).KV().Range(ctx, &pb.RangeRequest{Key: []byte(key), Serializable: serializable})
				if cancel(); err != nil || got.Count != 1 || got.Kvs[0].ModRevision != revision {
					s.t.Errorf("read of %s through node %d (serializable: %v): %v, %v", key, through, serializable, got, err)
				}
			}
		}
	}
}

// expectSplitToBeRejected also checks that the attempts do not hold up other transactions.
func (s stuckLock) expectSplitToBeRejected() {
	split := make(chan error, 1)
	s.wg.Go(func() { split <- s.Split(1, "x") })
	time.Sleep(20 * time.Millisecond)
	begun := time.Now()
	if err := putAll(s.Cluster, 4, "a", "z"); err != nil || time.Since(begun) > 100*time.Millisecond {
		s.t.Errorf("a transaction during the split took %v: %v", time.Since(begun), err)
	}
	if <-split == nil {
		s.t.Error("a range was split despite its lock")
	}
}

// expectCollection checks the range without a lock. The other keeps the history that its transaction may commit into.
func (s stuckLock) expectCollection() {
	revision := mustPut(s.test, s.Cluster, 4, "a", "value")
	s.must(errorOf(s.cl.Compact(s.ctx, revision)))
	s.Eventually(time.Minute, "the first range is collected", func() error {
		for _, st := range s.Node(1).Process().Statuses() {
			if st.Descriptor.ID == ids.FirstUserRange && st.GCFloor == ids.Revision(revision) {
				return nil
			}
		}
		return fmt.Errorf("its floor is not %d", revision)
	})
}

func (s stuckLock) expectBackup() {
	s.must(s.set(1, job.ScheduleSetting(place, &job.Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour})))
	var p *backups.Point
	s.Eventually(time.Minute, "an incomplete backup", func() (err error) {
		p, err = s.archive.Incomplete().Point(s.ctx, ids.UserSpace, 0)
		return err
	})
	var saved []string
	s.must(s.archive.Incomplete().History(s.ctx, p, ids.UserSpace, p.Floor, func(ev *kvevent.Event) bool {
		saved = append(saved, string(ids.EtcdKey(ev.Key)))
		return true
	}))
	if !slices.Equal(saved, []string{"a", "s", "z"}) || !p.Gaps.Overlaps(ids.UserSpan([]byte(stuckKey), nil)) {
		s.t.Errorf("the backup has %q, and lacks %v", saved, p.Gaps)
	}
}
