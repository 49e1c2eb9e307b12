package storage

import (
	"math"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/tasks"
)

// unlimited is the room on a disk of unknown size without a quota. Adding sizes to it does not overflow.
const unlimited = math.MaxInt64 / 4

// DiskFree returns the free and the total bytes of the data directory's file system. The space that is reserved for
// deleting the data does not count as free; see Deletion. As in df, what is kept for root or for others is in neither.
func (e *Engine) DiskFree() (free, total uint64, err error) {
	free, total, err = e.FileSystemFree()
	return free - min(free, uint64(e.Deletion.reservedBytes())), total, err
}

// FileSystemFree is DiskFree for the work that frees space or restores a quorum, which may use all of it.
func (e *Engine) FileSystemFree() (free, total uint64, err error) {
	if e.diskFree != nil {
		return e.diskFree()
	}
	u, err := e.fs.GetDiskUsage(e.dir)
	return u.AvailBytes, u.AvailBytes + u.UsedBytes, err
}

// FollowSpace updates the cost of deletion for the number of live keys in all replicas, and lets the engine react to
// changes of the free space. Other programs cause those without notice, so the owner calls it before each measurement.
func (e *Engine) FollowSpace(liveKeys int64) {
	e.Deletion.follow(liveKeys)
	disk := e.measureDisk()
	e.Deletion.compareWith(disk)
	e.reclaimer.follow(min(disk.room, e.quotaRoom()))
}

// The engine reports each 1/fillingShare of its capacity that is written, and at least each fillingBytesMax. Both are a small
// part of diskio.Reserve.
const (
	fillingShare    = 256
	fillingBytesMin = 64 << 10
	fillingBytesMax = 64 << 20
)

// Filling gets a value whenever so much was committed that the owner should measure the free space. A timer is not enough:
// a burst can use up the reserve of a small disk in milliseconds, and a WAL that cannot be written fails the engine.
func (e *Engine) Filling() <-chan struct{} { return e.disk.filling }

func (e *Engine) countWritten(bytes uint64) {
	step := uint64(min(max(e.capacity/fillingShare, fillingBytesMin), fillingBytesMax))
	total := e.written.Add(bytes)
	if total/step == (total-bytes)/step {
		return
	}
	tasks.Signal(e.disk.filling)
}

// diskSpace is one measurement of the disk. If its size is unknown, it has unlimited space and no reserve.
type diskSpace struct {
	free    int64 // in the file system
	reserve int64 // see diskio.Reserve
	// room is what can be added until the node counts as full. It is negative on a full node.
	room int64
	// spare is what the work that frees space may take for its new files. Even a full node has some.
	spare int64
	// tight means that a few flushes could make the node full.
	tight bool
}

func (e *Engine) measureDisk() diskSpace {
	disk := diskSpace{free: unlimited, room: unlimited, spare: unlimited}
	if free, capacity, err := e.FileSystemFree(); err == nil && capacity > 0 {
		disk.free = int64(min(free, unlimited))
		disk.reserve = int64(diskio.Reserve(capacity))
		unreserved := disk.free - e.Deletion.reservedBytes()
		disk.room = unreserved - int64(diskio.FreeToResume(capacity))
		// If another program has taken the reserve, only what is left for deletions can get it back.
		usable := max(unreserved, min(disk.free, disk.reserve))
		disk.spare = diskio.Spare(uint64(usable), capacity)
		disk.tight = disk.room < stepMemTables*e.memTableBytes()
	}
	e.disk.tight.Store(disk.tight)
	return disk
}

// quotaRoom returns what can be added until the node counts as full by its quota.
func (e *Engine) quotaRoom() int64 {
	if e.quotaBytes <= 0 {
		return unlimited
	}
	return diskio.DataToResume(e.quotaBytes) - e.DataBytes()
}

func (e *Engine) memTableBytes() int64 { return int64(optionsOf(e).MemTableSize) }
