package agent

import (
	"context"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// A node counts as full in two cases: its data reach the quota, or the free space of its disk falls below a
// reserve. The engine needs this reserve to flush and to compact, and so to free the space of deleted data. The space
// that deleting all keys would take does not count as free; see storage.Engine.DiskFree.
//
// All nodes refuse requests that add data to a range with a replica on a full node
// (api/space.go). Requests in flight are completed. Deletes, compactions and moves of replicas to other
// nodes go on in the reserve.

// diskMeasurement is the free space and the capacity of the disk.
type diskMeasurement struct {
	free, capacity uint64
	// number orders measurements by their start. Several goroutines measure, and a slow one must not undo a newer verdict.
	number uint64
}

// measureSpace finds out whether this node is full, from the free space and the capacity of its disk. It
// returns the free space and the capacity within both disk and quota, so that placement sends no more data
// here than that. A capacity of 0 is unknown.
func (a *Agent) measureSpace(disk diskMeasurement) (left, all uint64, full bool) {
	free, capacity := disk.free, disk.capacity
	reserve, quota := diskio.Reserve(capacity), a.cfg.QuotaBytes
	if a.alarms.full() {
		reserve = diskio.FreeToResume(capacity)
		quota = diskio.DataToResume(quota)
	}
	var data int64
	if quota > 0 {
		data = a.engine.DataBytes()
	}
	diskFull := capacity > 0 && free < reserve
	quotaReached := quota > 0 && data >= quota
	full, changed := a.alarms.setSelfFull(a.node, diskFull || quotaReached, disk.number)
	if changed {
		fields := []zap.Field{
			zap.Uint64("free", free), zap.Uint64("reserve", reserve),
			zap.Int64("data", data), zap.Int64("quota", a.cfg.QuotaBytes),
		}
		if full {
			a.log.Warn("node is out of space; ranges with a replica on it reject new data", fields...)
		} else {
			a.log.Info("node has free space again", fields...)
		}
	}
	if q := a.cfg.QuotaBytes; q > 0 && (capacity == 0 || uint64(q) < capacity) {
		if capacity > 0 {
			free = freeBesideQuota(free, capacity, uint64(q))
		}
		if rest := uint64(max(q-data, 0)); capacity == 0 || rest < free {
			free = rest
		}
		capacity = uint64(q)
	}
	return free, capacity, full
}

// SpareBytes returns how much the node may write beside its data without becoming full, and the size of its
// data.
func (a *Agent) SpareBytes() (free, data int64) {
	data = a.engine.DataBytes()
	left, capacity, err := a.engine.DiskFree()
	if err != nil || capacity == 0 {
		return math.MaxInt64, data // unknown
	}
	return int64(left) - int64(diskio.FreeToResume(capacity)), data
}

// SizeLimit returns the size of the data at which this node takes no more: the quota, or the size now and
// what the disk leaves, if that is less. If neither is known, it is the greatest number.
func (a *Agent) SizeLimit() int64 {
	data := a.engine.DataBytes()
	left := int64(math.MaxInt64 - data)
	if free, capacity, err := a.engine.DiskFree(); err == nil && capacity > 0 {
		left = int64(free) - int64(diskio.Reserve(capacity))
	}
	limit := data + max(left, 0)
	if a.cfg.QuotaBytes > 0 {
		limit = min(limit, a.cfg.QuotaBytes)
	}
	return limit
}

// CheckSpace checks now whether this node is full, without waiting for the next report.
func (a *Agent) CheckSpace() { a.measureSpace(a.measureDisk()) }

// runSpaceChecks notices a burst of writes that fills this node. Reports cannot do that: they are due by time, and wait for
// the placement leader.
func (a *Agent) runSpaceChecks(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.engine.Filling():
			a.CheckSpace()
		}
	}
}

// measureDisk returns the free space and the capacity of the disk, with a current cost of deletion.
func (a *Agent) measureDisk() diskMeasurement {
	a.engine.FollowSpace(a.ranges.LiveKeys())
	disk := diskMeasurement{number: a.spaceChecks.Add(1)}
	disk.free, disk.capacity, _ = a.engine.DiskFree()
	return disk
}

// reportSpace adds the node's space to a report.
func (a *Agent) reportSpace(m *pontoonpb.NodeReport) {
	disk := a.measureDisk()
	m.FreeBytes, m.CapacityBytes, m.Full = a.measureSpace(disk)
	m.DiskBytes = disk.capacity
	if disk.capacity == 0 || a.engine.Deletion.Reserved() {
		return
	}
	// Under a quota, the cost lowers the reported space only once it has taken what the disk has beyond that.
	beyondQuota := freeBesideQuota(disk.free, disk.capacity, m.CapacityBytes) - m.FreeBytes
	cost := uint64(a.engine.Deletion.Bytes())
	m.PendingReserveBytes = cost - min(cost, beyondQuota)
}

