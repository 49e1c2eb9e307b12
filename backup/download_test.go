package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// setBytes is about the size of one snapshot's files on a smallDisk.
const setBytes = 2 << 20

// smallDisk is a service whose files count against a limited space.
type smallDisk struct {
	*Service
	t    *testing.T
	room atomic.Int64 // for the service's files
}

// onSmallDisk runs f with a disk that has room for some snapshots. The node's own data is compressed to a quarter, so it
// tells little about their size.
func onSmallDisk(t *testing.T, sets float64, f func(t *testing.T, d *smallDisk)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(1)
		w.calm = true
		for i := range 16 {
			w.current++
			key := ids.UserKey(fmt.Appendf(nil, "%c/%d", "ab"[i%2], i))
			value := bytes.Repeat([]byte{byte(i)}, setBytes/16)
			w.all = append(w.all, &version{Key: key, Value: value, Rev: w.current, Create: w.current, Version: 1})
		}
		d := &smallDisk{t: t}
		d.room.Store(int64(sets * setBytes))
		var err error
		d.Service, err = New(Config{
			FS: vfs.NewMem(), Dir: "tmp", MemoryBytes: 4 * setBytes, Cluster: neighborsDown{w, ids.UserSpace},
			Leases: w.listLeases, Members: noMembers, Settings: noSettings,
			Auth: func(context.Context) (etcdfile.Auth, error) {
				return etcdfile.Auth{Tenants: []*pontoonpb.AuthTenant{{Prefix: []byte("a/")}, {Prefix: []byte("b/")}}}, nil
			},
			Space: func() (free, data int64) { return d.room.Load() - d.fileBytes(), setBytes / 4 },
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = d.Close() })
		f(t, d)
	})
}

func (d *smallDisk) fileBytes() (total int64) {
	fs := d.cfg.FS
	dirs, _ := fs.List("tmp")
	for _, dir := range dirs {
		files, _ := fs.List(fs.PathJoin("tmp", dir))
		for _, file := range files {
			if info, err := fs.Stat(fs.PathJoin("tmp", dir, file)); err == nil {
				total += info.Size()
			}
		}
	}
	return total
}

// reader is a client that takes nothing until it is told how its download ends.
type reader struct {
	id      atomic.Uint64 // 0 until the download begins
	end     chan error
	result  chan error
	reasons chan string
}

// settleTime outlasts the retries of requests that the world refuses at random.
const settleTime = 10 * time.Second

var errBroken = errors.New("the connection broke")

