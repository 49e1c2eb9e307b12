package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// failingStore fails each seventh call: in turns before it has done its work, and after it.
type failingStore struct {
	storetest.Memory
	calls   int         // only for the hook
	healthy atomic.Bool // no call fails any more
}

var errStore = errors.New("the store does not answer")

func newFailingStore() *failingStore {
	s := &failingStore{}
	s.Do = s.work
	return s
}

func (s *failingStore) work(work func() error) error {
	s.calls++
	fails := s.calls%7 == 0 && !s.healthy.Load()
	if fails && s.calls%2 == 0 {
		return errStore
	}
	err := work()
	if fails {
		return errStore
	}
	return err
}

// TestBackupStorm has the cluster make backups during a storm of faults, to a store that fails, too. History
// is compacted meanwhile, but held for the next backup. So a restore to any revision since the first backup
// has exactly what a watch of all keys has seen up to then.
func TestBackupStorm(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		s := newFailingStore()
		a := backups.New(s)
		opt := Options{Seed: seed, Nodes: 3 + 2*int(seed%2), Splits: 3}
		opt.Configure = func(_ int, cfg *node.Config) { cfg.Archive, cfg.Retention = a, time.Second }
		c := New(t, opt)
		all := c.follow(1, 2) // before anything is compacted
		c.must(c.set(1, job.ScheduleSetting(place, &job.Schedule{
			Since: time.Now(), Every: 2 * time.Second, Full: 8 * time.Second, HoldMax: time.Hour,
		})))
		w := c.StartClients(ClientOptions{Clients: 6, Think: 20 * time.Millisecond})
		var storm, asking sync.WaitGroup
		calm, stop := make(chan struct{}), make(chan struct{})
		storm.Go(func() { w.compactBehind(all, calm) })
		storm.Go(func() { c.writeTimes(calm) })
		asking.Go(func() { c.askForBackups(stop) })
		c.Nemesis(*durationFlag, AllFaults|Splits|Merges|Moves)
		close(calm)
		storm.Wait()
		v := c.Verify(w)
		s.healthy.Store(true)
		var refs []backups.Ref
		c.Eventually(time.Minute, "a backup of everything", func() (err error) {
			refs, err = a.Backups(t.Context())
			if err == nil && (len(refs) == 0 || int64(refs[len(refs)-1].Revision) < v.Revision) {
				err = fmt.Errorf("%d backups, and the cluster is at %d", len(refs), v.Revision)
			}
			return err
		})
		close(stop)
		asking.Wait()
		events := all.finish(v.Revision)
		t.Logf("%d backups, %d events", len(refs), len(events))
		if err := checkRestores(t.Context(), a, refs, events, rand.New(rand.NewPCG(seed, 5))); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	})
}

// checkRestores restores the store to random revisions and moments since the first backup.
func checkRestores(
	ctx context.Context, a *backups.Archive, refs []backups.Ref, events []string, rng *rand.Rand,
) error {
	first, last := refs[0], refs[len(refs)-1]
	for range 20 {
		at := first.Revision + ids.Revision(rng.Int64N(int64(last.Revision-first.Revision+1)))
		if err := compareRestored(ctx, a, at, events); err != nil {
			return fmt.Errorf("revision %d: %w", at, err)
		}
		t := first.Written.Add(time.Duration(rng.Int64N(int64(last.Written.Sub(first.Written) + 1))))
		m, err := a.At(ctx, t)
		if err != nil {
			return fmt.Errorf("%v: %w", t, err)
		}
		if written := lastTime(events, m.Revision); written.After(t) {
			return fmt.Errorf("revision %d was current at %v, and has a key of %v", m.Revision, t, written)
		}
	}
	var gone *backups.GoneError
	if _, err := a.Point(ctx, ids.UserSpace, last.Revision+1); !errors.As(err, &gone) {
		return fmt.Errorf("a revision behind the last backup: %v", err)
	}
	return nil
}

const timeKey = "time"

// writeTimes writes the time into a key, again and again until stop is closed.
func (c *Cluster) writeTimes(stop chan struct{}) {
	for i := 0; ; i++ {
		select {
		case <-stop:
			return
		case <-time.After(20 * time.Millisecond):
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		now := time.Now().Format(time.RFC3339Nano)
		_, _ = c.Node(1+i%c.Size()).KV().Put(ctx, &pb.PutRequest{Key: []byte(timeKey), Value: []byte(now)})
		cancel()
	}
}

// lastTime returns the last time that was written up to a revision.
func lastTime(events []string, at ids.Revision) (last time.Time) {
	for _, text := range events {
		var rev ids.Revision
		var key, deleted, versions, value string
		_, _ = fmt.Sscan(text, &rev, &key, &deleted, &versions, &value) // a tombstone has no value
		if rev <= at && key == timeKey {
			last, _ = time.Parse(time.RFC3339Nano, value)
		}
	}
	return last
}

const place = "/backups"

// set sets a setting of the cluster through a node.
func (c *Cluster) set(i int, s *pontoonpb.SettingRecord) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, err := call(ctx, c.Node(i), func(ctx context.Context, n *node.Node) (struct{}, error) {
		return struct{}{}, n.PutSetting(ctx, s.Name, s.Value)
	})
	return err
}

// askForBackups asks for backups beside the schedule, which pauses after a failure. Some are full.
func (c *Cluster) askForBackups(stop chan struct{}) {
	for i := 1; ; i++ {
		select {
		case <-stop:
			return
		case <-time.After(time.Second):
		}
		_ = c.set(1+i%c.Size(), job.RequestSetting(place, &job.Request{ID: uint64(i), Full: i%5 == 0}))
	}
}

// compareRestored writes a file of the store as it was at a revision, and compares it with all events.
func compareRestored(ctx context.Context, a *backups.Archive, at ids.Revision, events []string) error {
	p, err := a.Point(ctx, ids.UserSpace, at)
	if err != nil {
		return err
	}
	from := backups.Past{Archive: a, Point: p, UsersFrom: backups.UsersFromEarlier}
	s, err := backup.New(backup.Config{
		FS: vfs.NewMem(), Dir: "/restored", Cluster: from, Leases: from.Leases, Auth: from.Auth,
		Settings: func(context.Context) (map[string][]byte, error) { return nil, nil },
		Members:  func(context.Context) ([]etcdfile.Record, error) { return nil, nil },
	})
	if err != nil {
		return err
	}
	defer func() { _ = s.Close() }()
	var file bytes.Buffer
	err = s.Snapshot(ctx, backup.Options{}, func(snap *backup.Snapshot) error {
		_, err := snap.WriteTo(&file)
		return err
	})
	if err != nil {
		return err
	}
	return compareFile(file.Bytes(), events)
}
