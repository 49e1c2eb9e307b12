package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/peers/official"
)

const (
	valueBytes = 256
	heldKey    = "speed" // what is read
)

// work is a run of the benchmark.
type work struct {
	name  string
	total int
	args  []string
}

// works are the runs of load. many is a thousand clients on a hundred connections, one is a single client.
func works(quick bool) []work {
	many, one := []string{"--conns=100", "--clients=1000"}, []string{"--conns=1", "--clients=1"}
	put := []string{"put", fmt.Sprintf("--val-size=%d", valueBytes), "--key-space-size=1000000"}
	get := []string{"range", heldKey, "--consistency=l"}
	all := []work{
		{"put", 60000, append(append(put, "--sequential-keys"), many...)},
		{"get", 100000, append(get, many...)},
		{"put 1", 2000, append(append(put, "--sequential-keys"), one...)},
		{"get 1", 5000, append(get, one...)},
		{"random put", 60000, append(put, many...)},
	}
	for i := range all {
		if quick {
			all[i].total /= 4
		}
	}
	return all
}

// measured is what one run has shown.
type measured struct {
	perSecond float64
	cpu       float64 // µs of all nodes for a request
	generator float64 // µs of the benchmark
}

func (o *options) measure(c *cluster, w work, more ...string) (m measured, err error) {
	args := append(append([]string{}, w.args...), fmt.Sprint("--total=", w.total))
	run, err := official.Benchmark(must(o.program("benchmark")), c.Cluster, append(args, more...)...)
	if err != nil {
		return m, err
	}
	r, err := run.Report("")
	each := func(d time.Duration) float64 { return float64(d.Microseconds()) / float64(w.total) }
	return measured{r.PerSecond, each(run.Nodes), each(run.Generator)}, err
}

// pair is Pontoon and etcd, side by side. With -old, another Pontoon takes the place of etcd.
type pair struct{ pontoon, etcd *cluster }

// benchmarkSplits returns the splits that spread the keys of etcd's benchmark tool over all nodes, if there are more
// nodes than replicas. Those keys are varints, so they fill only the upper half of the keyspace.
func (o *options) benchmarkSplits() string {
	if !o.sharded() {
		return ""
	}
	return fmt.Sprint(2 * o.shardedRanges())
}

func (o *options) pair(splits string) (p pair, err error) {
	other := o.baseline()
	if p.etcd, err = o.start(other, other, o.members(other), splits); err != nil {
		return p, err
	}
	if p.pontoon, err = o.start("pontoon", "pontoon", o.nodes, splits); err != nil {
		p.etcd.Stop()
	}
	return p, err
}

func (p pair) stop() {
	p.pontoon.Stop()
	p.etcd.Stop()
}

// turns measures a work with both stores. The order changes with each round, because the second one finds a
// machine that is warmer, or busier.
func (o *options) turns(p pair, round int, w work, more ...string) (pontoon, etcd measured, err error) {
	if o.together {
		var other error
		var wg sync.WaitGroup
		wg.Go(func() { etcd, other = o.measure(p.etcd, w, more...) })
		pontoon, err = o.measure(p.pontoon, w, more...)
		wg.Wait()
		return pontoon, etcd, errors.Join(err, other)
	}
	if round%2 == 1 {
		pontoon, err = o.measure(p.pontoon, w, more...)
	}
	if err == nil {
		etcd, err = o.measure(p.etcd, w, more...)
	}
	if err == nil && round%2 == 0 {
		pontoon, err = o.measure(p.pontoon, w, more...)
	}
	return pontoon, etcd, err
}

func load(o *options) (figures []*figure, err error) {
	p, err := o.pair(o.benchmarkSplits())
	if err != nil {
		return nil, err
	}
	defer p.stop()
	goals := map[string]float64{"put": 2.5, "get": 1.7, "put 1": 1}
	switch {
	case o.old != "":
		goals = map[string]float64{"put": .97, "get": .97}
	case o.rtt > 0:
		goals = map[string]float64{"put": 2}
	}
	for _, w := range works(o.quick) {
		if !o.selected(w.name) {
			continue
		}
		rate := &figure{Name: w.name, Unit: "/s", Goal: o.goal(goals[w.name]), Or: w.name + ", CPU"}
		// etcd's CPU is divided by Pontoon's, so that more is better here, too.
		cpu := &figure{
			Name: w.name + ", CPU", Unit: "requests for a second of CPU", Goal: o.goal(goals[w.name]), Or: w.name,
		}
		if w.name == "put 1" {
			rate.Or, cpu.Goal = "", 0
		}
		generator := &figure{Name: w.name + ", benchmark's CPU", Unit: "µs"}
		for round := range o.rounds {
			a, b, err := o.turns(p, round, w)
			if err != nil {
				return nil, err
			}
			rate.add(a.perSecond, b.perSecond)
			cpu.add(1e6/a.cpu, 1e6/b.cpu)
			generator.add(a.generator, b.generator)
			fmt.Fprintf(os.Stderr, "%s, round %d: %.0f/s with %.1f µs, %s %.0f/s with %.1f µs\n",
				w.name, round+1, a.perSecond, a.cpu, o.baseline(), b.perSecond, b.cpu)
		}
		figures = append(figures, rate, cpu, generator)
	}
	o.printSpread(p.pontoon)
	return figures, nil
}

