package control

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Slowness is relative to the median node. So a cluster that is uniformly busy or distant has no slow node,
// and only a minority can be slow.
const (
	// A node is slow if a latency is slowFactor times the median node's, and a margin above it.
	slowFactor = 5
	slowMargin = 50 * time.Millisecond
	diskMargin = 10 * time.Millisecond
	// A node may be slow only because it does most of the work, and so would its successor. It gets busyMargin.
	busyMargin = 200 * time.Millisecond
	// At its CPU limit, a node's latencies are those of its queues. It gets saturatedMargin if it is serving requests,
	// and its limit is no lower than the median node's.
	saturatedMargin = time.Second
	// Its CPUs are busy if it uses at least busyCPUs, and busyFactor times as many as the median node.
	busyCPUs, busyFactor = 0.25, 1.5
	// Its disk can be busy from busyOps per second. A disk that is saturated by fewer is as good as broken.
	busyOps = 500
	// starvedFrom is the CPU utilization from which the measured duration of I/O includes waits for a CPU.
	starvedFrom = 0.7
	// measuredMin is how many nodes need a measurement for its median to be that of a healthy one.
	measuredMin = 3
	// observersMax limits the nodes whose probes are used. Otherwise each evaluation would sort a sample for every pair
	// of nodes.
	observersMax = 31
)

// measures has the latencies and the load of the nodes for which they are known.
type measures struct {
	live                 map[ids.NodeID]*nodeReport
	response, sync, read measured[time.Duration]
	cpus, limit, ops     measured[float64]
	hasty                bool // a single report decides
}

type measured[T time.Duration | float64] struct {
	of     map[ids.NodeID]T
	median T
}

func newMeasured[T time.Duration | float64](of map[ids.NodeID]T) measured[T] {
	m := measured[T]{of: of}
	if len(of) > 0 {
		m.median = slices.Sorted(maps.Values(of))[len(of)/2]
	}
	return m
}

// diskBaseline has the last medians that enough disks contributed to, or lower ones. Often only one node has reads to
// measure, and the others need not probe their disks while it stays close to these.
type diskBaseline struct{ sync, read time.Duration }

// measure summarizes the reports, and updates the baseline.
func measure(live map[ids.NodeID]*nodeReport, baseline *diskBaseline) *measures {
	sync, read := map[ids.NodeID]time.Duration{}, map[ids.NodeID]time.Duration{}
	cpus, limit, ops := map[ids.NodeID]float64{}, map[ids.NodeID]float64{}, map[ids.NodeID]float64{}
	for n, r := range live {
		if us := r.report.GetSyncUs(); us > 0 {
			sync[n] = time.Duration(us) * time.Microsecond
		}
		if us := r.report.GetDisk().GetReadUs(); us > 0 {
			read[n] = time.Duration(us) * time.Microsecond
		}
		cpus[n], limit[n], ops[n] = r.report.GetUsedCpus(), r.report.GetCpus(), r.report.GetDisk().GetOps()
	}
	disks := func(of map[ids.NodeID]time.Duration, median *time.Duration) measured[time.Duration] {
		if m := newMeasured(of).median; len(of) >= measuredMin || m > 0 && m < *median {
			*median = m
		}
		return measured[time.Duration]{of, *median}
	}
	return &measures{
		live: live, response: newMeasured(responseTimes(live)), cpus: newMeasured(cpus), ops: newMeasured(ops),
		sync: disks(sync, &baseline.sync), read: disks(read, &baseline.read), limit: newMeasured(limit),
	}
}

// responseTimes returns the ones that most other nodes observe, so neither a slow observer nor a single slow link
// counts against a node.
func responseTimes(live map[ids.NodeID]*nodeReport) map[ids.NodeID]time.Duration {
	observed, response := map[ids.NodeID][]time.Duration{}, map[ids.NodeID]time.Duration{}
	nodes := slices.Sorted(maps.Keys(live))
	observers := min(len(nodes), observersMax)
	for i := range observers {
		for _, l := range live[nodes[i*len(nodes)/observers]].report.GetLinks() {
			if to := ids.NodeID(l.Node); l.RoundTripUs > 0 && live[to] != nil {
				observed[to] = append(observed[to], time.Duration(l.RoundTripUs)*time.Microsecond)
			}
		}
	}
	for n, times := range observed {
		if slices.Sort(times); len(times) >= 2 {
			response[n] = times[(len(times)-1)/2]
		}
	}
	return response
}

// symptom is what a node's latencies show. The zero value is a healthy node.
type symptom struct {
	why     string // describes a limit that the node exceeds
	suspect bool   // its disk looks slow
	disk    bool   // and enough other disks are measured to be sure
}

// examine compares a node with the limits, divided by strictness.
func (m *measures) examine(n ids.NodeID, strictness time.Duration) (s symptom) {
	// One report may show a single stall. It is only enough if the previous placement leader suspected a disk too.
	conclusive := !m.hasty || m.live[n].report.GetDisk().GetProbing()
	disk := func(what string, l measured[time.Duration]) {
		if why := exceeds(what, l, n, m.diskMargin(n), strictness); why != "" {
			if s.suspect = true; conclusive && len(l.of) >= measuredMin {
				s.why, s.disk = cmp.Or(s.why, why), true
			}
		}
	}
	s.why = exceeds("response time", m.response, n, m.responseMargin(n), strictness)
	disk("disk sync latency", m.sync)
	disk("disk read latency", m.read)
	return s
}

// exceeds describes a node's latency if it is above its limit.
func exceeds(what string, l measured[time.Duration], n ids.NodeID, margin, strictness time.Duration) string {
	if l.of[n] <= max(slowFactor*l.median/strictness, l.median+margin/strictness) {
		return ""
	}
	return fmt.Sprintf("%s %v (median node: %v)", what, l.of[n].Round(time.Millisecond), l.median.Round(10*time.Microsecond))
}

// lag describes a response time that clients notice, even if it has not lasted yet, or the node's load may explain it.
// A warning moves no leaders, so it needs less certainty.
func (m *measures) lag(n ids.NodeID) string {
	margin := slowMargin
	if m.responseMargin(n) == saturatedMargin {
		margin = saturatedMargin
	}
	return exceeds("response time", m.response, n, margin, 1)
}

func (m *measures) responseMargin(n ids.NodeID) time.Duration {
	r, limit := m.live[n].report, m.limit.of[n]
	serving := r.GetRates().GetWrites()+r.GetRates().GetReads() > 0 ||
		slices.ContainsFunc(r.GetRanges(), func(p *pontoonpb.RangeReport) bool { return p.Writes+p.Reads > 0 })
	if serving && limit > 0 && limit >= m.limit.median && m.cpus.of[n] >= starvedFrom*limit {
		return saturatedMargin
	}
	if m.cpus.of[n] >= max(busyCPUs, busyFactor*m.cpus.median) {
		return busyMargin
	}
	return slowMargin
}

func (m *measures) diskMargin(n ids.NodeID) time.Duration {
	r, read, sync := m.live[n].report, m.read.of[n], m.sync.of[n]
	queued := read == 0 || sync <= slowFactor*read // fast reads show that slow syncs are not waiting in a queue
	starved := r.GetMachineBusy() >= starvedFrom || r.GetCpus() > 0 && r.GetUsedCpus() >= starvedFrom*r.GetCpus() ||
		m.response.of[n] > m.response.median+diskMargin
	switch {
	case queued && m.ops.of[n] >= max(busyOps, m.ops.median):
		return busyMargin
	case starved:
		return m.responseMargin(n)
	}
	return diskMargin
}
