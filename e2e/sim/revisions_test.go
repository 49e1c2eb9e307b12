package sim

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup"
	backups "github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// sleepUntilTheLineRuns advances the bubble's clock, which starts in 2000. Recoveries would take that for a wrong clock, and
// never use the line of package jump.
func sleepUntilTheLineRuns() {
	time.Sleep(time.Until(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)))
}

// lineage is a cluster that is lost and recovered repeatedly.
type lineage struct {
	t      *testing.T
	rng    *rand.Rand
	clocks wallClocks
	c      *Cluster
	alone  bool     // node 1 is the only member
	files  [][]byte // the snapshots of all its lives
	seen   int64    // the highest revision that a client has seen

	location *backups.Archive // of its current life
	points   []backupPoint    // of all its lives
}

// backupPoint is a revision to which a location can be restored.
type backupPoint struct {
	location *backups.Archive
	revision ids.Revision
}

// TestRecoveriesNeverRepeatRevisions draws sequences of disasters. After each, a watcher that resumes from its last revision
// must get the next write, or be told of a compaction.
//
//longtest:quick
func TestRecoveriesNeverRepeatRevisions(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		sleepUntilTheLineRuns()
		l := &lineage{t: t, rng: rand.New(rand.NewPCG(seed, 0))}
		l.start(nil)
		defer func() { l.c.Close() }()
		l.write()
		l.saveSnapshot()
		l.backUp()
		if l.rng.IntN(2) == 0 {
			l.adopt()
		}
		for range 3 {
			time.Sleep(time.Minute) // more than the clocks differ
			for i := 1; i <= 3; i++ {
				l.clocks.set(i, time.Duration(l.rng.IntN(10)-5)*time.Second)
			}
			disaster := oneOf(l.rng, l.restoreAnySnapshot, l.restoreAnyPoint, l.salvageLaggingMember, l.recoverRanges)
			if l.alone {
				disaster = oneOf(l.rng, l.restoreAnySnapshot, l.restoreAnyPoint)
			}
			disaster()
			l.checkWatcher(1)
			l.saveSnapshot()
			l.backUp()
			l.write()
		}
		// Every run ends with the two hardest cases: the oldest snapshot, and then clocks that are all wrong.
		time.Sleep(time.Minute)
		l.restore(l.files[0], 1e12)
		withoutReplicas := l.c.Join()
		l.c.AwaitReady(time.Minute)
		l.checkWatcher(withoutReplicas)
		l.saveSnapshot()
		l.write()
		const thirtyYears = 30 * 365 * 24 * time.Hour
		skew := oneOf(l.rng, -thirtyYears, thirtyYears)
		l.c.Close()
		for i := 1; i <= 3; i++ {
			l.clocks.set(i, skew)
		}
		l.restore(l.files[len(l.files)-1], 1e9)
		l.checkWatcher(1)
	})
}

func (l *lineage) start(disk func(i int) *vfs.MemFS) {
	location := backups.New(&storetest.Memory{})
	l.location = location
	configure := func(i int, cfg *node.Config) {
		cfg.WallClock = l.clocks.of(i)
		cfg.Archive = location
	}
	l.c = New(l.t, Options{Seed: l.rng.Uint64(), Splits: -1, Disk: disk, Configure: configure})
	l.alone = false
}

// write makes a few writes through node 1.
func (l *lineage) write() {
	for range 1 + l.rng.IntN(5) {
		l.seen = mustPut(l.t, l.c, 1, Key(l.rng.IntN(Keys)), "v")
	}
}

func (l *lineage) saveSnapshot() {
	file, err := l.c.Node(1).snapshot(l.t.Context(), l.rng)
	l.c.must(err)
	l.files = append(l.files, file)
}

// backUp makes a full backup and an increment, and notes a point between them.
func (l *lineage) backUp() {
	l.write()
	l.awaitBackup(job.Request{Full: true})
	l.write()
	l.points = append(l.points, backupPoint{l.location, ids.Revision(l.seen)})
	l.write()
	l.awaitBackup(job.Request{})
}

func (l *lineage) awaitBackup(request job.Request) {
	request.ID = uint64(l.seen)
	l.c.must(l.c.set(1, job.RequestSetting(place, &request)))
	l.c.Eventually(time.Minute, "a backup of the last write", func() error {
		refs, err := l.location.Backups(l.t.Context())
		if err == nil && (len(refs) == 0 || int64(refs[len(refs)-1].Revision) < l.seen) {
			err = fmt.Errorf("the location has %v", refs)
		}
		return err
	})
}

