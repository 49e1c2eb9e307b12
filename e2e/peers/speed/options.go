package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/peers/official"
)

// options are the flags.
type options struct {
	rounds   int
	nodes    int // the largest of nodeCounts
	replicas int
	zones    int
	settings string
	limits   string
	size     int
	large    int // of keys
	value    int
	rtt      time.Duration
	time     time.Duration
	json     string
	from     string
	bin      string
	etcd     string
	etcdctl  string
	flags    string
	// of the nodes of old
	oldFlags string
	old      string
	only     string
	quick    bool
	together bool

	conns    int           // of client
	tenants  int           // of tenants, floods and soak
	loadTime time.Duration // of cold and kube
	readGap  time.Duration // of cached and cachedload
	kube     kubeOptions

	randomValues bool // of gigabytes

	// of scale and watches
	nodeCounts, rangeCounts counts
	quota                   float64
	clients, keys, watchers int
	distributionName        string
	distribution            distribution
	warm                    time.Duration
	svg, profile            string
	callers                 counts
	wait, rest, election    time.Duration
	fresh, offPeak          bool
	overload, skipEtcd      bool
	reuse, skipSeparate     bool

	dir string // for data and binaries

	mu    sync.Mutex
	bins  map[string]string // guarded by mu: see program
	sizes []storeSize       // guarded by mu: of the Pontoon clusters that have stopped
}

// counts is a flag with positive numbers, separated by commas. It keeps them in ascending order.
type counts []int

func (c *counts) String() string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(*c), "[]"), " ", ",")
}

func (c *counts) Set(text string) error {
	*c = nil
	for word := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 {
			return errors.New("expected positive numbers, separated by commas")
		}
		*c = append(*c, n)
	}
	slices.Sort(*c)
	*c = slices.Compact(*c)
	return nil
}

// defaults returns the options whose defaults depend on the mode.
func defaults(m mode) *options {
	o := &options{nodeCounts: counts{3}, rangeCounts: counts{scaleRanges}, size: 100_000, value: 160, clients: 200, tenants: 6}
	o.quota, o.callers = 10, counts{fewCallers, 600, manyCallers}
	o.readGap = 20 * time.Millisecond
	switch m.name {
	case "scale":
		o.nodeCounts, o.replicas, o.rangeCounts = counts{3, 12}, scaleReplicas, counts{1}
	case "separate":
		o.nodeCounts, o.replicas, o.rangeCounts = counts{separateNodes}, scaleReplicas, counts{1}
		o.quota, o.callers, o.only, o.reuse = 12, counts{separateCallers}, "put,update,watched,get-skew,hot", true
	case "contention":
		o.replicas, o.quota, o.callers, o.only = scaleReplicas, 0, counts{300}, "txn-skew,batch-skew"
	case "apps":
		o.nodeCounts, o.replicas, o.rangeCounts = counts{6}, scaleReplicas, counts{1, 24}
		o.callers, o.size, o.value = counts{1, 16, 200}, 48_000, 100
	case "kube":
		o.nodeCounts, o.size, o.only = counts{6}, 2000, "peak,steady,traffic,history,stream"
	case "cachedload":
		o.tenants = 200
		o.readGap = 200 * time.Millisecond
	case "gigabytes":
		o.size, o.value = 1_000_000, 3000
	case "prevkv":
		o.nodeCounts, o.replicas, o.size, o.value = counts{6}, scaleReplicas, 50_000, 1000
	case "keys":
		o.nodeCounts, o.replicas, o.rangeCounts = counts{6}, scaleReplicas, counts{24}
		o.size, o.value = 1_000_000, 200
	case "overload":
		o.nodeCounts, o.replicas = counts{6}, scaleReplicas
	case "tenants":
		o.nodeCounts, o.replicas, o.tenants = counts{6}, scaleReplicas, 200
	case "floods":
		o.nodeCounts, o.replicas, o.size, o.quota = counts{6}, scaleReplicas, 500_000, 20
	case "watches":
		o.nodeCounts, o.replicas, o.rangeCounts = counts{12}, scaleReplicas, counts{scaleRanges, 1000}
		o.election = 3 * time.Second
	case "dormant":
		o.rangeCounts = counts{10_000}
	case "client":
		o.clients = 1000
	case "cold":
		o.size, o.value, o.clients = 100_000_000, 100, 16
	case "soak":
		o.tenants, o.size = 4, 2000
	case "grow":
		o.size = 2_000_000
	}
	return o
}

