package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// throttled is a cluster whose nodes each have a CPU quota, so that on one machine a node added is CPU added.
// The clients run outside the quotas.
type throttled struct {
	*bench
	name    string // of the store and its size, for messages
	groups  cgroups
	quota   float64            // of each node, in percent of a core
	conns   []*clientv3.Client // connsPerNode for each initial node
	traffic *traffic
	stop    func()
}

// setup describes the start of a cluster.
type setup struct {
	name          string // differs between the clusters that run at the same time
	store         string
	nodes, ranges int
	memoryLimit   string // of each Pontoon node; "": its default
}

// job is what the callers of a workload do on one cluster.
type job struct {
	request func(*caller) error
	key     func() string
}

// prepareQuotas checks that the CPU of nodes can be limited.
func (o *options) prepareQuotas() (cgroups, error) {
	debug.SetGCPercent(400) // the clients must leave the machine to the nodes
	if o.quota == 0 {
		return cgroups{}, nil
	}
	return findCgroups(cgroupMount)
}

// limitThreads gives new nodes the GOMAXPROCS that Go would choose if they started under the quota.
func limitThreads(quota float64) (restore func()) {
	const threads = "GOMAXPROCS"
	before := os.Getenv(threads)
	if quota > 0 {
		check(os.Setenv(threads, fmt.Sprint(max(2, math.Ceil(quota/100)))))
	}
	return func() { check(os.Setenv(threads, before)) }
}

// startThrottled starts the first nodes of a cluster. Their quotas do not apply yet, so that it can be filled quickly.
func (o *options) startThrottled(groups cgroups, s setup) (*throttled, error) {
	must(o.program(s.store))
	defer limitThreads(o.quota)()
	var flags []string
	if s.ranges > 1 || s.nodes != scaleReplicas {
		flags = o.shardFlags(s.store, evenSplits(loadSpan, s.ranges, loadKey))
	}
	if ms := o.election.Milliseconds(); ms > 0 {
		flags = append(flags, "--heartbeat-interval", fmt.Sprint(ms/10), "--election-timeout", fmt.Sprint(ms))
	}
	if o.profile != "" {
		flags = append(flags, "--enable-pprof")
	}
	if s.store != "etcd" {
		flags = append(flags, "--log-level", "info") // the default
	}
	if s.store != "etcd" && s.memoryLimit != "" {
		flags = append(flags, "--memory-limit", s.memoryLimit)
	}
	c, err := o.launch(fileName(s.name), s.store, s.nodes, flags)
	if err != nil {
		return nil, err
	}
	t := &throttled{
		bench: &bench{cluster: c, o: o, store: s.store, ctx: context.Background()},
		name:  s.name, groups: groups, quota: o.quota, traffic: newTraffic(),
	}
	for i := range connsPerNode * s.nodes {
		t.conns = append(t.conns, c.dial(i))
	}
	release := sync.OnceFunc(t.releaseGroups)
	others := beforeAbort.Load() // clusters that run together stop in reverse order
	releaseAll := func() {
		if release(); others != nil {
			(*others)()
		}
	}
	beforeAbort.Store(&releaseAll)
	t.stop = func() {
		t.traffic.stop()
		c.recordSize() // before release kills the nodes
		for _, cl := range t.conns {
			_ = cl.Close()
		}
		release()
		beforeAbort.Store(others)
		c.Stop()
	}
	return t, nil
}

// fileName joins the words of a name with hyphens.
func fileName(name string) string {
	words := strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune(" ,-", r) })
	return strings.Join(words, "-")
}

// logAs reports the progress of a cluster.
func logAs(name, format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s %s: %s\n", time.Now().Format(time.TimeOnly), name, fmt.Sprintf(format, args...))
}

func (t *throttled) logf(format string, args ...any) { logAs(t.name, format, args...) }

// releaseGroups kills the nodes and removes their cgroups.
func (t *throttled) releaseGroups() {
	if t.quota == 0 {
		return
	}
	parallel(len(t.Nodes), len(t.Nodes), func(i int) {
		n := t.Nodes[i]
		t.groups.lift(n.PID())
		_ = n.Kill()
		t.groups.remove(n.PID())
	})
}

// throttle applies the quotas.
func (t *throttled) throttle() {
	for _, n := range t.Nodes {
		t.limit(n)
	}
}

// changeQuota gives the nodes of a throttled cluster another quota.
func (t *throttled) changeQuota(percent float64) {
	if percent != t.quota {
		t.quota = percent
		t.throttle()
	}
}

func (t *throttled) limit(n *proc.Node) {
	if t.quota > 0 {
		check(t.groups.limit(n.PID(), t.quota))
	}
}

// growTo joins nodes, which start under their quota.
func (t *throttled) growTo(nodes int) {
	defer limitThreads(t.quota)()
	first := len(t.Nodes)
	for len(t.Nodes) < nodes {
		t.limit(must(t.JoinWith(t.o.zoneFlags(t.store, len(t.Nodes))...)))
	}
	ctx, cancel := context.WithTimeout(t.ctx, max(t.o.wait, waitMax))
	defer cancel()
	for i := first; i < nodes; i++ {
		check(t.Nodes[i].WaitReady(ctx))
		t.clients = append(t.clients, t.dial(i))
	}
}

