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
	old      string
	oldFlags string // of the nodes of old
	only     string
	quick    bool
	together bool

	conns    int           // of client
	tenants  int           // of tenants, floods and soak
	loadTime time.Duration // of cold and kube
	readGap  time.Duration // of cached and cachedload
	kube     kubeOptions

	randomValues bool    // of gigabytes
	gib          float64 // of linked

	scale scaleOptions

	// of several modes
	nodeCounts       counts
	rangeCounts      counts
	callers          counts
	quota            float64
	clients          int
	keys             int
	watchers         int
	distributionName string
	distribution     distribution
	warm             time.Duration
	wait             time.Duration
	rest             time.Duration
	election         time.Duration
	svg              string
	profile          string
	skipEtcd         bool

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

func parseFlags(m mode, args []string) (*options, error) {
	o := &options{}
	fs := flag.NewFlagSet("speed "+m.name, flag.ExitOnError)
	o.register(fs, m)
	for _, setting := range strings.Fields(modeDefaults[m.name]) {
		name, value, _ := strings.Cut(setting, "=")
		if err := fs.Set(name, value); err != nil {
			return nil, err
		}
		fs.Lookup(name).DefValue = value
	}
	_ = fs.Parse(args)
	if fs.NArg() > 0 {
		return nil, fmt.Errorf("invalid argument %q: expected one mode, and then flags", fs.Arg(0))
	}
	if o.quick && isScaleMode(m.name) {
		_ = fs.Parse(append(strings.Fields(quickScaleFlags), args...))
	} else if o.quick {
		o.rounds = 2
	}
	o.nodes = slices.Max(o.nodeCounts)
	o.distribution = distributions[o.distributionName]
	if m.name == "kube" && o.replicas == 0 {
		o.replicas = min(o.nodes, scaleReplicas)
	}
	o.bins = map[string]string{"pontoon": o.bin, "etcd": o.etcd, "etcdctl": o.etcdctl, "old": o.old}
	return o, o.validate(m.name)
}

// modeDefaults has the flags whose default depends on the mode.
var modeDefaults = map[string]string{
	// The balancer acts only on lasting load, so its last steps can be most of a minute apart.
	"scale": "nodes=3,6,9 replicas=3 callers=14,167,500 keys=10000 value=256 time=30s warm=3s rest=90s wait=8m only=" + defaultScaleRows,
	"tune": "nodes=9 replicas=3 callers=500 keys=10000 value=256 time=4s warm=2s rest=5s only=put,get " +
		"layout=spread windows=2 skip-etcd=true",
	"throughput": "quota=0 callers=1000 only=put,hot time=3s wait=0",
	"contention": "replicas=3 quota=0 callers=300 only=txn-skew,batch-skew",
	"apps":       "nodes=6 replicas=3 ranges=1,24 callers=1,16,200 size=48000 value=100",
	"linked":     "nodes=6 replicas=3 ranges=1 callers=1,16,200 size=48000 value=100 only=rates rest=1m wait=5m",
	"kube":       "nodes=6 size=2000 only=peak,steady,traffic,history,stream",
	"cachedload": "tenants=200 read-gap=200ms",
	"gigabytes":  "size=1000000 value=3000",
	"prevkv":     "nodes=6 replicas=3 size=50000 value=1000",
	"keys":       "nodes=6 replicas=3 ranges=24 size=1000000 value=200 only=commands",
	"capacity":   "nodes=4 replicas=3 size=10000000 value=100 wait=3m",
	"overload":   "nodes=6 replicas=3",
	"tenants":    "nodes=6 replicas=3 tenants=200",
	"floods":     "nodes=6 replicas=3 size=500000 quota=20",
	"watches":    "nodes=12 replicas=3 ranges=54,1000 election=3s",
	"dormant":    "ranges=10000",
	"client":     "clients=1000",
	"cold":       "size=100000000 value=100 clients=16",
	"soak":       "tenants=4 size=2000",
	"grow":       "size=2000000",
}

// quickScaleFlags make a trial of scale or tune, which needs no root and only shows that the mode works.
const quickScaleFlags = "-quota 0 -callers 14 -keys 200 -windows 1 -time 300ms -warm 200ms -wait 0"

func isScaleMode(mode string) bool { return mode == "scale" || mode == "tune" }