func parseFlags(m mode, args []string) (*options, error) {
	o := defaults(m)
	fs := flag.NewFlagSet("speed "+m.name, flag.ExitOnError)
	o.register(fs, m)
	_ = fs.Parse(args)
	if o.quick {
		o.rounds = 2
	}
	o.nodes, o.distribution = slices.Max(o.nodeCounts), distributions[o.distributionName]
	if m.name == "kube" && o.replicas == 0 {
		o.replicas = min(o.nodes, scaleReplicas)
	}
	o.bins = map[string]string{"pontoon": o.bin, "etcd": o.etcd, "etcdctl": o.etcdctl, "old": o.old}
	if fs.NArg() > 0 {
		return nil, fmt.Errorf("invalid argument %q: expected one mode, and then flags", fs.Arg(0))
	}
	return o, o.validate(m.name)
}

func (o *options) register(fs *flag.FlagSet, m mode) {
	fs.IntVar(&o.rounds, "rounds", m.rounds, "rounds, each with every store; readme: the most for any part")
	fs.Var(&o.nodeCounts, "nodes", "`number` of nodes of each cluster; scale: several, separated by commas")
	fs.IntVar(&o.replicas, "replicas", o.replicas, "Pontoon's replication factor, and the number of etcd members; 0: as -nodes, but kube: 3")
	fs.IntVar(&o.zones, "zones", 0, "label Pontoon's nodes in turn with this `number` of zones: zone=z1, zone=z2 and so on")
	fs.StringVar(&o.limits, "limits", "", "floods: give the flooding tenant a quota with these `flags`, such as --writes=100")
	fs.StringVar(&o.settings, "settings", "", "Pontoon's cluster `settings`, separated by spaces, such as preferredZone=z1")
	fs.DurationVar(&o.rtt, "rtt", 0, "round-trip time to add between nodes")
	fs.IntVar(&o.size, "size", o.size, "keys, versions or Kubernetes nodes, in apps, soak and the modes that name it")
	fs.IntVar(&o.large, "large", 0, "keys: also run the commands on this `number` of keys, and compare the time per key")
	fs.IntVar(&o.value, "value", o.value, "apps, keys, prevkv, capacity, cold, gigabytes: `bytes` of each value")
	fs.BoolVar(&o.randomValues, "random", false, "gigabytes: write values that do not compress")
	fs.DurationVar(&o.loadTime, "load-time", 0, "cold, kube: stop loading after this time, even with fewer keys or pods")
	fs.DurationVar(&o.time, "time", 0,
		"length of the peak and of the steady load of kube (default 15s), overload (1m), tenants and each of floods (30s), cold (15m) and each of soak (1h), "+
			"and of each measurement of apps (3s), gigabytes (6s; 1m with watchers), scale and watches (4s to 8s)")
	fs.StringVar(&o.json, "json", "", "also write the figures to this `file`")
	fs.StringVar(&o.from, "from", "", "measure nothing, and take the figures from this `file` of -json")
	fs.StringVar(&o.bin, "bin", "", "pontoon `file` to judge (default: built from here)")
	fs.StringVar(&o.etcd, "etcd", "", "etcd `file` to compare with (default: built from its module)")
	fs.StringVar(&o.etcdctl, "etcdctl", "", "keys: etcdctl `file` to compare with (default: built from its module)")
	fs.StringVar(&o.flags, "flags", "", "more `flags` for Pontoon's nodes")
	fs.StringVar(&o.old, "old", "", "another pontoon `file` to compare with, in the place of etcd; scale: in addition")
	fs.StringVar(&o.oldFlags, "old-flags", "", "more `flags` for its nodes")
	fs.StringVar(&o.only, "only", o.only,
		"apps, biglease, distance, load, overload, floods, scale, watches, soak: only these `workloads`, separated by commas; "+
			"gigabytes: these of watched, reads and writes after the cycle, or only the cycle; "+
			"kube: these of peak, steady, traffic, history, stream and faults; readme: these modes; official: those with this word")
	fs.BoolVar(&o.quick, "quick", false, "two short rounds; fail only far below the goals; readme: a trial with tiny sizes")
	fs.BoolVar(&o.together, "together", false, "load, rate, ranges: run both sides at once, so that they share the noise")
	fs.Var(&o.rangeCounts, "ranges", "scale, dormant, keys: `number` of initial ranges; apps, watches: several, separated by commas")
	fs.Float64Var(&o.quota, "quota", o.quota, "scale, watches, floods: `percent` of a core for each node of every store; 0: no limit")
	fs.IntVar(&o.clients, "clients", o.clients, "watches: concurrent callers for each node; client, floods: in total; cold: of gets, and of updates")
	fs.IntVar(&o.conns, "conns", 4, "client: etcd clients that the callers share, each connected to every node")
	fs.IntVar(&o.tenants, "tenants", o.tenants, "tenants, floods, soak, cachedload: `number` of well-behaved tenants")
	fs.DurationVar(&o.readGap, "read-gap", o.readGap, "cached, cachedload: time between the reads of a cache")
	fs.IntVar(&o.keys, "keys", 5000, "scale, watches: preloaded keys, which are read, or updated under watchers")
	fs.StringVar(&o.distributionName, "distribution", "uniform",
		"scale, watches: how keys are drawn: uniform, zipf (popular keys are scattered) or hotspot (they are adjacent)")
	fs.DurationVar(&o.warm, "warm", 1500*time.Millisecond, "apps, gigabytes, kube, scale, watches: the least warm-up of each workload")
	fs.IntVar(&o.watchers, "watchers", 50_000, "watches: watchers that resume at once")
	fs.StringVar(&o.svg, "svg", "", "readme, scale, separate: draw the comparison with etcd into this `file`")
	fs.Var(&o.callers, "callers", "apps, scale: `numbers` of concurrent callers in total, separated by commas")
	fs.DurationVar(&o.wait, "wait", waitMax, "scale, watches: the longest wait for placement, from the first join on; gigabytes, kube: after the load")
	fs.DurationVar(&o.rest, "rest", 20*time.Second, "gigabytes, kube, scale, watches: stop waiting once placement has not changed for this long")
	fs.DurationVar(&o.election, "election", o.election, "scale, watches: election timeout of every store; 0: its default")
	fs.BoolVar(&o.fresh, "fresh", false, "scale: start new clusters for each workload, instead of each family of workloads")
	fs.BoolVar(&o.reuse, "reuse", o.reuse, "scale: save time by measuring all families on the clusters that grew under the first workload")
	fs.BoolVar(&o.offPeak, "off-peak", false, "scale: measure the fewest callers on the cluster that grew under the most")
	fs.BoolVar(&o.overload, "overload", false, "scale: also give the largest cluster ten times the callers that saturate it")
	fs.BoolVar(&o.skipEtcd, "skip-etcd", false, "scale, floods, gigabytes, kube: do not measure etcd")
	fs.BoolVar(&o.skipSeparate, "skip-separate", false, "scale: do not measure separate clusters on the nodes of the largest one")
	fs.BoolVar(&o.skipSeparate, "skip-same-cpu", false, "deprecated: use -skip-separate")
	fs.StringVar(&o.profile, "profile", "", "scale, floods: save CPU profiles, metrics and logs in this `directory`; gigabytes: only the profiles; "+
		"scale: also count frames and syncs; soak: save goroutines, heaps and metrics of aging; kube: save logs")
	o.kube.register(fs)
}