// phase returns a phase whose callers are spread over all nodes.
func (t *throttled) phase(j job, callers int) *phase {
	return &phase{request: j.request, key: j.key, callers: callers, conns: t.conns}
}

// sample is one measurement.
type sample struct {
	perSecond float64 // requests that succeeded
	failed    float64 // share of all requests
	usage
}

// window is the default length of a measurement.
func (o *options) window() time.Duration {
	if o.quick {
		return 2 * time.Second
	}
	return 4 * time.Second
}

// measure returns the goodput of the current phase. If watchers fall behind, only the share that they receive counts.
func (t *throttled) measure(work string, p *phase, watched audience) (s sample) {
	defer t.profile(work, p)()
	woken := wakeUps(t.cluster)
	done, failed := p.done.Load(), p.failed.Load()
	written, delivered := watched.progress()
	var seconds float64
	s.usage, seconds = t.observe(func() {
		// Slow requests complete in waves, and a window must span several.
		const windowsMax, waves = 4, 3
		for i := 0; i == 0 || i < windowsMax && p.done.Load()-done < int64(waves*p.callers); i++ {
			time.Sleep(t.o.duration(t.o.window()))
		}
	})
	done, failed = p.done.Load()-done, p.failed.Load()-failed
	s.perSecond, s.failed = float64(done)/seconds, float64(failed)/float64(max(1, done+failed))
	if w, d := watched.progress(); w-written > d-delivered {
		s.perSecond *= float64(d-delivered) / float64(w-written)
	}
	t.logf("%s, %d callers: %.0f/s; %v; %.1f wake-ups per request",
		work, p.callers, s.perSecond, s.usage, (wakeUps(t.cluster)-woken)/float64(max(1, done)))
	if failed > 0 {
		t.logf("%d requests failed and %d succeeded: %v", failed, done, *p.lastError.Load())
	}
	return s
}

// usage is how much of their quota the nodes used during a measurement, and how busy the whole machine was. Without a
// quota, it is in cores.
type usage struct{ busiest, mean, machine float64 }

const (
	quotaUsed   = 0.9  // the least use at which the quota is what limits a node
	machineFull = 0.85 // from here on, nodes wait for a core
)

func (u usage) String() string {
	return fmt.Sprintf("quota used: busiest %.2f, mean %.2f; machine %.0f%% busy", u.busiest, u.mean, 100*u.machine)
}

// shortfall says why a rate with this usage is not the peak, or returns "". With oneNode, the workload is
// bound by a single leader, so only the busiest node has to use its quota.
func (u usage) shortfall(oneNode bool, quota float64) string {
	used, who := u.mean, "the mean node"
	if oneNode {
		used, who = u.busiest, "the busiest node"
	}
	switch {
	case used >= quotaUsed:
		return ""
	case u.machine >= machineFull:
		return fmt.Sprintf("%s used %.3f of its quota, and the machine was the limit: "+
			"stop other programs, or lower the quota of all stores with -quota %.0f", who, used, max(1, math.Floor(quota*used*0.9)))
	}
	return fmt.Sprintf("%s used %.3f of its quota although the machine had idle CPU: "+
		"the load is uneven, or it needs more -clients", who, used)
}

// observe returns the usage during a wait, and its length.
func (t *throttled) observe(wait func()) (u usage, seconds float64) {
	began, before := time.Now(), t.cpuTimes()
	busy, total := machineTicks()
	wait()
	seconds = time.Since(began).Seconds()
	for i, now := range t.cpuTimes() {
		used := (now - before[i]).Seconds() / seconds / cmp.Or(t.quota/100, 1)
		u.busiest, u.mean = max(u.busiest, used), u.mean+used/float64(len(before))
	}
	busyNow, totalNow := machineTicks()
	u.machine = (busyNow - busy) / max(1, totalNow-total)
	return u, seconds
}

// cpuTimes reads the CPU clock of each node. The ticks in /proc are too coarse for a few seconds of a small quota.
func (t *throttled) cpuTimes() (each []time.Duration) {
	for _, n := range t.Nodes {
		var now unix.Timespec
		clock := int32(^n.PID()<<3 | 2) // as clock_getcpuclockid(3) computes it
		if err := unix.ClockGettime(clock, &now); err != nil {
			abort(fmt.Errorf("failed to read the CPU time of %s, which may have exited: %w", n.Name, err))
		}
		each = append(each, time.Duration(now.Nano()))
	}
	return each
}

// machineTicks returns the time that all cores were busy, and their total time.
func machineTicks() (busy, total float64) {
	var user, nice, system, idle, iowait, irq, softirq, steal float64
	must(fmt.Sscanf(string(must(os.ReadFile("/proc/stat"))), "cpu %f %f %f %f %f %f %f %f",
		&user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal))
	busy = user + nice + system + irq + softirq + steal
	return busy, busy + idle + iowait
}
