package main

import (
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// soakSamples is the number of intervals into which a soak is divided.
const soakSamples = 60

// soak runs three long workloads sequentially.
func soak(o *options) (figures []*figure, err error) {
	if err = o.checkOnly("kube", "aging", "watchers"); err == nil && o.selected("kube") {
		figures = soakKube(o)
	}
	if err == nil && o.selected("aging") {
		figures = append(figures, soakAging(o)...)
	}
	if err == nil && o.selected("watchers") {
		figures = append(figures, soakWatchers(o)...)
	}
	return figures, err
}

// soakKube runs a control plane on Pontoon at half its peak rate. It compares the last quarter of the run with the
// quarter before, so anything that keeps growing misses its goal.
func soakKube(o *options) []*figure {
	figures := []*figure{
		{Name: "disk use of a node", Unit: "MiB", Goal: 1.1}, {Name: "memory of a node", Unit: "MiB", Goal: 1.1},
		{Name: "ranges", Goal: 1.1}, {Name: "p99", Unit: "ms", Goal: 1.25},
	}
	samples := make([][]float64, len(figures))
	// Events are not loaded and expire sooner than in the model, so that their number levels off early in the run.
	checks := &sheet{o: o}
	k := newControlPlane(checks.startTurn("pontoon"), newKubeModel(o.size, o.kube.pods, eventsPerLease))
	defer k.Stop()
	k.eventTTL = 300
	k.loadObjects()
	k.startApiservers(1)
	defer k.stopApiservers()
	defer k.startCompactor(30 * time.Second)()
	interval := o.duration(time.Hour) / soakSamples
	probe := min(30*time.Second, 10*interval)
	rate := k.writeDuring(0, k.writeMix, sleepFor(probe)) / probe.Seconds() / 2
	k.verify()
	k.took.take()
	for i := range soakSamples {
		writes := k.writeDuring(rate, k.writeMix, sleepFor(interval))
		k.verify()
		took := k.took.take()
		now := []float64{
			k.diskUse(), must(k.procField("status", "VmRSS")) / 1024, float64(k.ranges()),
			quantile(slices.Concat(took[k.leases.name], took[k.nodes.name], took[k.pods.name], took[k.events.name]), 0.99),
		}
		for j, v := range now {
			samples[j] = append(samples[j], v)
		}
		k.logf("%d of %d: %.0f writes/s; disk, memory, ranges, p99: %.0f", i+1, soakSamples, writes/interval.Seconds(), now)
	}
	if n := k.retries.Load(); n > 0 {
		k.fail("writes succeed", fmt.Errorf("%d attempts have failed", n))
	}
	for i, f := range figures {
		f.Less = true
		f.add(median(samples[i][soakSamples*3/4:]), median(samples[i][soakSamples/2:soakSamples*3/4]))
	}
	return append(figures, checks.figures...)
}

// ranges returns the number of ranges.
func (b *bench) ranges() (n uint32) {
	ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
	defer cancel()
	admin := pontoonpb.NewAdminClient(b.client(0).ActiveConnection())
	for _, node := range must(admin.Plan(ctx, &pontoonpb.PlanQuery{})).GetNodes() {
		n += node.Leaders
	}
	return n
}

// diskUse returns the mean size of a node's data directory in MiB.
func (b *bench) diskUse() (mib float64) {
	for _, n := range b.Nodes {
		mib += dirSize(n.Dir) / float64(len(b.Nodes))
	}
	return mib
}

// dirSize returns the size of the files below a directory in MiB. Files that vanish meanwhile do not count.
func dirSize(dir string) (mib float64) {
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil {
			if info, err := d.Info(); err == nil {
				mib += float64(info.Size()) / (1 << 20)
			}
		}
		return nil
	})
	return mib
}