func (o *options) register(fs *flag.FlagSet, m mode) {
	o.nodeCounts = counts{3}
	o.rangeCounts = counts{54} // which divides evenly among 3, 6 and 9 nodes
	fs.IntVar(&o.rounds, "rounds", m.rounds, "rounds, each with every store; readme: the most for any part")
	fs.Var(&o.nodeCounts, "nodes", "`number` of nodes of each cluster; scale, tune: several, separated by commas")
	fs.IntVar(&o.replicas, "replicas", 0, "Pontoon's replication factor, and the number of etcd members; 0: as -nodes, but kube: 3")
	fs.IntVar(&o.zones, "zones", 0, "label Pontoon's nodes in turn with this `number` of zones: zone=z1, zone=z2 and so on")
	fs.StringVar(&o.limits, "limits", "", "floods: give the flooding tenant a quota with these `flags`, such as --writes=100")
	fs.StringVar(&o.settings, "settings", "", "Pontoon's cluster `settings`, separated by spaces, such as preferredZone=z1")
	fs.DurationVar(&o.rtt, "rtt", 0, "round-trip time to add between nodes")
	fs.IntVar(&o.size, "size", 100_000, "keys, versions or Kubernetes nodes, in apps, soak and the modes that name it")
	fs.IntVar(&o.large, "large", 0, "keys, capacity: also run with this `number` of keys, and compare the time per key")
	fs.IntVar(&o.value, "value", 160, "apps, keys, prevkv, capacity, cold, gigabytes, scale, tune: `bytes` of each value")
	fs.Float64Var(&o.gib, "gib", 7, "linked: `GiB` of keys and values to load")
	fs.BoolVar(&o.randomValues, "random", false, "gigabytes: write values that do not compress")
	fs.DurationVar(&o.loadTime, "load-time", 0, "cold, kube: stop loading after this time, even with fewer keys or pods")
	fs.DurationVar(&o.time, "time", 0,
		"length of the peak and of the steady load of kube (default 15s), overload (1m), tenants and each of floods (30s), cold (15m) and each of soak (1h), "+
			"and of each measurement of apps (3s), gigabytes (6s; 1m with watchers), contention and watches (4s to 8s), throughput, scale and tune")
	fs.StringVar(&o.json, "json", "", "also write the figures to this `file`")
	fs.StringVar(&o.from, "from", "", "measure nothing, and take the figures from these `files` of -json, separated by commas")
	fs.StringVar(&o.bin, "bin", "", "pontoon `file` to judge (default: built from here)")
	fs.StringVar(&o.etcd, "etcd", "", "etcd `file` to compare with (default: built from its module)")
	fs.StringVar(&o.etcdctl, "etcdctl", "", "keys: etcdctl `file` to compare with (default: built from its module)")
	fs.StringVar(&o.flags, "flags", "", "more `flags` for Pontoon's nodes")
	fs.StringVar(&o.old, "old", "", "another pontoon `file` to compare with, in the place of etcd; scale, tune: in addition")
	fs.StringVar(&o.oldFlags, "old-flags", "", "more `flags` for its nodes")
	fs.StringVar(&o.only, "only", "",
		"apps, biglease, contention, distance, load, overload, floods, scale, throughput, tune, watches, soak: "+
			"only these `workloads`, separated by commas; "+
			"gigabytes: these of watched, reads and writes after the cycle, or only the cycle; "+
			"keys: these of commands, order (an ordered undo) and nodes (a presplit load with quotas; needs root); "+
			"linked: these of rates, copies and joined, which starts with -replicas nodes; "+
			"kube: these of peak, steady, traffic, history, stream and faults; readme: these modes; official: those with this word")
	fs.BoolVar(&o.quick, "quick", false, "two short rounds; fail only far below the goals; readme, scale, tune: a trial with tiny sizes")
	fs.BoolVar(&o.together, "together", false, "load, rate, ranges: run both sides at once, so that they share the noise")
	fs.Var(&o.rangeCounts, "ranges", "dormant, keys: `number` of initial ranges; apps, watches: several, separated by commas")
	fs.Float64Var(&o.quota, "quota", 10, "scale, tune, watches, floods, keys: `percent` of a core for each node of every store; 0: no limit")
	fs.IntVar(&o.clients, "clients", 200, "watches: concurrent callers for each node; client, floods: in total; cold: of gets, and of updates")
	fs.IntVar(&o.conns, "conns", 4, "client: etcd clients that the callers share, each connected to every node")
	fs.IntVar(&o.tenants, "tenants", 6, "tenants, floods, soak, cachedload: `number` of well-behaved tenants")
	fs.DurationVar(&o.readGap, "read-gap", 20*time.Millisecond, "cached, cachedload: time between the reads of a cache")
	fs.IntVar(&o.keys, "keys", 5000, "contention, throughput, watches: preloaded keys; scale, tune: keys for each node")
	fs.StringVar(&o.distributionName, "distribution", "uniform",
		"client, contention, throughput, watches: how keys are drawn: uniform, zipf (popular keys are scattered) or hotspot (they are adjacent)")
	fs.DurationVar(&o.warm, "warm", 1500*time.Millisecond, "the least warm-up of each timed workload")
	fs.IntVar(&o.watchers, "watchers", 50_000, "watches: watchers that resume at once")
	fs.StringVar(&o.svg, "svg", "", "scale: draw the comparison with etcd into this `file`")
	fs.Var(&o.callers, "callers", "`numbers` of concurrent callers, separated by commas; scale, tune: for each node; "+
		"apps, contention, throughput: in total")
	fs.DurationVar(&o.wait, "wait", waitMax, "the longest wait for placement; scale: from the first join on; gigabytes, kube: after the load")
	fs.DurationVar(&o.rest, "rest", 20*time.Second, "stop waiting once placement has not changed for this long")
	fs.DurationVar(&o.election, "election", 0, "scale, tune, watches: election timeout of every store; 0: its default")
	fs.BoolVar(&o.skipEtcd, "skip-etcd", false, "scale, tune, floods, gigabytes, kube: do not measure etcd")
	fs.StringVar(&o.profile, "profile", "", "scale, tune, watches, floods: save CPU profiles, metrics and logs in this `directory`; "+
		"gigabytes: only the profiles; soak: save goroutines, heaps and metrics of aging and watchers; kube: save logs")
	o.kube.register(fs)
	o.scale.register(fs)
}

