package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// kubeOptions are the flags that only the mode kube has.
type kubeOptions struct {
	pods, events                    int
	rate                            float64
	faultTime, compact, pause, down time.Duration
	prevKV                          bool
}

func (o *kubeOptions) register(fs *flag.FlagSet) {
	fs.IntVar(&o.pods, "pods", 0, "kube: `number` of pods of 10 KB; 0: as in a cluster of -size nodes")
	fs.IntVar(&o.events, "events", 0, "kube: `number` of stored events of 700 bytes; 0: as in a cluster of -size nodes")
	fs.Float64Var(&o.rate, "rate", 0, "kube: `writes` per second of the steady load; 0: half of the first store's peak")
	fs.BoolVar(&o.prevKV, "prev-kv", true, "kube, soak: watch with prev_kv, as Kubernetes does before 1.38")
	fs.DurationVar(&o.faultTime, "fault-time", 11*time.Minute, "kube: length of the phase faults")
	fs.DurationVar(&o.compact, "compact", 5*time.Minute, "kube: interval of the compactions in the phase faults")
	fs.DurationVar(&o.pause, "pause", 30*time.Second, "kube: how long an apiserver pauses in the phase faults")
	fs.DurationVar(&o.down, "down", time.Minute, "kube: how long the killed node stays down, at most until the phase faults ends")
}

// kubePhases run in this order on one cluster. The default of -only leaves out faults.
var kubePhases = []struct {
	name string
	run  func(*kubeRun)
}{
	{"peak", (*kubeRun).peak}, {"steady", (*kubeRun).steady}, {"traffic", (*kubeRun).traffic},
	{"history", (*kubeRun).history}, {"stream", (*kubeRun).stream}, {"faults", (*kubeRun).faults},
}

// etcdBytesMax is the largest size that etcd recommends.
const etcdBytesMax = 8 << 30

// kubeRun is one store's turn in the mode kube.
type kubeRun struct {
	*controlPlane
	usage  *usageMeter
	rate   float64    // of the steady load. Both stores get the same, so that their latencies are comparable.
	killed *proc.Node // while it is down
}

// kube runs the control plane of a Kubernetes cluster with -size nodes.
func kube(o *options) ([]*figure, error) {
	model := func() *kubeModel { return newKubeModel(o.size, o.kube.pods, o.kube.events) }
	if err := o.prepareKube(model()); err != nil {
		return nil, err
	}
	s := o.newSheet()
	for range o.rounds {
		rate := o.kube.rate
		for _, store := range o.stores() {
			k := newControlPlane(s.startTurn(store), model())
			r := &kubeRun{controlPlane: k, usage: &usageMeter{nodes: k.Nodes, byPID: map[int]nodeUsage{}}, rate: rate}
			r.run()
			rate = r.rate
			k.Stop()
		}
	}
	return s.figures, nil
}

// prepareKube checks the options first, so that a mistake does not waste the time of loading.
func (o *options) prepareKube(m *kubeModel) error {
	var names []string
	for _, p := range kubePhases {
		names = append(names, p.name)
	}
	if err := o.checkOnly(names...); err != nil {
		return err
	}
	switch {
	case o.kube.rate == 0 && !o.selected("peak") && slices.ContainsFunc([]string{"steady", "history", "faults"}, o.selected):
		return errors.New("invalid -only: expected the phase peak, or a -rate for the steady load")
	case o.selected("faults") && (o.nodes < 3 || o.replicas == 1 || o.replicas == 2):
		return errors.New("invalid -nodes or -replicas: expected 3 or more for the phase faults, which kills a node")
	case o.selected("faults") && o.kube.compact <= o.kube.pause:
		return errors.New("invalid -compact: expected more than -pause, or the paused apiserver loses its history")
	}
	fmt.Fprintf(os.Stderr, "%d nodes, %d pods and %d events: %.0f MB. Such a cluster peaks at %.0f writes/s.\n",
		o.size, len(m.pods.revisions), len(m.events.revisions), m.bytes()/1e6, m.perSecond())
	if m.bytes() > etcdBytesMax && o.stores()[0] == "etcd" {
		fmt.Fprintln(os.Stderr, "That is too much for etcd, so Pontoon runs alone.")
		o.skipEtcd = true
	}
	if o.profile != "" {
		return os.MkdirAll(o.profile, 0o755)
	}
	return nil
}