// rate measures the CPU for a put when the puts are given.
func rate(o *options) ([]*figure, error) {
	p, err := o.pair(o.benchmarkSplits())
	if err != nil {
		return nil, err
	}
	defer p.stop()
	const perSecond = 5000
	w := work{"", 10 * perSecond, works(false)[4].args}
	f := &figure{Name: "put at 5,000/s, CPU", Unit: "µs", Goal: o.goal(.7), Less: true}
	for round := range o.rounds {
		a, b, err := o.turns(p, round, w, fmt.Sprint("--rate=", perSecond))
		if err != nil {
			return nil, err
		}
		f.add(a.cpu, b.cpu)
		fmt.Fprintf(os.Stderr, "round %d: %.0f µs, etcd %.0f µs\n", round+1, a.cpu, b.cpu)
	}
	return []*figure{f}, nil
}

// idle measures nodes without load, both stores at the same time.
func idle(o *options) ([]*figure, error) {
	p, err := o.pair(o.benchmarkSplits())
	if err != nil {
		return nil, err
	}
	defer p.stop()
	settle, span := 20*time.Second, 12*time.Second
	if o.quick {
		settle, span = 5*time.Second, 5*time.Second
	}
	time.Sleep(settle)
	nodes := "three"
	if o.nodes != 3 {
		nodes = fmt.Sprint(o.nodes)
	}
	cpu := &figure{Name: fmt.Sprint(nodes, " idle nodes, CPU"), Unit: "% of a core", Goal: o.goal(1), Less: true}
	wakes := &figure{Name: fmt.Sprint(nodes, " idle nodes, wake-ups"), Unit: "/s"}
	for range o.rounds {
		var used, woken [2]float64
		clusters := []*cluster{p.pontoon, p.etcd}
		for i, c := range clusters {
			before, err := official.CPU(c.Cluster)
			if err != nil {
				return nil, err
			}
			used[i], woken[i] = -before.Seconds(), -wakeUps(c)
		}
		time.Sleep(span)
		for i, c := range clusters {
			after, err := official.CPU(c.Cluster)
			if err != nil {
				return nil, err
			}
			used[i], woken[i] = used[i]+after.Seconds(), woken[i]+wakeUps(c)
		}
		cpu.add(100*used[0]/span.Seconds(), 100*used[1]/span.Seconds())
		wakes.add(woken[0]/span.Seconds(), woken[1]/span.Seconds())
	}
	return []*figure{cpu, wakes}, nil
}

// wakeUps is how often the threads of all nodes have waited for something.
func wakeUps(c *cluster) (sum float64) {
	for _, n := range c.Nodes {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", n.PID()))
		for _, file := range files {
			text, _ := os.ReadFile(file)
			_, rest, _ := strings.Cut(string(text), "\nvoluntary_ctxt_switches:")
			var count float64
			_, _ = fmt.Sscan(rest, &count)
			sum += count
		}
	}
	return sum
}

// ranges compares 200 ranges with one.
func ranges(o *options) (figures []*figure, err error) {
	one, err := o.start("one", "pontoon", o.nodes, "")
	if err != nil {
		return nil, err
	}
	defer one.Stop()
	many, err := o.start("many", "pontoon", o.nodes, "200")
	if err != nil {
		return nil, err
	}
	defer many.Stop()
	put := []string{
		"put", fmt.Sprintf("--val-size=%d", valueBytes), "--key-space-size=1000000000", "--clients=1000",
	}
	for _, conns := range []int{1000, 12} {
		f := &figure{Name: fmt.Sprintf("200 ranges, %d connections", conns), Unit: "/s", Goal: .8}
		w := work{"", 60000, append(put, fmt.Sprint("--conns=", conns))}
		for round := range o.rounds {
			a, b, err := o.turns(pair{many, one}, round, w)
			if err != nil {
				return nil, err
			}
			f.add(a.perSecond, b.perSecond)
		}
		figures = append(figures, f)
	}
	return figures, nil
}
