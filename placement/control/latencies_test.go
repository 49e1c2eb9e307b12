package control

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// disks sets the latencies and the throughput of some nodes' disks.
func (f fleet) disks(readMs, syncMs int64, ops float64, nodes ...ids.NodeID) fleet {
	for _, n := range nodes {
		f[n].report.SyncUs, f[n].report.Disk = 1000*syncMs, &pontoonpb.DiskReport{ReadUs: 1000 * readMs, Ops: ops, Probing: true}
	}
	return f
}

func TestSlowDiskVerdicts(t *testing.T) {
	const read, sync = "disk read latency", "disk sync latency"
	for _, tc := range []struct {
		name   string
		change func(f fleet)
		want   string // of node 1
	}{
		{"reads", func(f fleet) { f.disks(15, 2, 100, 1) }, read},
		{"syncs", func(f fleet) { f.disks(1, 15, 100, 1) }, sync},
		{"within the margin", func(f fleet) { f.disks(10, 11, 100, 1) }, ""},
		{"all are slow", func(f fleet) { f.disks(50, 50, 100, 1, 2, 3) }, ""},
		{"busy", func(f fleet) { f.disks(40, 45, 3000, 1) }, ""},
		{"at its limit for reads", func(f fleet) { f.disks(40, 2, 3000, 1) }, ""},
		{"one report to a new leader", func(f fleet) { f.disks(15, 1000, 100, 1)[1].report.Disk.Probing = false }, ""},
		{"busy with writes", func(f fleet) { f.disks(0, 45, 2000, 1) }, ""},
		{"busy and very slow", func(f fleet) { f.disks(300, 300, 3000, 1) }, sync},
		{"less busy than the others", func(f fleet) { f.disks(40, 45, 1000, 1).disks(1, 2, 2000, 2, 3) }, sync},
		{"many fast reads, slow syncs", func(f fleet) { f.disks(1, 45, 2000, 1) }, sync},
		{"leads everything", func(f fleet) { r := f.disks(40, 2, 400, 1)[1].report; r.UsedCpus, r.Cpus = 2, 8 }, read},
		{"at its CPU limit", func(f fleet) { f.disks(40, 40, 100, 1)[1].report.Cpus = 0.1 }, ""},
		{"busy machine", func(f fleet) { f.disks(40, 40, 100, 1)[1].report.MachineBusy = 0.9 }, ""},
		{"often descheduled", func(f fleet) { f.disks(40, 40, 100, 1).delay(30*time.Millisecond, 1) }, ""},
	} {
		f, verdict := newFleet(3, time.Millisecond).disks(1, 2, 100, 1, 2, 3), fitness{}
		tc.change(f)
		verdict.judge(time.Minute, 1, f)
		if got := verdict.slow(1); !strings.HasPrefix(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestUncomparedDiskDoesNotDelayRecovery(t *testing.T) {
	var verdict fitness
	for i, response := range []time.Duration{time.Second, time.Millisecond, time.Millisecond} {
		verdict.judge(time.Duration(i)*time.Minute, 1, newFleet(3, time.Millisecond).disks(20, 2, 100, 1).delay(response, 1))
		if got := verdict.slow(1); (got != "") != (i < 2) {
			t.Errorf("minute %d: slow is %q", i, got)
		}
	}
}

// TestDiskProbes has one node that reads. The read latency of the others is known only while they probe.
func TestDiskProbes(t *testing.T) {
	verdict, now := fitness{}, time.Hour
	for i, step := range []struct {
		own, others, seconds int64
		slow, probe          bool
	}{
		{1, 0, 10, false, false},
		{20, 0, 60, false, true}, {20, 20, 1, false, false}, {20, 0, 60, false, false}, // all are like that
		{200, 0, 5, false, true}, {200, 20, 1, true, true}, // the wait for probes counts
		{200, 0, 60, true, true},
		{20, 20, 29, true, true}, {20, 20, 3, false, false},
	} {
		for range step.seconds {
			now += time.Second
			verdict.judge(now, 1, newFleet(3, time.Millisecond).disks(step.own, 2, 100, 1).disks(step.others, 2, 100, 2, 3))
		}
		if got := verdict.slow(1); (got != "") != step.slow || verdict.probe != step.probe {
			t.Fatalf("step %d, %+v: slow is %q, probe is %v", i, step, got, verdict.probe)
		}
	}
}
