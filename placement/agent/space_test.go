package agent

import (
	"context"
	"crypto/rand"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

// TestFull checks when a node counts as full, by its disk and by its quota, and when it no longer does.
func TestFull(t *testing.T) {
	a := agentWithReplica(t)
	look := func(what string, free, capacity uint64, want bool) {
		t.Helper()
		left, all, got := a.measureSpace(diskMeasurement{free: free, capacity: capacity})
		if left > free || all > capacity || got != want || len(a.alarms.list()) > 0 != want {
			t.Errorf("%s: full is %v, the alarms are %v", what, got, a.alarms.list())
		}
	}
	look("nothing is known of the disk", 0, 0, false)
	look("a large disk", 1<<30+1, 1<<40, false)
	look("has less than its reserve", 1<<30-1, 1<<40, true)
	look("has hardly more", 1<<30+1, 1<<40, true)
	look("has clearly more", 1<<30+1<<27, 1<<40, false)
	look("a small disk", 51<<20, 1000<<20, false)
	look("has less than its reserve", 49<<20, 1000<<20, true)
	look("is empty", 1000<<20, 1000<<20, false)

	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(large().Bytes()) })
	if err := a.engine.Compact(context.Background()); err != nil {
		t.Fatal(err)
	}
	look("no quota", 1<<40, 1<<40, false)
	a.cfg.QuotaBytes = 1 << 30
	look("a quota far above what there is", 1<<40, 1<<40, false)
	if left, all, _ := a.measureSpace(diskMeasurement{free: 1<<30 + 100<<20, capacity: 1 << 40}); left-diskio.Reserve(all) != 100<<20 {
		t.Errorf("the disk is full after 100 MiB, but placement is told of %d bytes free of %d", left, all)
	}
	a.cfg.QuotaBytes = 50 << 10
	look("a quota below what there is", 1<<40, 1<<40, true)
	if left, all, _ := a.measureSpace(diskMeasurement{free: 1 << 40, capacity: 1 << 40}); left != 0 || all != 50<<10 {
		t.Errorf("placement is told of %d bytes free of %d", left, all)
	}
}

// TestNewerMeasurementWins: the disk fills up, and a check notices that, while the reporter is between its measurement and
// its verdict.
func TestNewerMeasurementWins(t *testing.T) {
	const capacity = 1 << 30
	var free atomic.Uint64
	free.Store(capacity)
	a := agentWithReplica(t)
	engine, err := storage.Open(storage.Config{
		Dir: "data", FS: vfs.NewMem(), DiskFree: func() (uint64, uint64, error) { return free.Load(), capacity, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	a.engine = engine

	older := a.measureDisk()
	free.Store(1 << 20)
	a.CheckSpace()
	if _, _, reported := a.measureSpace(older); !reported || !a.alarms.full() {
		t.Error("an older measurement has ended the alarm")
	}
	free.Store(capacity)
	a.CheckSpace()
	if a.alarms.full() {
		t.Error("a newer measurement has not ended the alarm")
	}
}

// TestCostOfDeletionWaitsForUpgrade: until the upgrade is finished, the cost is only announced. Under a quota, it first
// takes the space that the disk has beyond that.
func TestCostOfDeletionWaitsForUpgrade(t *testing.T) {
	const capacity, free = 100 << 20, 6 << 20
	a := agentWithReplica(t)
	engine, err := storage.Open(storage.Config{
		Dir: "data", FS: vfs.NewMem(), DiskFree: func() (uint64, uint64, error) { return free, capacity, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	a.engine = engine
	records := storage.NewWriteSet()
	for range 2000 {
		key := make([]byte, 1000)
		_, _ = rand.Read(key)
		key[0] = ids.SpaceSystem // these count without the statistics of a replica
		records.PutSystem(key, nil)
	}
	change(t, a, func(b *storage.Batch) error { return b.ApplyWrites(records.Bytes()) })
	if err := engine.Flush(); err != nil {
		t.Fatal(err)
	}
	report := func() *pontoonpb.NodeReport {
		m := new(pontoonpb.NodeReport)
		a.upgradeEngine()
		a.reportSpace(m)
		return m
	}

	before := report()
	if before.Full || before.FreeBytes != free || before.PendingReserveBytes < 1<<20 {
		t.Errorf("before the upgrade, the report is %v", before)
	}
	a.cfg.QuotaBytes = engine.DataBytes() + 100<<10
	if m := report(); m.PendingReserveBytes >= before.PendingReserveBytes {
		t.Errorf("under a quota, the report is %v", m)
	}
	a.cfg.QuotaBytes = 0
	a.features.Store(&[]string{catalog.FeatureDeletionReserve})
	if m := report(); !m.Full || m.FreeBytes != free-before.PendingReserveBytes || m.PendingReserveBytes != 0 {
		t.Errorf("after the upgrade, the report is %v", m)
	}
}

// large returns writes of a known size that cannot be compressed.
func large() *storage.WriteSet {
	value := make([]byte, 100<<10)
	_, _ = rand.Read(value)
	w := storage.NewWriteSet()
	w.PutVersion(ids.UserKey([]byte("x")), &storage.Version{Mod: 2, Create: 2, Version: 1, Value: value})
	return w
}
