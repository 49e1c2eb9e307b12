package backup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var (
	seedFlag  = flag.Uint64("backup.seed", 0, "the first seed of a random test (default: derived from TEST_FIRST_SEED)")
	seedsFlag = flag.Int("backup.seeds", 1500, "how many seeds a random test tries")
)

func noMembers(context.Context) ([]etcdfile.Record, error) { return nil, nil }

func noUsers(context.Context) (etcdfile.Auth, error) { return etcdfile.Auth{}, nil }

// TestSnapshotModel takes snapshots while anything happens, and compares each with what was committed.
//
//longtest:search
func TestSnapshotModel(t *testing.T) {
	longtest.SlowUnderRace(t)
	first := *seedFlag
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	problems, orphans := 0, 0
	for i := range *seedsFlag {
		seed := first + uint64(i)
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(seed)
			for range 20 {
				w.happen()
			}
			s, err := New(Config{
				FS: vfs.NewMem(), Dir: "tmp", MemoryBytes: 2000,
				Cluster: w, Leases: w.listLeases, Members: noMembers, Auth: noUsers, Settings: noSettings,
			})
			if err != nil {
				t.Fatal(err)
			}
			check := func(snap *Snapshot) error { return w.check(snap, &orphans) }
			err = s.Snapshot(t.Context(), Options{}, check)
			if err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
			if len(w.holds) > 0 {
				t.Errorf("seed %d: history is still held", seed)
			}
			problems += w.problems
		})
		if t.Failed() {
			return
		}
	}
	if problems == 0 || orphans == 0 {
		t.Errorf("%d problems and %d leases without a record came up: nothing is shown", problems, orphans)
	}
}

// check compares a snapshot with the history.
func (w *world) check(snap *Snapshot, orphans *int) error {
	want, live := map[string]string{}, map[string]*version{}
	for _, v := range slices.Backward(w.all) {
		if v.Rev > snap.Revision {
			continue
		}
		newest := live[string(v.Key)] == nil
		if newest {
			live[string(v.Key)] = v
		}
		kept := v.Rev > snap.Floor || !slices.ContainsFunc(w.all, func(o *version) bool {
			return string(o.Key) == string(v.Key) && o.Rev > v.Rev && o.Rev <= snap.Floor
		})
		if !kept || v.Tombstone && v.Rev < snap.Floor {
			continue
		}
		r, build := recordOf(&v.Event)
		want[string(r.Append(nil))] = string(build(nil))
	}
	got, last := map[string]string{}, etcdfile.Revision{}
	err := snap.sorted.versions(func(r etcdfile.Revision, record []byte) error {
		got[string(r.Append(nil))], last = string(record), r
		return nil
	})
	if err != nil {
		return err
	}
	if last.Main != snap.Revision {
		return fmt.Errorf("the file ends at revision %d, not %d", last.Main, snap.Revision)
	}
	if _, ok := want[string(last.Append(nil))]; !ok { // it stands for the revision alone
		var kv mvccpb.KeyValue
		if err := proto.Unmarshal([]byte(got[string(last.Append(nil))]), &kv); err != nil {
			return err
		}
		if v := live[string(ids.UserKey(kv.Key))]; !last.Tombstone || v != nil && !v.Tombstone {
			return fmt.Errorf("revision %d has a change of %q that was never made", last.Main, kv.Key)
		}
		delete(got, string(last.Append(nil)))
	}
	if !maps.Equal(got, want) {
		return fmt.Errorf("(%d, %d]: the snapshot has %d versions, %d were committed",
			snap.Floor, snap.Revision, len(got), len(want))
	}
	return w.checkLeases(snap, live, orphans)
}

// checkLeases checks that the snapshot has each lease that a living key names.
func (w *world) checkLeases(snap *Snapshot, live map[string]*version, orphans *int) error {
	i := slices.IndexFunc(snap.buckets, func(b etcdfile.Bucket) bool { return b.Name == "lease" })
	there := map[string]bool{}
	for _, r := range snap.buckets[i].Records {
		there[string(r.Key)] = true
	}
	for _, v := range live {
		if v.Tombstone || v.Lease == 0 {
			continue
		}
		if !there[string(etcdfile.Lease{ID: v.Lease}.Key())] {
			return fmt.Errorf("%s names lease %d, which the snapshot lacks", ids.KeyString(v.Key), v.Lease)
		}
		if w.leases[v.Lease] == 0 {
			*orphans++
		}
	}
	return nil
}

// TestKeptSnapshot breaks off the reader of a snapshot again and again. Each time it has the whole while to
// come back.
func TestKeptSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(1)
		w.calm = true
		s, err := New(Config{
			FS: vfs.NewMem(), Dir: "tmp", Cluster: w, Leases: w.listLeases, Members: noMembers, Auth: noUsers, Settings: noSettings,
		})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = s.Close() }()
		broken := errors.New("the connection broke")
		id := uint64(0)
		read := func(result error) error {
			return s.Snapshot(t.Context(), Options{Resume: id, Keep: true}, func(snap *Snapshot) error {
				id = snap.ID
				return result
			})
		}
		for i := range 5 {
			if err := read(broken); err != broken {
				t.Fatalf("read %d: %v", i, err)
			}
			time.Sleep(keptFor - time.Second)
		}
		time.Sleep(2 * time.Second)
		if err := read(nil); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("after more than %v: %v", keptFor, err)
		}
	})
}

func noSettings(context.Context) (map[string][]byte, error) { return nil, nil }