// flagRule is a condition on a flag.
type flagRule struct {
	flag, expected string
	ok             bool
}

func (o *options) validate(mode string) error {
	for _, rule := range append(o.commonRules(mode), o.modeRules(mode)...) {
		if !rule.ok {
			return fmt.Errorf("invalid -%s: expected %s", rule.flag, rule.expected)
		}
	}
	return nil
}

func (o *options) commonRules(mode string) []flagRule {
	severalRanges := mode == "watches" || mode == "apps"
	podsInRange := o.kube.pods >= 1000 && o.kube.pods < 1e8
	return []flagRule{
		{"rounds", "1 or more", o.rounds >= 1},
		{"nodes", "one number in this mode", isScaleMode(mode) || len(o.nodeCounts) == 1},
		{"replicas", "0 to -nodes", o.replicas >= 0 && o.replicas <= o.nodeCounts[0]},
		{"ranges", "one number in this mode", severalRanges || len(o.rangeCounts) == 1},
		{"ranges", "at most 5000, whose split keys fit on a command line", mode == "dormant" || slices.Max(o.rangeCounts) <= 5000},
		{"size", "1000 or more", o.size >= 1000},
		{"large", "0, or more than -size", o.large == 0 || o.large > o.size},
		{"pods", "0, or 1000 to 99999999", o.kube.pods == 0 || podsInRange},
		{"events or -rate", "0 or more", o.kube.events >= 0 && o.kube.rate >= 0},
		{"fault-time, -compact, -pause or -down", "more than 0", min(o.kube.faultTime, o.kube.compact, o.kube.pause, o.kube.down) > 0},
		{"value or -zones", "0 or more", min(o.value, o.zones) >= 0},
		{"rtt, -time, -warm, -wait, -rest or -election", "0 or more", min(o.rtt, o.time, o.warm, o.wait, o.rest, o.election) >= 0},
		{"load-time", "0 or more", o.loadTime >= 0},
		{"quota", "0, or 1 or more", o.quota == 0 || o.quota >= 1},
		{"clients or -conns", "1 or more", min(o.clients, o.conns) >= 1},
		{"tenants", "1 to 9999", o.tenants >= 1 && o.tenants <= 9999},
		{"keys", fmt.Sprint("1 to ", loadSpan), o.keys >= 1 && o.keys <= loadSpan},
		{"distribution", "uniform, zipf or hotspot", o.distribution.key != nil},
		{"svg", "the mode scale, with etcd", o.svg == "" || mode == "scale" && !o.skipEtcd},
	}
}

func (o *options) modeRules(mode string) []flagRule {
	switch mode {
	case "scale", "tune":
		return o.scaleRules()
	case "contention":
		return []flagRule{{"replicas", "3 in this mode", o.replicas == scaleReplicas}}
	case "apps":
		return []flagRule{{"ranges", "at most -size in this mode", slices.Max(o.rangeCounts) <= o.size}}
	case "linked":
		return []flagRule{
			{"gib", "more than 0", o.gib > 0},
			{"replicas", "3 or more, and less than -nodes, in this mode", o.replicas >= 3 && o.sharded()},
			{"ranges", "1 in this mode", o.rangeCounts[0] == 1},
		}
	case "capacity":
		return []flagRule{{"replicas", "3 or more, and less than -nodes, in this mode", o.replicas >= 3 && o.sharded()}}
	case "gigabytes":
		return []flagRule{{"value", "at most 700000 in this mode, so that two fit in a request", o.value <= 700_000}}
	case "cached", "cachedload":
		return []flagRule{{"read-gap", "more than 0, and less than -time", o.readGap > 0 && o.readGap < o.duration(8*time.Second)}}
	case "cold":
		return []flagRule{{"time", "30s or more in this mode", o.time == 0 || o.time >= 30*time.Second}}
	case "delete", "watchcost":
		return []flagRule{{"size", fmt.Sprint("at most ", loadSpan, " in this mode"), o.size <= loadSpan}}
	case "failover", "dormant":
		return []flagRule{{"nodes", "3 or more in this mode", o.nodes >= 3}}
	case "watches":
		return []flagRule{
			{"quota", "1 or more in this mode", o.quota >= 1},
			{"size", fmt.Sprint("at most ", loadSpan/2, " in this mode"), 2*o.size <= loadSpan},
			{"watchers", "1 to twice -size", o.watchers >= 1 && o.watchers <= 2*o.size},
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
