// Command speed compares Pontoon with etcd on this machine. It builds both, and etcd's benchmark tool.
//
//	go run ./speed                       list the modes
//	go run ./speed load                  throughput of puts and gets
//	go run ./speed distance -rtt 20ms    latency of each request, with a round trip between the nodes
//	go run ./speed wide -nodes 6 -replicas 3
//	                                     a mode with more nodes than replicas, against three etcd members
//	go run ./speed readme                the README's table as Markdown
//	go run ./speed scale -svg FILE       one cluster against separate ones, and the README's chart
//
// A mode fails if it misses a goal. Only results of one run are comparable: the stores take turns, and each
// result is the median of the per-round ratios. If these vary too much, it reports the machine as too noisy.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

type mode struct {
	name, about string
	rounds      int
	run         func(*options) ([]*figure, error)
}

var modes = []mode{
	{"readme", "the figures of the README's table, as Markdown", 3, readme},
	{"load", "throughput and CPU of puts and linearizable gets, with 1,000 clients and with one", 5, load},
	{"rate", "CPU per put at 5,000 puts a second", 5, rate},
	{"idle", "CPU of nodes without load", 5, idle},
	{"official", "the other workloads of etcd's benchmark tool: hot keys, keep-alives, watches", 3, officialSuite},
	{"distance", "latency of each kind of request; use it with -rtt", 3, distance.mode},
	{"gigabytes", "overwrites with their cleanup, and then other requests, in a store of -size keys with default flags", 3, gigabytes},
	{"kube", "three apiservers of a Kubernetes cluster with -size nodes, on six nodes; -only peak,faults disrupts them", 1, kube},
	{"cached", "consistent reads of an apiserver's cache, -read-gap apart, beside 200 writes a second", 3, cachedReads.mode},
	{"cachedload", "the peak write rate while -tenants read their caches every -read-gap; use it with -old", 3, cachedLoad.mode},
	{"wide", "puts, lists and watches of a prefix with 1,000 ranges", 3, wide.mode},
	{"apps", "the requests of JuiceFS and other metadata stores on six nodes, unsplit and split", 3, apps},
	{"linked", "a metadata store that grows to -gib with default flags; -only copies loses a node, and returns a stale one", 5, linked},
	{"sessions", "short-lived leases and a contended lock", 3, sessions.mode},
	{"biglease", "puts while a lease of twice -size keys is listed and revoked", 3, bigLease.mode},
	{"queue", "reads behind -size deleted keys", 3, queue.mode},
	{"versions", "reads of keys with many versions", 3, versions.mode},
	{"objects", "counts and lists of -size objects of 4 KiB", 3, objects.mode},
	{"lists", "a paginated list of a million keys, as kube-apiserver reads it", 5, lists},
	{"blobs", "values of 100 KiB", 3, blobs.mode},
	{"delete", "puts while one request deletes -size keys", 3, deleteAll.mode},
	{"prevkv", "how long prev_kv watchers wait for a delete of -size keys, on a node of six that lacks them", 3, watchedDelete.mode},
	{"expiry", "puts while half of -size leases, with a TTL of -time, expire together", 1, expiry.mode},
	{"watchcost", "memory of -size idle watchers; puts under a stalled watcher, and one that replays history", 1, watchCost.mode},
	{"failover", "how long puts and gets pause when a node is killed, frozen or stopped", 3, failover.mode},
	{"scale", "clusters that have grown under load, with a CPU quota for each node, and separate clusters; needs root", 1, scale},
	{"tune", "a short form of scale with a layout made by hand, to compare CPU time and frames; needs root", 1, scale},
	{"watches", "event delay and catch-up on 12 nodes with quotas, and watchers of twice -size keys that resume; needs root", 1, watches},
	{"throughput", "puts, and gets of one key, by 1,000 callers of etcd's client on three nodes", 3, throughput},
	{"contention", "Txns of skewed keys, on six nodes with 120 ranges and on three with 1,000", 3, contention},
	{"overload", "how soon latency is normal after -time of overload by each kind of request, on six nodes", 1, overload},
	{"floods", "the latency of -tenants while another floods six nodes, and is deleted with -size keys; needs root", 1, floods},
	{"tenants", "Pontoon alone: six nodes with the connections and watches of -tenants apiservers", 1, manyTenants.alone},
	{"ranges", "Pontoon alone: puts into 200 ranges, compared with one", 5, ranges},
	{"wider", "Pontoon alone: a watch of 10,000 ranges, compared with 1,000", 3, wider},
	{"client", "Pontoon alone: puts with the options of package client, compared with none", 3, clientOption},
	{"keys", "Pontoon alone: pontoon keys with -size keys on six nodes, compared with clientv3 and etcdctl, or with -old", 1, bulkKeys},
	{"dormant", "Pontoon alone: CPU, restart and failover with 10,000 idle ranges", 1, dormant},
	{"grow", "Pontoon alone: puts while -size keys split a range and two nodes join; then a repair", 1, grow},
	{"capacity", "Pontoon alone: four nodes with -size keys; loading, a restart, a replacement, backups and a restore", 1, capacity},
	{"cold", "Pontoon alone: -size keys with a quarter of their size as memory; a restart and a join; needs root", 1, cold},
	{"soak", "Pontoon alone: an hour each of kube, aging (tenants and nodes come and go) and watchers (slow ones); nothing may keep growing", 1, soak},
}