func (r *kubeRun) run() {
	defer r.startProgressLog()()
	before := ownCPU()
	r.show("load", "s", timed(r.loadObjects)/1000)
	r.show("load: CPU of the nodes", "s", r.cpu()/1e6)
	r.show("load: CPU of the client", "s", (ownCPU() - before).Seconds())
	r.awaitRest()
	r.show("after the load: pods", "", float64(len(r.pods.revisions)))
	r.show("after the load: keys and values", "MB", r.bytes()/1e6)
	r.showSize("after the load")
	r.showUsage("after the load")
	for _, p := range kubePhases {
		if r.o.selected(p.name) {
			r.logf("phase %s", p.name)
			p.run(r)
			r.checkNodes()
		}
	}
	r.showDiskUse("at the end")
	r.showUsage("at the end")
	r.show("retried attempts to write", "", float64(r.retries.Load()))
	r.show("watches that the store ended", "", float64(r.endedWatches.Load()))
}

func (r *kubeRun) showUsage(when string) {
	used := r.usage.read()
	r.show(when+": peak memory of a node", "MiB", used.peakMiB)
	if r.store != "etcd" {
		r.show(when+": copied between nodes", "MB", used.copied/1e6)
	}
}

// showQuantile shows nothing if there is no sample.
func (r *kubeRun) showQuantile(name string, ms []float64, q float64) {
	if len(ms) > 0 {
		r.show(name, "ms", quantile(ms, q))
	}
}

// showFallbacks reports the fallbacks to history while f runs. etcd does not count them.
func (r *kubeRun) showFallbacks(when string, f func()) {
	before := r.usage.read().fallbacks
	if f(); r.store == "etcd" {
		return
	}
	n := r.usage.read().fallbacks - before
	if r.show(when+": fallbacks to history", "", n); n > 0 && r.store == "pontoon" {
		r.fail("watchers stay live", fmt.Errorf("%s: %.0f spills and scans of history", when, n))
	}
}

func (r *kubeRun) length() time.Duration { return r.o.duration(15 * time.Second) }

// peak measures the highest rate of the mix. A write counts once all caches have its event.
func (r *kubeRun) peak() {
	r.startApiservers(1)
	defer r.stopApiservers()
	r.writeDuring(0, r.writeMix, sleepFor(r.o.warm))
	r.verify()
	r.took.take()
	r.showFallbacks("peak", func() {
		began, cpu := time.Now(), r.cpu()
		writes := r.writeDuring(0, r.writeMix, sleepFor(r.length()))
		r.catchUp()
		perSecond := writes / time.Since(began).Seconds()
		r.show("peak: writes with their events", "/s", perSecond)
		r.show("peak: CPU per write", "µs", (r.cpu()-cpu)/writes)
		r.rate = cmp.Or(r.rate, perSecond/2)
	})
	took := r.took.take()
	r.showQuantile("peak: renewals, p99", took[r.leases.name], 0.99)
	r.showQuantile("peak: longest consistent read", took[consistentReads], 1)
	r.showQuantile("peak: write to event, p99", r.verify(), 0.99)
}

// steady measures latencies below the peak.
func (r *kubeRun) steady() {
	r.startApiservers(1)
	defer r.stopApiservers()
	r.show("steady: writes", "/s", r.writeDuring(r.rate, r.writeMix, sleepFor(r.length()))/r.length().Seconds())
	took := r.took.take()
	for _, row := range []struct {
		name string
		ms   []float64
	}{
		{"renewals", took[r.leases.name]}, {"pod writes", took[r.pods.name]}, {"event writes", took[r.events.name]},
		{consistentReads, took[consistentReads]}, {"write to event", r.verify()},
	} {
		r.showQuantile("steady: "+row.name+", p50", row.ms, 0.5)
		r.showQuantile("steady: "+row.name+", p99", row.ms, 0.99)
	}
}

// traffic measures what watched updates of pods and of the largest objects cost.
func (r *kubeRun) traffic() {
	r.startApiservers(1)
	defer r.stopApiservers()
	r.showFallbacks("pod updates", func() {
		began, before := time.Now(), r.usage.read()
		updates := r.writeDuring(0, func(caller int, due time.Time) { r.write(r.pods, r.pods.objectFor(caller), false, due) },
			sleepFor(r.length()/3))
		r.catchUp()
		r.show("pod updates: with their events", "/s", updates/time.Since(began).Seconds())
		after := r.usage.read()
		r.show("pod updates: sent between nodes for each", "KB", (after.sent-before.sent-(after.copied-before.copied))/1000/updates)
	})
	r.showFallbacks("objects of 1.4 MB", func() {
		for i := range 12 {
			r.write(r.large, i%len(r.large.revisions), false, time.Now())
			time.Sleep(time.Second / 3)
		}
		r.catchUp()
	})
	r.verify()
}

