package diskio

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
)

// Class is a kind of background work.
type Class int

// The classes.
const (
	Snapshot   Class = iota // Raft snapshots, sent or received
	Repair                  // those that restore fault tolerance
	Compaction              // the engine's flushes and compactions
	Collection              // garbage collection
	Backup
	Requested  // scans and replica checks that someone waits for
	Scan       // those that nobody waits for
	bulkWrites // see WriteLimits
)

var classes = [...]struct {
	name   string
	weight float64
	floor  float64 // bytes per second that the class gets however small the budget is
	// A job rests for this multiple of its working time. On cached data, nothing else limits its use of the CPU.
	rest time.Duration
}{
	Snapshot:   {name: "snapshot", weight: 4, floor: 8 << 20},
	Repair:     {name: "repair", weight: 16, floor: 32 << 20}, // the least default of --snapshot-rate
	Compaction: {name: "compaction", weight: 4, floor: 4 << 20},
	Collection: {name: "collection", weight: 2, floor: 4 << 20},
	Backup:     {name: "backup", weight: 1, floor: 4 << 20},
	Requested:  {name: "requested", weight: 2, floor: 8 << 20},
	Scan:       {name: "scan", weight: 1, floor: 2 << 20, rest: 10},
	bulkWrites: {name: "bulk-writes", weight: 2, floor: 16 << 20},
}

// SnapshotClass returns the class of a Raft snapshot.
func SnapshotClass(repair bool) Class {
	if repair {
		return Repair
	}
	return Snapshot
}

const (
	// SeekBytes is the cost of a random read. Cloud volumes offer about this much bandwidth per operation.
	SeekBytes = 32 << 10
	// StepBytes is the work between two pauses. It occupies a slow volume for about as long as a sync does.
	StepBytes = 256 << 10
	// busyRestMax limits a rest for busy CPUs, because the time before it may have been spent waiting, not computing.
	busyRestMax = 20 * time.Millisecond
	// restMax limits the rest of a class. A stall of the process or the disk counts as working time, and would otherwise
	// be multiplied into a rest that looks like a hang to those who wait behind the job.
	restMax = time.Second
)

// Job paces one goroutine's background work. It holds no resources.
type Job struct {
	// Behind says that the work is not keeping up with the writes that cause it. It then uses up the budget of other
	// jobs, and does not wait for its own.
	Behind bool
	// Yield limits the job to a quarter of a CPU while the CPUs are saturated.
	Yield bool

	disk    *Disk
	class   Class
	cpus    cpu.Pressure
	bytes   int // since resumed
	resumed time.Time
}

// Begin starts a job.
func (d *Disk) Begin(c Class) *Job { return &Job{disk: d, class: c, resumed: time.Now()} }

// Pace reports that the job has read or written some bytes, and pauses if it is ahead of its budget. It is cheap enough
// to call for each key. It fails only if ctx has ended.
func (j *Job) Pace(ctx context.Context, bytes int) error {
	if j.bytes += bytes; j.bytes < StepBytes {
		return nil
	}
	class, worked := &classes[j.class], time.Since(j.resumed)
	pause := min(class.rest*worked, restMax)
	if j.Yield && j.cpus.Short() {
		pause = max(pause, min(3*worked, busyRestMax))
	}
	if d := j.disk; d != nil {
		c := j.class
		if c == Repair && d.CompactionsBehind() {
			c = Snapshot // the disk is saturated, and a stalled engine would cost more than a slower repair
		}
		d.mu.Lock()
		pause = max(pause, d.mu.budget.spend(time.Now(), c, j.bytes, j.Behind))
		d.mu.Unlock()
	}
	if pause > 0 {
		clock.Sleep(ctx, pause)
	}
	j.bytes, j.resumed = 0, time.Now()
	return context.Cause(ctx)
}
