package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

const (
	samplesPerCycle = 10
	// A resource is flat if it grows by at most these factors. Sizes vary more, because compactions come in waves.
	flatCount, flatSize = 1.1, 1.2
)

// trend is the use of a resource over a run.
type trend struct {
	owner, name, unit string
	samples           []float64
}

// trends judges whether resources stay flat once the first quarter of a run has warmed them up.
type trends struct{ all []*trend }

// add records a sample. A count has no unit.
func (t *trends) add(owner, name, unit string, v float64) {
	at := slices.IndexFunc(t.all, func(r *trend) bool { return r.owner == owner && r.name == name })
	if at < 0 {
		at, t.all = len(t.all), append(t.all, &trend{owner: owner, name: name, unit: unit})
	}
	t.all[at].samples = append(t.all[at].samples, v)
}

// addNodes samples the sum over some nodes.
func (t *trends) addNodes(owner string, nodes []*proc.Node) {
	fetchAll(nodes, "/debug/pprof/heap?gc=1", waitMax) // so that garbage does not count
	scraped, series := fetchAll(nodes, "/metrics", waitMax), 0.0
	for line := range strings.Lines(string(slices.Concat(scraped...))) {
		if !strings.HasPrefix(line, "#") {
			series++
		}
	}
	t.add(owner, "goroutines", "", countGoroutines(slices.Concat(fetchAll(nodes, goroutinesPath, waitMax)...)))
	t.add(owner, "heap", "MiB", sumOf(scraped, "go_memstats_heap_alloc_bytes")/(1<<20))
	t.add(owner, "descriptors", "", sumOf(scraped, "process_open_fds"))
	t.add(owner, "metric series", "", series)
	t.addDisks(owner, nodes)
}

const goroutinesPath = "/debug/pprof/goroutine?debug=1"

// goroutineGroup matches the number of goroutines with one stack, and its innermost frame.
var goroutineGroup = regexp.MustCompile(`(?m)^(\d+) @.*\n(.*)`)

// countGoroutines counts the goroutines in profiles. It omits the gRPC server's idle workers, whose number follows the
// latest burst of requests. A worker that is stuck in a handler counts.
func countGoroutines(profiles []byte) (n float64) {
	for _, m := range goroutineGroup.FindAllStringSubmatch(string(profiles), -1) {
		if !strings.Contains(m[2], "grpcserver.(*Server).run.") {
			n += must(strconv.ParseFloat(m[1], 64))
		}
	}
	return n
}

func (t *trends) addDisks(owner string, nodes []*proc.Node) {
	var mib float64
	for _, n := range nodes {
		mib += dirSize(n.Dir)
	}
	t.add(owner, "disk use", "MiB", mib)
}

// addProcess samples a process that has no metrics.
func (t *trends) addProcess(owner string, pid int) {
	var size, resident int
	must(fmt.Sscan(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid)))), &size, &resident))
	t.add(owner, "memory", "MiB", float64(resident*os.Getpagesize())/(1<<20))
	t.add(owner, "descriptors", "", float64(len(must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))))))
}

// String returns the medians of the last cycle, with a line for each owner.
func (t *trends) String() string {
	var text strings.Builder
	for i, r := range t.all {
		separator := ","
		if i == 0 || r.owner != t.all[i-1].owner {
			separator = "\n  " + r.owner + ":"
		}
		recent := median(r.samples[max(0, len(r.samples)-samplesPerCycle):])
		fmt.Fprint(&text, separator, " ", r.name, " ", strings.TrimSpace(number(recent)+" "+r.unit))
	}
	return text.String()
}

// figures compares the median of the last quarter with that of the second.
func (t *trends) figures() (all []*figure) {
	for _, r := range t.all {
		var quarters [4]float64
		for i := range quarters {
			quarters[i] = median(r.samples[i*len(r.samples)/4 : (i+1)*len(r.samples)/4])
		}
		f := &figure{Name: r.owner + ": " + r.name, Unit: r.unit, Goal: flatSize, Less: true, Note: fmt.Sprintf("by quarter: %.0f", quarters)}
		if r.unit == "" {
			f.Goal = flatCount
		}
		if slices.Contains(quarters[:], 0) {
			f.Invalid = "it was not measured"
		}
		f.add(quarters[3], quarters[1])
		all = append(all, f)
	}
	return all
}
