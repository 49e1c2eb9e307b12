package backup

import (
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
)

// pace gives priority to client requests: while the CPUs are saturated, a snapshot uses a quarter of one. It is used by
// one goroutine.
type pace struct {
	cpus  cpu.Pressure
	bytes int
	since time.Time
}

const (
	// paceBytes is the number of bytes processed between two checks of the CPU load.
	paceBytes = 256 << 10
	// pauseMax limits a pause, because the time before it may have been spent waiting, not computing.
	pauseMax = 20 * time.Millisecond
)

// did reports work on some bytes. It may pause.
func (p *pace) did(bytes int) {
	if p.since.IsZero() {
		p.since = time.Now()
	}
	if p.bytes += bytes; p.bytes < paceBytes {
		return
	}
	if p.cpus.Short() {
		time.Sleep(min(3*time.Since(p.since), pauseMax))
	}
	p.bytes, p.since = 0, time.Now()
}

// paced is a writer that pauses while the CPUs are saturated.
type paced struct {
	w io.Writer
	n int64
	p pace
}

func (w *paced) Write(b []byte) (int, error) {
	w.p.did(len(b))
	n, err := w.w.Write(b)
	w.n += int64(n)
	return n, err
}