func (o *options) validate(mode string) error {
	scale := mode == "scale" || mode == "separate"
	separateEtcd := o.separateClusters() > 0 && !o.skipEtcd
	hasChart := mode == "readme" || (scale && !o.skipEtcd)
	for _, rule := range []struct {
		flag, expected string
		ok             bool
	}{
		{"rounds", "1 or more", o.rounds >= 1},
		{"nodes", "one number in this mode", scale || len(o.nodeCounts) == 1},
		{"replicas", "at most -nodes, and for scale 1 or more", o.replicas <= o.nodeCounts[0] && (o.replicas > 0 || o.replicas == 0 && !scale)},
		{"replicas", "3 in this mode", mode != "contention" || o.replicas == scaleReplicas},
		{"ranges", "one number in this mode", mode == "watches" || mode == "apps" || len(o.rangeCounts) == 1},
		{"ranges", "at most -size in this mode", mode != "apps" || slices.Max(o.rangeCounts) <= o.size},
		{"ranges", "at most 5000, whose split keys fit on a command line", mode == "dormant" || slices.Max(o.rangeCounts) <= 5000},
		{"size", "1000 or more", o.size >= 1000},
		{"large", "0, or more than -size", o.large == 0 || o.large > o.size},
		{"pods", "0, or 1000 to 99999999", o.kube.pods == 0 || o.kube.pods >= 1000 && o.kube.pods < 1e8},
		{"events or -rate", "0 or more", o.kube.events >= 0 && o.kube.rate >= 0},
		{"fault-time, -compact, -pause or -down", "more than 0", min(o.kube.faultTime, o.kube.compact, o.kube.pause, o.kube.down) > 0},
		{"value", "at most 700000 in this mode, so that two fit in a request", mode != "gigabytes" || o.value <= 700_000},
		{"value or -zones", "0 or more", min(o.value, o.zones) >= 0},
		{"reuse", "no -fresh", !o.reuse || !o.fresh},
		{"rtt, -time, -warm, -wait, -rest or -election", "0 or more", min(o.rtt, o.time, o.warm, o.wait, o.rest, o.election) >= 0},
		{"rtt", "-ranges above 1 in this mode, because joining nodes get no delay", !scale || o.rtt == 0 || o.rangeCounts[0] > 1},
		{"read-gap", "more than 0, and less than -time", o.readGap > 0 && o.readGap < o.duration(8*time.Second) || !strings.HasPrefix(mode, "cached")},
		{"load-time", "0 or more", o.loadTime >= 0},
		{"time", "30s or more in this mode", mode != "cold" || o.time == 0 || o.time >= 30*time.Second},
		{"quota", "1 or more, or for scale 0", o.quota >= 1 || o.quota == 0 && mode != "watches"},
		{"size", fmt.Sprint("at most ", loadSpan, " in this mode"), o.size <= loadSpan || mode != "delete" && mode != "watchcost"},
		{"nodes", "3 or more in this mode", o.nodes >= 3 || mode != "failover" && mode != "dormant"},
		{"clients or -conns", "1 or more", min(o.clients, o.conns) >= 1},
		{"tenants", "1 to 9999", o.tenants >= 1 && o.tenants <= 9999},
		{"keys", fmt.Sprint("1 to ", loadSpan), o.keys >= 1 && o.keys <= loadSpan},
		{"watchers", "1 to twice -size, which may be at most 500000",
			mode != "watches" || o.watchers >= 1 && o.watchers <= 2*o.size && 2*o.size <= loadSpan},
		{"distribution", "uniform, zipf or hotspot", o.distribution.key != nil},
		{"svg", "the mode readme, or scale or separate with etcd", o.svg == "" || hasChart},
		{"nodes", "a multiple of -replicas, with a -quota and no -skip flag, in this mode", mode != "separate" || separateEtcd},
	} {
		if !rule.ok {
			return fmt.Errorf("invalid -%s: expected %s", rule.flag, rule.expected)
		}
	}
	return nil
}

