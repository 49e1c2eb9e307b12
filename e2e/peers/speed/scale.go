package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"
)

// scaleWork is a workload of the scale matrix.
type scaleWork struct {
	name, title string
	goals       map[int]float64 // by node count, as multiples of etcd
	request     func() func(*caller) error
}

// The ranges and replicas for which the goals hold. The ranges divide evenly among 3, 6 and 9 nodes.
const scaleRanges, scaleReplicas = 54, 3

// risingGoal is the share of the three-node rate that rising keys must keep. One leader takes them all, so they
// cannot gain from more nodes.
const risingGoal = 0.9

func always(request func(*caller) error) func() func(*caller) error {
	return func() func(*caller) error { return request }
}

// scaleWorks run in this order. The watchers accept only single puts, so txn and lease come after watched.
var scaleWorks = []scaleWork{
	{"put", "Random put", map[int]float64{3: 1.7, 6: 3.0, 12: 5.0}, always(putRequest)},
	{"get", "Linearizable get", map[int]float64{3: 1.5, 6: 2.2, 12: 3.3}, always(getRequest)},
	{"watched", "Watched update", map[int]float64{3: 1.2, 6: 1.7, 12: 2.5}, nil},
	{"txn", "Two-key Txn", map[int]float64{3: 0.7, 6: 1.3, 12: 2.2}, always(txnRequest)},
	{"lease", "Lease and put", map[int]float64{3: 1.0, 6: 1.8, 12: 3.3}, always(leaseRequest)},
	{"tail", "Rising keys", nil, risingPuts},
}

// setup is one of the clusters that a round compares.
type setup struct {
	store string
	nodes int
}

// sample is one workload on one cluster in one round.
type sample struct {
	perSecond float64
	usage
	fault string // why it is wrong, whatever the usage
}

// matrix has the samples of each cluster and workload, by round.
type matrix map[setup]map[string][]sample

// scale measures six workloads on clusters of several sizes, as multiples of etcd's rate with the same CPU quota
// per node. Each round starts new clusters.
func scale(o *options) (figures []*figure, err error) {
	var names []string
	for _, w := range scaleWorks {
		names = append(names, w.name)
	}
	if err := o.checkOnly(names...); err != nil {
		return nil, err
	}
	groups, err := o.prepareQuotas()
	if err != nil {
		return nil, err
	}
	// The largest cluster comes early, because it shows whether the machine is large enough.
	setups := []setup{{"etcd", o.replicas}}
	for _, nodes := range slices.Backward(o.nodeCounts) {
		setups = append(setups, setup{"pontoon", nodes})
	}
	if o.old != "" {
		setups = append(setups, setup{"old", slices.Max(o.nodeCounts)})
	}
	m := matrix{}
	for round := range o.rounds {
		began := time.Now()
		for _, s := range setups {
			if err := m.run(o, groups, s); err != nil {
				return nil, err
			}
		}
		slices.Reverse(setups)
		figures = m.figures(o)
		fmt.Fprintf(os.Stderr, "round %d of %d took %.0f s\n", round+1, o.rounds, time.Since(began).Seconds())
		if round+1 < o.rounds { // so that an interrupted run keeps its finished rounds
			_ = judge(os.Stderr, figures, o.quick)
			check(o.write(figures))
		}
	}
	return figures, nil
}

// run measures all workloads on one new cluster.
func (m matrix) run(o *options, groups cgroups, s setup) error {
	t, err := o.startThrottled(groups, s.store, s.nodes, o.rangeCounts[0])
	if err != nil {
		return err
	}
	defer t.stop()
	t.preload(o.keys, func(i int) string { return spreadKey(i, o.keys) }, putRequest)
	puts := &phase{request: putRequest, keys: loadSpan}
	t.throttle(puts)
	t.settle()
	if m[s] == nil {
		m[s] = map[string][]sample{}
	}
	for _, w := range scaleWorks {
		var result sample
		switch {
		case !o.selected(w.name):
			continue
		case w.name == "put":
			result = t.measure(puts, nil)
		case w.name == "watched":
			result = t.measureWatched()
		default:
			result = t.measure(&phase{request: w.request(), keys: loadSpan}, nil)
		}
		m[s][w.name] = append(m[s][w.name], result)
		t.print(w.name, result, o.oneNode(s, w.name))
	}
	return nil
}

// oneNode reports whether a workload is bound by a single leader.
func (o *options) oneNode(s setup, work string) bool {
	return s.store == "etcd" || work == "tail" || o.distribution.skewed || o.rangeCounts[0] < s.nodes
}