// freeBesideQuota returns the free space of a disk as placement should see it. Placement keeps a reserve that suits the
// quota, but the disk's may be larger.
func freeBesideQuota(free, capacity, quota uint64) uint64 {
	return free - min(free, diskio.Reserve(capacity)-diskio.Reserve(quota))
}

// awaitReport waits until the next report is due. The report comes early if so much was written since the
// last one that the node may have become full or has space again. It comes at once if there is a new
// placement leader, which plans nothing before it has reports. If the node stops, awaitReport returns false.
func (r *reporter) awaitReport(ctx context.Context) bool {
	const looks = 10
	a := r.a
	due := time.Now().Add(reportEvery)
	interrupted := r.limited // that report must not postpone the regular one
	r.seeding, r.limited = false, false
	enough := uint64(math.MaxUint64)
	if a.cfg.QuotaBytes > 0 {
		enough = uint64(a.cfg.QuotaBytes) / 32
	}
	if _, capacity, err := a.engine.DiskFree(); err == nil && capacity > 0 {
		enough = min(enough, capacity/100)
	}
	written := a.engine.Written()
	leader := a.placement.SequencerNode()
	// While the node fills up quickly it reports more often, because until other nodes know, they let it overshoot its limit.
	for i := 0; r.filling && i < looks; i++ {
		if !clock.Sleep(ctx, reportEvery/looks/looks) {
			break
		}
		if a.engine.Written()-written > enough {
			return true
		}
	}
	for range looks {
		if !clock.Rest(ctx, reportEvery/looks) {
			return false
		}
		r.filling = a.engine.Written()-written > enough
		if r.filling || a.placement.SequencerNode() != leader || a.alarms.full() != r.full {
			return true
		}
		r.seeding = a.seeding.Load() > 0
		if r.seeding {
			a.seeding.Add(-1)
			return true
		}
		r.limited = a.deps.Quotas.NewlyLimited()
		regularIsDue := interrupted && time.Since(r.scanned) >= reportEvery
		// On a throttled node, each look may take several times as long, and a late report would count as an outage.
		if r.limited || regularIsDue || time.Now().After(due) {
			return true
		}
	}
	return true
}

// upgradeEngine lets the engine use the new on-disk format once no node can be rolled back.
func (a *Agent) upgradeEngine() {
	var err error
	if a.InForce(catalog.FeatureSmallBlobs) {
		err = a.engine.Format.SeparateSmallValues()
	}
	if err == nil && a.InForce(catalog.FeatureDiskChecks) {
		err = a.engine.Damage.Enable()
	}
	if err == nil && a.InForce(catalog.FeatureDeletionReserve) {
		err = a.engine.Deletion.Reserve()
	}
	if err != nil {
		a.log.Warn("failed to upgrade the storage format; retrying with the next report", zap.Error(err))
	}
}

// collectTimeout is how long a compaction of the engine waits until old versions below the compaction floor
// are removed. It is less than the 5 s after which etcdctl gives up.
const collectTimeout = 3 * time.Second

// Compact makes the engine free disk space. If a node is full, etcd's manual says: compact, defragment,
// disarm the alarm. So Compact then first waits until the history below the compaction floor is removed.
// Afterwards it checks at once whether this node is still full. The engine finishes even if ctx ends.
//
// The compaction itself can show that the node is full, because memtables do not count until they are flushed. A full
// node removes history sooner, so the engine is then compacted once more.
func (a *Agent) Compact(ctx context.Context) error {
	full := a.alarms.anyFull()
	for {
		if full {
			a.awaitHistory(context.WithoutCancel(ctx))
		}
		if err := a.engine.Compact(ctx); err != nil {
			return err
		}
		a.CheckSpace()
		if full || !a.alarms.anyFull() {
			return nil
		}
		full = true
	}
}

// awaitHistory waits until the history below the compaction floor is removed. If that takes too long, the
// engine is compacted again later.
func (a *Agent) awaitHistory(ctx context.Context) {
	wait, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	_, floor, err := a.placement.Confirm(wait)
	if err == nil {
		err = a.ranges.AwaitCollected(wait, floor)
	}
	if err != nil {
		a.log.Warn("some compacted history remains; the engine will be compacted again after it is removed",
			zap.Error(err))
		select {
		case a.compactAt <- floor:
		default: // a compaction is already pending
		}
	}
}

// lateCollectTimeout is how long a repeated compaction waits for the history. A range without a leader must not hold up the
// others.
const lateCollectTimeout = time.Minute

// runLateCompactions repeats each compaction of the engine for which Compact could not wait until the history was removed.
func (a *Agent) runLateCompactions(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case floor := <-a.compactAt:
			wait, cancel := context.WithTimeout(ctx, lateCollectTimeout)
			_ = a.ranges.AwaitCollected(wait, floor)
			cancel()
		}
		if err := a.engine.Compact(ctx); err != nil && ctx.Err() == nil {
			a.log.Warn("failed to compact the engine of a full node", zap.Error(err))
		}
		a.CheckSpace()
	}
}