// selected reports whether -only includes a workload.
func (o *options) selected(name string) bool {
	return o.only == "" || slices.Contains(strings.Split(o.only, ","), name)
}

// checkOnly rejects an -only that names other workloads than these.
func (o *options) checkOnly(names ...string) error {
	for name := range strings.SplitSeq(o.only, ",") {
		if o.only != "" && !slices.Contains(names, name) {
			return fmt.Errorf("invalid -only %q: expected some of %s", name, strings.Join(names, ","))
		}
	}
	return nil
}

// program returns the file of pontoon, old, etcd or benchmark. Unless a flag names it, the first call builds it.
func (o *options) program(name string) (_ string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.bins[name] == "" {
		o.bins[name], err = official.Build(name, o.dir)
	}
	return o.bins[name], err
}

// baseline returns the store that Pontoon is compared with.
func (o *options) baseline() string {
	if o.old != "" {
		return "old"
	}
	return "etcd"
}

// duration returns the length of a timed load.
func (o *options) duration(byDefault time.Duration) time.Duration { return cmp.Or(o.time, byDefault) }

// sharded reports whether Pontoon has more nodes than replicas, so that each node lacks some ranges.
func (o *options) sharded() bool { return o.replicas > 0 && o.replicas < o.nodes }

// members returns the size of a store's cluster. Every etcd member is a replica.
func (o *options) members(store string) int {
	if store == "etcd" && o.sharded() {
		return o.replicas
	}
	return o.nodes
}

// goal returns a goal that is relative to an etcd cluster of the same size, or 0 if etcd has fewer members.
func (o *options) goal(ratio float64) float64 {
	if o.sharded() && o.old == "" {
		return 0
	}
	return ratio
}

// shardedRanges is the number of ranges that a workload's keys are spread over if there are more nodes than replicas.
func (o *options) shardedRanges() int { return 4 * o.nodes }

// spread returns the splits that spread the ascending keys 0 to n-1 over all nodes. It returns none if every node has
// every range anyway.
func (o *options) spread(n int, key func(i int) string) string {
	if !o.sharded() {
		return ""
	}
	return evenSplits(n, min(n, o.shardedRanges()), key)
}

// spreadNames is spread for keys in any order.
func (o *options) spreadNames(keys []string) string {
	slices.Sort(keys)
	return o.spread(len(keys), func(i int) string { return keys[i] })
}

// numbered returns the keys 0 to n-1 in each of the formats.
func numbered(n int, formats ...string) (keys []string) {
	for _, format := range formats {
		for i := range n {
			keys = append(keys, fmt.Sprintf(format, i))
		}
	}
	return keys
}
