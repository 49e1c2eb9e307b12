package main

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// busyMax is the share of the machine, or of one core for the generator, above which it may be what limits a rate.
const busyMax = 0.8

// window is one measurement of a load on a system.
type window struct {
	perSecond float64 // operations that succeeded
	failed    float64 // share of all operations
	p99       float64 // in milliseconds

	cpu    float64 // of all nodes, in microseconds per operation
	frames float64 // between Pontoon's nodes, per operation

	quota     float64   // of each node, in percent of a core; 0: none
	nodes     []float64 // the share of its quota that each node used, or without one, of a core
	machine   float64   // the share of all cores that was busy
	generator float64   // in cores
	idle      float64   // the cores used by the systems that were waiting for their turn
}

// flaw says why a window does not count, or returns "".
func (w window) flaw() string {
	switch {
	case w.perSecond == 0:
		return "no request succeeded"
	case w.failed > failedMax:
		return fmt.Sprintf("%.0f%% of the requests failed", 100*w.failed)
	case w.quota == 0: // the machine is meant to be the limit
		return ""
	case w.machine > busyMax:
		return fmt.Sprintf("the machine was %.0f%% busy; stop other programs, or lower -quota or -client-quota", 100*w.machine)
	case w.generator > busyMax:
		return fmt.Sprintf("the generator used %.0f%% of a core; lower -quota or -client-quota", 100*w.generator)
	}
	return ""
}

// costs describes everything but the rate.
func (w window) costs() string {
	text := fmt.Sprintf("p99 %s ms; %.1f µs", number(w.p99), w.cpu)
	if w.frames > 0 {
		text += fmt.Sprintf(" and %.3f frames", w.frames)
	}
	var shares []string
	for _, share := range w.nodes {
		shares = append(shares, fmt.Sprintf("%.0f", 100*share))
	}
	return text + fmt.Sprintf(" each; nodes %s%%, generator %.0f%%, idle systems %.0f%%, machine %.0f%%",
		strings.Join(shares, " "), 100*w.generator, 100*w.idle, 100*w.machine)
}

// measure takes one turn: it starts a load, warms it up, and measures a window. running are all systems that have started.
func (r *runningSystem) measure(l scaleLoad, callers int, running []*runningSystem) window {
	g := r.startLoad(l, callers)
	r.warmUp(g, callers)
	// A scrape uses some of the quota, so frames are counted over a slightly longer interval than the rest.
	framesBefore, doneBefore := r.countFrames(g)
	w := r.observe(g, r.o.quotaOf(l), running)
	frames, done := r.countFrames(g)
	g.stop()
	w.frames = (frames - framesBefore) / max(1, done-doneBefore)

	r.logf("%s, %d callers per node: %.0f/s; %s", r.row(l), callers, w.perSecond, w.costs())
	if flaw := w.flaw(); flaw != "" {
		r.logf("this window does not count: %s", flaw)
	}
	r.logLayout()
	return w
}

// warmUp waits for at least -warm. All callers start at once, and their first responses come in waves, so it also waits
// until a few of these have passed.
func (r *runningSystem) warmUp(g *generator, callers int) {
	const waves = 3
	time.Sleep(r.o.warm)
	await(warmMax, func() bool { return g.done.Load() >= int64(waves*callers*r.nodes) })
}

// observe measures the running load for the length of a window.
func (r *runningSystem) observe(g *generator, quota float64, running []*runningSystem) window {
	idleBefore := r.cpuOfOthers(running)
	busyBefore, ticksBefore := machineTicks()
	ownBefore := ownCPU()
	nodesBefore := r.cpuSeconds()
	g.takeOutcomes()
	began := time.Now()

	time.Sleep(r.o.time)

	seconds := time.Since(began).Seconds()
	ended := g.takeOutcomes()
	nodes := r.cpuSeconds()
	busy, ticks := machineTicks()
	succeeded := float64(ended.succeeded())
	failed := float64(ended.failed.Load())
	w := window{
		perSecond: succeeded / seconds,
		failed:    failed / max(1, succeeded+failed),
		p99:       ended.p99(),
		cpu:       1e6 * (total(nodes) - total(nodesBefore)) / max(1, succeeded),
		quota:     quota,
		machine:   (busy - busyBefore) / max(1, ticks-ticksBefore),
		generator: (ownCPU() - ownBefore).Seconds() / seconds,
		idle:      (r.cpuOfOthers(running) - idleBefore) / seconds,
	}
	allowed := seconds * cmp.Or(quota/100, 1)
	for i := range nodes {
		w.nodes = append(w.nodes, (nodes[i]-nodesBefore[i])/allowed)
	}
	if failed > 0 {
		r.logf("%.0f requests failed: %v", failed, *ended.lastError.Load())
	}
	return w
}

// cpuSeconds returns the CPU time that each node has used.
func (r *runningSystem) cpuSeconds() (each []float64) {
	for _, t := range r.clusters {
		for _, used := range t.cpuTimes() {
			each = append(each, used.Seconds())
		}
	}
	return each
}

func (r *runningSystem) cpuOfOthers(running []*runningSystem) (seconds float64) {
	for _, other := range running {
		if other != r {
			seconds += total(other.cpuSeconds())
		}
	}
	return seconds
}

func total(values []float64) (sum float64) {
	for _, v := range values {
		sum += v
	}
	return sum
}

// countFrames returns the frames that the nodes have sent to each other, and the operations up to the same moment.
func (r *runningSystem) countFrames(g *generator) (frames, done float64) {
	if r.store == "etcd" {
		return 0, 0
	}
	before := g.done.Load()
	scraped := fetchAll(r.allNodes(), "/metrics", waitMax)
	midway := float64(before+g.done.Load()) / 2
	return sumOf(scraped, "pontoon_transport_frames_total", `"out"`), midway
}

// saveProfiles records the CPU profiles of -profile. They get a turn of their own, because they use some of the quota.
func (r *runningSystem) saveProfiles(l scaleLoad, callers int) {
	if r.o.profile == "" || r.store == "etcd" {
		return
	}
	g := r.startLoad(l, callers)
	defer g.stop()
	r.warmUp(g, callers)
	parallel(len(r.clusters), len(r.clusters), func(i int) {
		t := r.clusters[i]
		dir := filepath.Join(r.o.profile, fmt.Sprintf("%s-%s-%d", fileName(t.name), l.name, callers))
		t.saveProfiles(dir, r.o.time)
	})
}
