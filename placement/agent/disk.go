package agent

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// probeFor is how long a request for probes lasts. It outlasts a change of the placement leader, whose successor has
// only the reports to tell it which disks are slow.
const probeFor = 5 * reportEvery

// diskMonitor reports the health of the node's disk, and probes it when the placement leader asks.
type diskMonitor struct {
	asked atomic.Pointer[time.Time]
	kick  chan struct{} // capacity 1

	// Owned by the reporter.
	ops     int64
	counted time.Time
	rate    float64
}

func (m *diskMonitor) report(r *pontoonpb.NodeReport, h diskio.Health) {
	if passed := time.Since(m.counted); passed >= reportEvery/2 {
		m.rate, m.ops, m.counted = float64(h.Ops-m.ops)/passed.Seconds(), h.Ops, time.Now()
	}
	r.SyncUs = max(r.SyncUs, h.Sync.Microseconds())
	r.Disk = &pontoonpb.DiskReport{ReadUs: h.Read.Microseconds(), Ops: m.rate, Probing: m.probing()}
}

func (m *diskMonitor) probing() bool {
	asked := m.asked.Load()
	return asked != nil && time.Since(*asked) < probeFor
}

func (m *diskMonitor) requestProbes() {
	m.asked.Store(new(time.Now()))
	tasks.Signal(m.kick)
}

func (a *Agent) runProbes(ctx context.Context) {
	for {
		select {
		case <-a.disk.kick:
			a.engine.IO.Probe(ctx, a.disk.probing)
		case <-ctx.Done():
			return
		}
	}
}