// adopt skips revisions as an adoption does. Its source is an etcd, or a Pontoon that was recovered five weeks ago.
func (l *lineage) adopt() {
	const fiveWeeks = 35 * 24 * time.Hour
	source := oneOf(l.rng, l.rng.Int64N(1e9), jump.Past(0, time.Now().Add(-fiveWeeks)))
	base := jump.Base(source)
	l.c.must(l.c.set(1, &pontoonpb.SettingRecord{Name: gate.RevisionSetting, Value: fmt.Append(nil, base)}))
	l.c.Eventually(time.Minute, "a write above the adoption's base", func() error {
		l.write()
		if l.seen <= base {
			return fmt.Errorf("the revision is %d", l.seen)
		}
		return nil
	})
}

func (l *lineage) restoreAnyPoint() {
	l.c.Close()
	chosen := oneOf(l.rng, l.points...)
	point, err := chosen.location.Point(l.t.Context(), ids.UserSpace, chosen.revision)
	l.c.must(err)
	from, err := chosen.location.Restore(l.t.Context(), point, jump.Restore, etcdfile.Auth{})
	l.c.must(err)
	l.startFrom(from)
}

func (l *lineage) restoreAnySnapshot() {
	l.restore(oneOf(l.rng, l.files...), oneOf[uint64](l.rng, 1e9, 1e12))
}

// restore replaces the cluster by one from a snapshot.
func (l *lineage) restore(file []byte, bump uint64) {
	l.c.Close()
	path := filepath.Join(l.t.TempDir(), "snapshot.db")
	l.c.must(os.WriteFile(path, file, 0o600))
	from, err := restore.OpenEtcd(l.t.Context(), path, restore.EtcdOptions{BumpRevision: bump, MarkCompacted: bump > 0})
	l.c.must(err)
	defer from.Close()
	l.startFrom(from)
}

// startFrom starts a new cluster, whose nodes import at different times.
func (l *lineage) startFrom(from restore.Source) {
	disks := map[int]*vfs.MemFS{}
	for i := 1; i <= 3; i++ {
		disks[i] = importOn(l.t, i, from, nil)
		time.Sleep(time.Second)
	}
	l.start(func(i int) *vfs.MemFS { return cmp.Or(disks[i], vfs.NewCrashableMem()) })
}

// salvageLaggingMember does what --force-new-cluster does, on a member that has missed a rise of the ceiling.
func (l *lineage) salvageLaggingMember() {
	image := l.c.Node(3).image(100)
	l.write()
	l.c.PowerOff(l.c.Sequencer())
	l.c.Heal()
	l.write()
	var file bytes.Buffer
	save := func(s *backup.Snapshot) error { return errorOf(s.WriteTo(&file)) }
	l.c.must(memberTool.save(l.t.Context(), image, []string{"/n3"}, save))
	l.restore(file.Bytes(), 0)
}

func (l *lineage) recoverRanges() {
	l.c.lose(2, 3)
	time.Sleep(noticed)
	l.c.mustRecover(1)
	l.alone = true
}

func (l *lineage) checkWatcher(through int) {
	l.t.Helper()
	const luaMax = 1e14
	before := l.seen
	l.seen = mustPut(l.t, l.c, through, "after", "v")
	if l.seen <= before || l.seen >= luaMax {
		l.t.Fatalf("clients have seen revision %d, and the next write has %d", before, l.seen)
	}
	if err := l.resumeWatch(through, before+1); err != nil {
		l.t.Fatalf("a watcher that resumes after revision %d: %v", before, err)
	}
}

// resumeWatch returns nil if the watcher is canceled as compacted, because it may know writes that were lost.
func (l *lineage) resumeWatch(through int, from int64) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), ProgressWithin)
	defer cancel()
	stream, err := l.c.Node(through).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{Key: []byte("after"), StartRevision: from}
	stream.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	for {
		select {
		case resp := <-stream.Responses:
			if resp.CompactRevision > from {
				return nil
			}
			if resp.Canceled || len(resp.Events) > 0 {
				return fmt.Errorf("got %v, want a compaction", resp)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
