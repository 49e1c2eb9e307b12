package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// soakSamples is the number of intervals into which a soak is divided.
const soakSamples = 60

// soak runs two long workloads sequentially.
func soak(o *options) (figures []*figure, err error) {
	if err = o.checkOnly("kube", "aging"); err == nil && o.selected("kube") {
		figures, err = soakKube(o)
	}
	if err == nil && o.selected("aging") {
		figures = append(figures, soakAging(o)...)
	}
	return figures, err
}

// soakKube runs a control plane on Pontoon at half its peak rate. It compares the last quarter of the run with the
// quarter before, so anything that keeps growing misses its goal.
func soakKube(o *options) (figures []*figure, err error) {
	figures = []*figure{
		{Name: "disk use of a node", Unit: "MiB", Goal: 1.1}, {Name: "memory of a node", Unit: "MiB", Goal: 1.1},
		{Name: "ranges", Goal: 1.1}, {Name: "p99", Unit: "ms", Goal: 1.25},
	}
	samples := make([][]float64, len(figures))
	_, err = workload{run: func(b *bench) {
		k := b.startControlPlane()
		defer k.stop()
		const probe = 30 * time.Second
		rate := float64(len(k.run(probe, 0))) / probe.Seconds() / 2
		for i := range soakSamples {
			interval := o.duration(time.Hour) / soakSamples
			latencies := k.run(interval, rate)
			now := []float64{
				b.diskUse(), must(b.procField("status", "VmRSS")) / 1024, float64(b.ranges()), quantile(latencies, 0.99),
			}
			for j, v := range now {
				samples[j] = append(samples[j], v)
			}
			fmt.Fprintf(os.Stderr, "%d of %d: %.0f writes/s; disk, memory, ranges, p99: %.0f\n",
				i+1, soakSamples, float64(len(latencies))/interval.Seconds(), now)
		}
	}}.runOn(o, side{"pontoon", kubeSplits(o)})
	if err != nil {
		return nil, err
	}
	for i, f := range figures {
		f.Less = true
		f.add(median(samples[i][soakSamples*3/4:]), median(samples[i][soakSamples/2:soakSamples*3/4]))
	}
	return figures, nil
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