func (t *throttled) print(work string, s sample, oneNode bool) {
	t.logf("%s: %.0f/s; %v", work, s.perSecond, s.usage)
	if why := cmp.Or(s.fault, s.shortfall(oneNode, t.o.quota)); why != "" {
		t.logf("%s does not count: %s", work, why)
	}
}

// failedMax is the share of requests that may fail. A few time out when a leader moves between slow nodes.
const failedMax = 0.01

// measure changes to a phase, and returns its rate. With watchers, that is at most the rate of the slowest.
func (t *throttled) measure(p *phase, watchers []*watcher) (s sample) {
	t.traffic.begin(p, t.o.warm)
	counts := func() []int {
		all := []int{int(p.done.Load())}
		for _, w := range watchers {
			events, _ := w.progress()
			all = append(all, events)
		}
		return all
	}
	before, failed := counts(), p.failed.Load()
	var seconds float64
	s.usage, seconds = t.observe(t.o.duration(t.o.window()))
	after, failed := counts(), p.failed.Load()-failed
	for i := range after {
		after[i] -= before[i]
	}
	s.perSecond = float64(slices.Min(after)) / seconds
	if float64(failed) > failedMax*float64(after[0]) {
		s.fault = fmt.Sprintf("%d requests failed and %d succeeded: %v", failed, after[0], *p.lastError.Load())
	}
	return s
}

// window is the default length of a measurement.
func (o *options) window() time.Duration {
	if o.quick {
		return 2 * time.Second
	}
	return 5 * time.Second
}

func (t *throttled) measureWatched() sample {
	var puts ledger
	watchers := kubeWatchersOf(t.cluster)
	s := t.measure(&phase{request: puts.put, keys: t.o.keys}, watchers)
	acks := puts.sorted()
	for _, w := range watchers {
		w.stop()
		if err := w.verify(acks); err != nil {
			s.fault = err.Error()
		}
	}
	return s
}

// scalePoint says where a figure belongs in the chart, and how it was measured.
type scalePoint struct {
	Work         string // its title
	Nodes        int
	EtcdMembers  int
	Replicas     int
	Ranges       int
	Quota        float64 // percent of a core for each node
	Distribution string
}

// figures compares the samples so far.
func (m matrix) figures(o *options) (figures []*figure) {
	etcd, three := setup{"etcd", o.replicas}, setup{"pontoon", 3}
	standard := !o.distribution.skewed && o.rangeCounts[0] == scaleRanges && o.replicas == scaleReplicas && o.rtt == 0
	for _, w := range scaleWorks {
		if !o.selected(w.name) {
			continue
		}
		for _, nodes := range o.nodeCounts {
			f := m.compare(o, w.name, setup{"pontoon", nodes}, etcd)
			f.Scale = &scalePoint{w.title, nodes, etcd.nodes, o.replicas, o.rangeCounts[0], o.quota, o.distributionName}
			if standard {
				f.Goal = w.goals[nodes]
			}
			figures = append(figures, f)
		}
		for _, nodes := range o.nodeCounts {
			if w.name == "tail" && nodes > three.nodes && m[three] != nil {
				f := m.compare(o, w.name, setup{"pontoon", nodes}, three)
				f.Name, f.Goal = f.Name+", compared with 3", risingGoal
				figures = append(figures, f)
			}
		}
		if largest := slices.Max(o.nodeCounts); o.old != "" {
			f := m.compare(o, w.name, setup{"pontoon", largest}, setup{"old", largest})
			f.Name += ", compared with -old"
			figures = append(figures, f)
		}
	}
	return figures
}

// compare returns the figure of a workload on two clusters. It counts if no round went wrong, and if both
// clusters used their quota in the median round.
func (m matrix) compare(o *options, work string, a, b setup) *figure {
	f := &figure{Name: fmt.Sprintf("%s, %d nodes", work, a.nodes), Unit: "/s", ByMedian: true}
	for round, s := range m[a][work] {
		f.add(s.perSecond, m[b][work][round].perSecond)
	}
	for _, s := range []setup{a, b} {
		var busiest, mean, machine []float64
		fault := ""
		for _, r := range m[s][work] {
			busiest, mean, machine = append(busiest, r.busiest), append(mean, r.mean), append(machine, r.machine)
			fault = cmp.Or(fault, r.fault)
		}
		u := usage{median(busiest), median(mean), median(machine)}
		f.Note = cmp.Or(f.Note, u.String())
		if why := cmp.Or(fault, u.shortfall(o.oneNode(s, work), o.quota)); why != "" && f.Invalid == "" {
			f.Invalid = fmt.Sprintf("%s on %d nodes: %s", s.store, s.nodes, why)
		}
	}
	return f
}
