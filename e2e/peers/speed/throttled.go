package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// throttled is a cluster whose nodes each have a CPU quota, so that on one machine a node added is CPU added.
// The clients run outside the quotas.
type throttled struct {
	*bench
	name    string // of the store and its size, for messages
	groups  cgroups
	conns   []*clientv3.Client // two for each node
	traffic *traffic           // nil until the quotas apply
	stop    func()
}

// prepareQuotas checks that the CPU of nodes can be limited.
func (o *options) prepareQuotas() (cgroups, error) {
	debug.SetGCPercent(400) // the clients must leave the machine to the nodes
	return findCgroups(cgroupMount)
}

// startThrottled starts a cluster whose quotas do not apply yet, so that it can be filled quickly.
func (o *options) startThrottled(groups cgroups, store string, nodes, ranges int) (*throttled, error) {
	// Go would choose this for a process that starts under the quota. Only the nodes inherit it.
	const threads = "GOMAXPROCS"
	must(o.program(store))
	before := os.Getenv(threads)
	check(os.Setenv(threads, fmt.Sprint(max(2, math.Ceil(o.quota/100)))))
	defer func() { check(os.Setenv(threads, before)) }()
	// A tenth of a core is too little for the default timeouts of either store.
	flags := append(o.shardFlags(store, evenSplits(loadSpan, ranges, loadKey)),
		"--heartbeat-interval", "300", "--election-timeout", "3000")
	c, err := o.launch(store, store, nodes, flags)
	if err != nil {
		return nil, err
	}
	t := &throttled{
		bench: &bench{cluster: c, o: o, store: store, ctx: context.Background()},
		name:  fmt.Sprintf("%s, %d nodes", store, nodes), groups: groups,
	}
	for i := range 2 * nodes {
		t.conns = append(t.conns, c.dial(i))
	}
	release := sync.OnceFunc(t.releaseGroups)
	beforeAbort.Store(&release)
	t.stop = func() {
		if t.traffic != nil {
			t.traffic.stop()
		}
		for _, cl := range t.conns {
			_ = cl.Close()
		}
		release()
		c.Stop()
	}
	return t, nil
}

// logf reports progress.
func (t *throttled) logf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s %s: %s\n", time.Now().Format(time.TimeOnly), t.name, fmt.Sprintf(format, args...))
}

// releaseGroups kills the nodes and removes their cgroups.
func (t *throttled) releaseGroups() {
	parallel(len(t.Nodes), len(t.Nodes), func(i int) {
		n := t.Nodes[i]
		t.groups.lift(n.PID())
		_ = n.Kill()
		t.groups.remove(n.PID())
	})
}

// throttle applies the quotas, and starts the clients.
func (t *throttled) throttle(first *phase) {
	for _, n := range t.Nodes {
		check(t.groups.limit(n.PID(), t.o.quota))
	}
	t.traffic = startTraffic(t.conns, t.o.clients*len(t.Nodes), t.o.distribution, first)
	t.logf("%d callers start, and each node has %g%% of a core", t.traffic.callers, t.o.quota)
}

// usage is how much of their quota the nodes used during a measurement, and how busy the whole machine was.
type usage struct{ busiest, mean, machine float64 }

const (
	quotaUsed   = 0.9  // the least use at which the quota is what limits a node
	machineFull = 0.85 // from here on, nodes wait for a core
)

func (u usage) String() string {
	return fmt.Sprintf("quota used: busiest %.2f, mean %.2f; machine %.0f%% busy", u.busiest, u.mean, 100*u.machine)
}

// shortfall says why a result with this usage does not count, or returns "". With oneNode, the workload is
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

// observe waits for a duration, and returns the usage and the seconds that really passed.
func (t *throttled) observe(d time.Duration) (u usage, seconds float64) {
	began, before := time.Now(), t.cpuTimes()
	busy, total := machineTicks()
	time.Sleep(d)
	seconds = time.Since(began).Seconds()
	for i, now := range t.cpuTimes() {
		used := (now - before[i]).Seconds() / seconds / (t.o.quota / 100)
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

const (
	settlePoll = 500 * time.Millisecond
	// Leaders that are spread evenly have settled if they stay for settleEven. Any others may only be waiting:
	// placement takes about 12 s to notice a busy node, and leaves a new leader alone for 10 s.
	settleEven, settleUneven = 2 * time.Second, 15 * time.Second
	settleMax                = 90 * time.Second
)

// settle waits, while the clients run, until automatic leader placement has stopped moving leaders.
func (t *throttled) settle() {
	if t.store == "etcd" {
		return
	}
	admin := pontoonpb.NewAdminClient(t.client(0).ActiveConnection())
	var s settling
	for began := time.Now(); ; time.Sleep(settlePoll) {
		ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
		overview, err := admin.Overview(ctx, &pontoonpb.OverviewRequest{})
		cancel()
		var led []int
		for _, n := range overview.GetNodes() {
			led = append(led, int(n.GetStanding().GetLeaders()))
		}
		switch took := time.Since(began); {
		case err == nil && s.settled(took, overview.GetLeaders().GetSpread(), led):
			t.logf("leaders settled after %.0f s at %v", took.Seconds(), led)
			return
		case took > settleMax && err != nil:
			abort(fmt.Errorf("failed to ask where the leaders are: %w", err))
		case took > settleMax:
			t.logf("leaders still move after %v, now %v; measuring anyway", settleMax, led)
			return
		}
	}
}

// settling tracks since when leader placement has been stable.
type settling struct {
	since  time.Duration
	spread bool
	led    []int // the leaders of each node at that time
}

// settled takes the placement at some time, and reports whether it has been stable for long enough. Balancing by
// load never quite stops, so a few moves do not count.
func (s *settling) settled(now time.Duration, spread bool, led []int) bool {
	if len(led) == 0 {
		return false
	}
	total, changes := 0, 0
	for i, n := range led {
		total += n
		if i < len(s.led) {
			changes += max(n-s.led[i], s.led[i]-n)
		}
	}
	if spread != s.spread || len(led) != len(s.led) || changes > 2*max(1, total/50) {
		*s = settling{now, spread, led}
	}
	if spread && float64(slices.Max(led)) <= 1.25*float64(total)/float64(len(led))+1 {
		return now-s.since >= settleEven
	}
	return now-s.since >= settleUneven
}