func (d *smallDisk) begin(o Options) *reader {
	r := &reader{end: make(chan error, 1), result: make(chan error, 1), reasons: make(chan string, 100)}
	ctx, abort := context.WithTimeout(d.t.Context(), 2*keptFor)
	o.Keep = true
	o.Abort = abort
	o.Waiting = func(reason string) { r.reasons <- reason }
	go func() {
		r.result <- d.Snapshot(ctx, o, func(snap *Snapshot) error {
			r.id.Store(snap.ID)
			select {
			case err := <-r.end:
				_, readErr := snap.Hash()
				return errors.Join(err, readErr)
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	time.Sleep(settleTime)
	return r
}

func (r *reader) began() bool { return r.id.Load() != 0 }

func (r *reader) finish(how error) error {
	r.end <- how
	defer time.Sleep(settleTime)
	return <-r.result
}

func asTenant(prefix string) Options {
	return Options{Tenant: &pontoonpb.AuthTenant{Prefix: []byte(prefix)}}
}

// refused reports whether the snapshot has failed for lack of space.
func (r *reader) refused() bool {
	select {
	case err := <-r.result:
		return status.Code(err) == codes.ResourceExhausted
	default:
		return false
	}
}

func TestSlowDownloadDelaysNoOther(t *testing.T) {
	for _, c := range [][2]Options{{{}, {}}, {asTenant("a/"), asTenant("b/")}} {
		onSmallDisk(t, 4, func(t *testing.T, d *smallDisk) {
			slow, next := d.begin(c[0]), d.begin(c[1])
			if !next.began() || d.Contended() {
				t.Fatalf("%+v: the second snapshot waits", c)
			}
			time.Sleep(keptFor)
			if err := errors.Join(next.finish(nil), slow.finish(nil)); err != nil || d.fileBytes() > 0 {
				t.Errorf("%+v: %d bytes are left: %v", c, d.fileBytes(), err)
			}
		})
	}
}

// A snapshot that does not fit beside the downloads says why it waits, and harms none of them.
func TestSnapshotWaitsForDownload(t *testing.T) {
	for name, c := range map[string]struct {
		sets      float64
		downloads int
		reason    string
	}{
		"too many downloads":         {100, downloadsMax, waitsForMemory},
		"no room to evict the first": {1.9, 4, waitsForMemory},
		"no room for the second":     {2.5, 1, waitsForDisk},
	} {
		t.Run(name, func(t *testing.T) {
			onSmallDisk(t, c.sets, func(t *testing.T, d *smallDisk) {
				if c.reason == waitsForDisk {
					d.cfg.MemoryBytes = setBytes / 2 // so that a snapshot needs the disk
				}
				var readers []*reader
				for range c.downloads + 1 {
					readers = append(readers, d.begin(Options{}))
				}
				time.Sleep(time.Minute)
				waiting := slices.IndexFunc(readers, func(r *reader) bool { return !r.began() })
				if waiting != c.downloads || !d.Contended() {
					t.Fatalf("snapshot %d waits, want %d", waiting, c.downloads)
				}
				if got := <-readers[waiting].reasons; got != c.reason {
					t.Errorf("it waits because %s", got)
				}
				for i, r := range readers {
					if err := r.finish(nil); err != nil {
						t.Errorf("snapshot %d: %v", i, err)
					}
				}
			})
		})
	}
}

func TestSnapshotFailsWithoutRoom(t *testing.T) {
	onSmallDisk(t, 0.1, func(t *testing.T, d *smallDisk) {
		if err := <-d.begin(Options{}).result; status.Code(err) != codes.ResourceExhausted {
			t.Errorf("got %v", err)
		}
	})
}

// The files of an absent client go first, then those of a slow one, and both before the node is full.
func TestDownloadsGiveWayToData(t *testing.T) {
	onSmallDisk(t, 10, func(t *testing.T, d *smallDisk) {
		slow, absent := d.begin(Options{}), d.begin(Options{})
		_ = absent.finish(errBroken)
		sets := func() int64 { return d.fileBytes() / setBytes }
		time.Sleep(keptFor / 2)
		history := []int64{sets()}
		for d.room.Load() > setBytes/4 {
			d.room.Add(-setBytes / 4)
			time.Sleep(2 * spaceCheckEvery)
			if free, _ := d.space(); free <= 0 {
				t.Fatalf("the node is full, with the files of %d snapshots", sets())
			}
			history = append(history, sets())
		}
		if got := slices.Compact(history); !slices.Equal(got, []int64{2, 1, 0}) {
			t.Fatalf("the numbers of snapshots were %v", got)
		}
		if err := <-slow.result; !errors.Is(err, errDiskFilling) {
			t.Errorf("the slow download ended with %v", err)
		}
		if err := <-d.begin(Options{Resume: absent.id.Load()}).result; status.Code(err) != codes.FailedPrecondition {
			t.Errorf("resuming: %v", err)
		}
	})
}

// A snapshot may take nearly all of the free space, and stays for as long as nothing else needs it.
func TestIdleNodeKeepsSnapshot(t *testing.T) {
	onSmallDisk(t, 1.1, func(t *testing.T, d *smallDisk) {
		d.cfg.MemoryBytes = setBytes / 4
		first := d.begin(Options{})
		time.Sleep(time.Minute)
		if err := first.finish(errBroken); !errors.Is(err, errBroken) {
			t.Fatal(err)
		}
		time.Sleep(keptFor - 2*settleTime)
		if err := d.begin(Options{Resume: first.id.Load()}).finish(nil); err != nil {
			t.Error(err)
		}
	})
}

func TestKeptSnapshotDelaysNoOther(t *testing.T) {
	onSmallDisk(t, 1.1, func(t *testing.T, d *smallDisk) {
		d.cfg.MemoryBytes = setBytes / 4
		first, second := d.begin(Options{}), d.begin(Options{})
		_ = first.finish(errBroken)
		if !second.began() {
			t.Error("a snapshot waits for one that is only kept")
		}
	})
}

// A client can notice a broken connection long before the node does.
func TestResumeReplacesDownload(t *testing.T) {
	onSmallDisk(t, 4, func(t *testing.T, d *smallDisk) {
		other, stale := d.begin(Options{}), d.begin(Options{})
		resumed := d.begin(Options{Resume: stale.id.Load()})
		if resumed.id.Load() != stale.id.Load() {
			t.Fatal("the download was not resumed")
		}
		if err := <-stale.result; !errors.Is(err, errResumed) {
			t.Errorf("the old connection got %v", err)
		}
		if err := errors.Join(resumed.finish(nil), other.finish(nil)); err != nil {
			t.Error(err)
		}
	})
}

// An export that does not fit beside an operator's snapshot fails at once, and leaves that snapshot alone.
func TestExportDoesNotWaitForOperator(t *testing.T) {
	onSmallDisk(t, 1.3, func(t *testing.T, d *smallDisk) {
		d.cfg.MemoryBytes = setBytes / 4
		operator := d.begin(Options{})
		if !d.begin(asTenant("a/")).refused() {
			t.Error("an export waits for a paused download")
		}
		_ = operator.finish(errBroken)
		if !d.begin(asTenant("b/")).refused() {
			t.Error("an export waits for a kept snapshot")
		}
		if err := d.begin(Options{Resume: operator.id.Load()}).finish(nil); err != nil {
			t.Errorf("resuming: %v", err)
		}
	})
}

// An operator waits only for the exports that came first, even if a later one would fit beside them.
func TestExportsDoNotStarveOperator(t *testing.T) {
	onSmallDisk(t, 2, func(t *testing.T, d *smallDisk) {
		d.cfg.MemoryBytes = setBytes / 4
		earlier := d.begin(asTenant("a/"))
		operator := d.begin(Options{})
		if !earlier.began() || operator.began() {
			t.Fatal("the operator does not wait for the export")
		}
		later := d.begin(asTenant("b/"))
		if later.began() {
			t.Fatal("an export has passed the operator")
		}
		if err := earlier.finish(nil); err != nil || !operator.began() {
			t.Fatalf("the operator still waits after the export has returned %v", err)
		}
		if err := operator.finish(nil); err != nil {
			t.Error(err)
		}
		if !later.began() && !d.begin(asTenant("b/")).began() {
			t.Error("exports get no space after the operator's snapshot")
		}
	})
}
