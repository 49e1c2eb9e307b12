package storage

import (
	"context"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
)

// The writers of tables that wait for the budget. Flushes only use it up, because commits may be waiting for them.
const (
	byCompaction vfs.DiskWriteCategory = "pebble-compaction"
	byImport     vfs.DiskWriteCategory = "import"
)

// pacedTable writes a table or blob file within the background I/O budget.
type pacedTable struct {
	vfs.File
	e                  *Engine
	by                 vfs.DiskWriteCategory
	job                *diskio.Job
	written, submitted int64
}

func newPacedTable(e *Engine, f vfs.File, by vfs.DiskWriteCategory) *pacedTable {
	return &pacedTable{File: f, e: e, by: by, job: e.IO.Begin(diskio.Compaction)}
}

// Write implements vfs.File.
func (t *pacedTable) Write(p []byte) (int, error) {
	n, err := t.File.Write(p)
	t.written += int64(n)
	step := int(t.written-t.submitted) / diskio.StepBytes * diskio.StepBytes
	if err != nil || step == 0 {
		return n, err
	}
	t.submitted += int64(step)
	switch t.by {
	case byImport:
	case byCompaction:
		t.job.Behind = t.e.IO.CompactionsBehind() || t.e.reclaimer.behind()
		step *= 2 // it has read as much
	default:
		t.job.Behind = true
		t.e.IO.ObserveFlush(step)
	}
	_ = t.job.Pace(t.e.working, step) // a closing engine finishes its tables without pauses
	if t.e.IO.Limited() {
		// Otherwise the page cache would gather the steps into bursts again, and syncs of the WAL would queue behind them.
		_, err = t.SyncTo(t.submitted)
	}
	return n, err
}

// depthEvery limits how often the depth of L0 is read, which takes Pebble's lock.
const depthEvery = 100 * time.Millisecond

// tablesChanged is called by Pebble, with its lock held.
func (d *disk) tablesChanged() {
	d.e.Deletion.stale.Store(true)
	if d.opened.Load() {
		d.e.wake(&d.measuring)
	}
}

func (d *disk) measureDepth(ctx context.Context) {
	d.e.IO.SetDepth(int(d.e.db.Metrics().Levels[0].Sublevels))
	clock.Sleep(ctx, depthEvery)
}