// scratch is the directory with the binaries and data of this run.
var scratch atomic.Pointer[string]

// beforeAbort releases what would outlive this process, or saves what would be lost with it.
var beforeAbort atomic.Pointer[func()]

// abort ends the run from any goroutine. The nodes die with this process.
func abort(err error) {
	if dir := scratch.Swap(nil); dir != nil {
		fmt.Fprintln(os.Stderr, "speed:", err)
		printLogs(*dir)
		if release := beforeAbort.Load(); release != nil {
			(*release)()
		}
		for try := 0; try < 10 && os.RemoveAll(*dir) != nil; try++ { // the nodes still create files
			time.Sleep(100 * time.Millisecond)
		}
		os.Exit(1)
	}
	select {} // another goroutine is aborting
}

// printLogs prints the end of each node's log.
func printLogs(dir string) {
	logs, _ := filepath.Glob(filepath.Join(dir, "*.data", "*.log"))
	for _, log := range logs {
		fmt.Fprintf(os.Stderr, "%s:\n%s\n", log, (&proc.Node{Log: log}).LogTail(20))
	}
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "speed:", err)
		os.Exit(1)
	}
}

func findMode(args []string) (mode, error) {
	var list strings.Builder
	for _, m := range modes {
		if len(args) > 0 && m.name == args[0] {
			return m, nil
		}
		fmt.Fprintf(&list, "\n  %-10s %s", m.name, m.about)
	}
	return mode{}, fmt.Errorf("expected a mode:%s", &list)
}

func run(args []string) error {
	if slices.Equal(args, []string{apiserversCommand}) {
		runApiservers()
		return nil
	}
	m, err := findMode(args)
	if err != nil {
		return err
	}
	o, err := parseFlags(m, args[1:])
	if err != nil {
		return err
	}
	var figures []*figure
	if o.from != "" {
		figures, err = combineFigures(strings.Split(o.from, ","))
	} else if figures, err = o.runMode(m); m.name == "readme" {
		return err // it prints and saves as it goes
	}
	if err != nil {
		return err
	}
	// The table is printed even if a file cannot be written, so that the run is not lost.
	return errors.Join(judge(os.Stdout, figures, o.quick), o.write(figures))
}

func (o *options) runMode(m mode) (_ []*figure, err error) {
	if o.dir, err = os.MkdirTemp("", "pontoon-speed-"); err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(o.dir) }()
	scratch.Store(&o.dir)
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, syscall.SIGINT)
	go func() { abort(errors.New((<-stop).String())) }()
	figures, err := m.run(o)
	return append(figures, o.sizeFigures()...), err
}

// write saves the files of -json and -svg.
func (o *options) write(figures []*figure) error {
	save := func(file string, text []byte, err error) error {
		if file == "" {
			return nil
		}
		if err != nil {
			return err
		}
		return os.WriteFile(file, text, 0o644)
	}
	text, err := json.MarshalIndent(figures, "", "  ")
	image, chartErr := chart(figures)
	return errors.Join(save(o.json, append(text, '\n'), err), save(o.svg, image, chartErr))
}

// combineFigures reads the files of several runs. A figure replaces an earlier one of the same name.
func combineFigures(files []string) (all []*figure, err error) {
	for _, file := range files {
		figures, err := readFigures(file)
		if err != nil {
			return nil, err
		}
		for _, f := range figures {
			all = slices.DeleteFunc(all, func(earlier *figure) bool { return earlier.Name == f.Name })
			all = append(all, f)
		}
	}
	return all, nil
}

// readFigures reads a file of -json.
func readFigures(file string) (figures []*figure, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &figures); err != nil {
		return nil, fmt.Errorf("invalid %s: expected a file of -json: %w", file, err)
	}
	incomplete := func(f *figure) bool {
		if f == nil || len(f.A)+len(f.B) == 0 {
			return true
		}
		return f.Chart != nil && (len(f.A) == 0 || f.Chart.Clusters < 1)
	}
	if len(figures) == 0 || slices.ContainsFunc(figures, incomplete) {
		return nil, fmt.Errorf("invalid %s: expected figures with values, as -json writes them", file)
	}
	return figures, nil
}
