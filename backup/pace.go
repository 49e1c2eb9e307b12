package backup

import (
	"context"
	"io"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
)

// beginJob paces the sorting or sending of a snapshot, which takes as much CPU as I/O.
func beginJob(d *diskio.Disk) *diskio.Job {
	job := d.Begin(diskio.Backup)
	job.Yield = true
	return job
}

// paced is a writer that stays within the background budget.
type paced struct {
	w   io.Writer
	n   int64
	job *diskio.Job
}

func (w *paced) Write(b []byte) (int, error) {
	_ = w.job.Pace(context.Background(), len(b)) // pauses are short, and w fails once its reader has left
	n, err := w.w.Write(b)
	w.n += int64(n)
	return n, err
}