// history gives both stores the same history, replays it, and then compacts it under the steady load.
func (r *kubeRun) history() {
	from := r.revision()
	r.compact(from, clientv3.WithCompactPhysical())
	versions := []int{min(100_000, 50*r.o.size), min(20_000, len(r.pods.revisions)/3)}
	var caches []*watchCache
	for n, res := range []*kubeResource{r.leases, r.pods} {
		caches = append(caches, newWatchCache(res, slices.Clone(res.revisions), from))
		const prime = 2654435761 // scatters the changes over all keys
		for left, objects := versions[n], len(res.revisions); left > 0; left -= objects {
			r.writeBatches(res, min(left, objects), func(i int) int { return i * prime % objects })
		}
	}
	time.Sleep(r.length() / 3) // the engines finish these writes, whose CPU time is not the replay's
	for n, c := range caches {
		r.replay(c, versions[n])
	}

	r.startApiservers(1)
	defer r.stopApiservers()
	revision := r.revision()
	r.writeDuring(r.rate, r.writeMix, func() {
		time.Sleep(r.o.warm)
		r.took.take()
		began := time.Now()
		r.compact(revision, clientv3.WithCompactPhysical())
		r.show(fmt.Sprintf("compaction of %d versions", versions[0]+versions[1]), "s", time.Since(began).Seconds())
		time.Sleep(r.length()/3 - time.Since(began)) // a quick compaction alone has too few renewals for a p99
	})
	renewals := r.took.take()[r.leases.name]
	r.showQuantile("compaction: renewals, p99", renewals, 0.99)
	r.showQuantile("compaction: longest renewal", renewals, 1)
	r.verify()
}

// replay lets a cache catch up with a number of events.
func (r *kubeRun) replay(c *watchCache, events int) {
	a := r.newApiserver(1, c.r)
	defer a.stop()
	began, cpu := time.Now(), r.cpu()
	a.follow(0, c)
	await(catchUpTimeout, func() bool { n, _ := c.progress(); return n >= events })
	if n, _ := c.progress(); n != events {
		r.fail("no event is missing", fmt.Errorf("a replay of %s has %d of %d events", c.r.name, n, events))
		return
	}
	r.show("replay of "+c.r.name, "/s", float64(events)/time.Since(began).Seconds())
	r.show("replay of "+c.r.name+": CPU per event", "µs", (r.cpu()-cpu)/float64(events))
	r.verifyEvents(a)
	r.verifyObjects(c)
}

// stream lists all pods after a restart of the store, and then at the node of each apiserver. These differ in whether
// they have a replica.
func (r *kubeRun) stream() {
	r.usage.read()
	parallel(len(r.Nodes), len(r.Nodes), func(i int) { _ = r.Nodes[i].Stop(time.Minute) }) // or else it is killed
	r.show("restart of the store", "s", timed(func() {
		ctx, cancel := context.WithTimeout(r.ctx, retryTimeout)
		defer cancel()
		check(r.Start(ctx))
		const probes = 32 // gets that wait for the elections of the pods' ranges, and warm almost nothing
		parallel(probes, probes, func(i int) {
			key := r.pods.key(i * len(r.pods.revisions) / probes)
			r.retry("get a pod", func(ctx context.Context) error { return failure(r.client(1).Get(ctx, key)) })
		})
	})/1000)
	measure := func(when string, node int) {
		var c *watchCache
		cpu := r.cpu()
		r.showWithGoal("stream of all pods, "+when, "s", timed(func() { c = r.list(r.client(node), r.pods) })/1000, 1.2)
		r.show("stream of all pods, "+when+": CPU per pod", "µs", (r.cpu()-cpu)/float64(len(c.objects)))
		r.verifyObjects(c)
	}
	measure("after the restart", 1)
	for i := range kubeWatchers {
		r.list(r.client(1+2*i), r.pods) // a node's first list may read from replicas that are still cold
		measure("warm", 1+2*i)
	}
}
