// Command speed compares Pontoon with etcd on this machine. It builds both, and etcd's benchmark tool.
//
//	go run ./speed                       list the modes
//	go run ./speed load                  throughput of puts and gets
//	go run ./speed distance -rtt 20ms    latency of each request, with a round trip between the nodes
//
// A mode fails if it misses a goal. Only results of one run are comparable: the stores take turns, and each
// result is the median of the per-round ratios. If these vary too much, it reports the machine as too noisy.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/peers/official"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// options are the flags.
type options struct {
	rounds int
	nodes  int
	size   int
	value  int
	rtt    time.Duration
	time   time.Duration
	json   string
	bin    string
	flags  string
	// of the nodes of old
	oldFlags string
	old      string
	only     string
	quick    bool
	together bool

	dir  string            // for data
	bins map[string]string // as official.Build returns them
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

type mode struct {
	name, about string
	rounds      int
	run         func(*options) ([]*figure, error)
}

var modes = []mode{
	{"load", "throughput and CPU of puts and linearizable gets, with 1,000 clients and with one", 5, load},
	{"rate", "CPU per put at 5,000 puts a second", 5, rate},
	{"idle", "CPU of nodes without load", 5, idle},
	{"official", "the other workloads of etcd's benchmark tool: hot keys, keep-alives, watches", 3, officialSuite},
	{"distance", "latency of each kind of request; use it with -rtt", 3, distance.mode},
	{"kube", "the writes and watches of a Kubernetes cluster with -size nodes", 3, kube.mode},
	{"wide", "puts, lists and watches of a prefix with 1,000 ranges", 3, wide.mode},
	{"files", "cross-range transactions of a file system's metadata", 3, files.mode},
	{"sessions", "short-lived leases and a contended lock", 3, sessions.mode},
	{"queue", "reads behind -size deleted keys", 3, queue.mode},
	{"versions", "reads of keys with many versions", 3, versions.mode},
	{"objects", "counts and lists of -size objects of 4 KiB", 3, objects.mode},
	{"lists", "a paginated list of a million keys, as kube-apiserver reads it", 5, lists},
	{"blobs", "values of 100 KiB", 3, blobs.mode},
	{"ranges", "Pontoon alone: puts into 200 ranges, compared with one", 5, ranges},
	{"wider", "Pontoon alone: a watch of 10,000 ranges, compared with 1,000", 3, wider},
	{"scale", "Pontoon alone: puts of nine nodes, compared with three; needs root for cgroups", 5, scale},
	{"capacity", "Pontoon alone: six nodes with -size keys; latency, memory, restart, replacement, backup", 1, capacity},
	{"soak", "Pontoon alone: an hour of kube at half its peak rate; nothing may keep growing", 1, soak},
}

// scratch is the directory with the binaries and data of this run.
var scratch atomic.Pointer[string]

// abort ends the run from any goroutine. The nodes die with this process.
func abort(err error) {
	if dir := scratch.Swap(nil); dir != nil {
		fmt.Fprintln(os.Stderr, "speed:", err)
		printLogs(*dir)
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
		fmt.Fprintf(&list, "\n  %-9s %s", m.name, m.about)
	}
	return mode{}, fmt.Errorf("expected a mode:%s", &list)
}

func parseFlags(m mode, args []string) (*options, error) {
	o := &options{}
	fs := flag.NewFlagSet("speed "+m.name, flag.ExitOnError)
	fs.IntVar(&o.rounds, "rounds", m.rounds, "rounds, each with every store")
	fs.IntVar(&o.nodes, "nodes", 3, "nodes of each cluster")
	fs.DurationVar(&o.rtt, "rtt", 0, "round-trip time to add between nodes")
	fs.IntVar(&o.size, "size", 100_000, "keys, versions or Kubernetes nodes, in the modes that name it")
	fs.IntVar(&o.value, "value", 160, "capacity: `bytes` of each value")
	fs.DurationVar(&o.time, "time", 0, "length of the load of kube (default 15s) and soak (default 1h)")
	fs.StringVar(&o.json, "json", "", "also write the figures to this `file`")
	fs.StringVar(&o.bin, "bin", "", "pontoon `file` to judge (default: built from here)")
	fs.StringVar(&o.flags, "flags", "", "more `flags` for Pontoon's nodes")
	fs.StringVar(
		&o.old, "old", "", "another pontoon `file` to compare with, in the place of etcd; scale: in addition",
	)
	fs.StringVar(&o.oldFlags, "old-flags", "", "more `flags` for its nodes")
	fs.StringVar(&o.only, "only", "", "load: only these `workloads`, separated by commas; official: those with this word")
	fs.BoolVar(&o.quick, "quick", false, "two short rounds; fail only far below the goals")
	fs.BoolVar(&o.together, "together", false, "load, rate, ranges: run both sides at once, so that they share the noise")
	_ = fs.Parse(args)
	if o.quick {
		o.rounds = 2
	}
	if fs.NArg() > 0 || o.rounds < 1 || o.nodes < 1 || o.rtt < 0 || o.value < 0 || o.size < 1000 {
		return nil, errors.New("invalid arguments: expected one mode, at least one round and node, and -size of 1000 or more")
	}
	return o, nil
}

func run(args []string) error {
	m, err := findMode(args)
	if err != nil {
		return err
	}
	o, err := parseFlags(m, args[1:])
	if err != nil {
		return err
	}
	if o.dir, err = os.MkdirTemp("", "pontoon-speed-"); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(o.dir) }()
	scratch.Store(&o.dir)
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM, syscall.SIGINT)
	go func() { abort(errors.New((<-stop).String())) }()
	if o.bins, err = official.Build(o.dir); err != nil {
		return err
	}
	if o.bin != "" {
		o.bins["pontoon"] = o.bin
	}
	o.bins["old"] = o.old
	figures, err := m.run(o)
	if err != nil {
		return err
	}
	if err := o.write(figures); err != nil {
		return err
	}
	return judge(os.Stdout, figures, o.quick)
}

func (o *options) write(figures []*figure) error {
	if o.json == "" {
		return nil
	}
	text, err := json.MarshalIndent(figures, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(o.json, append(text, '\n'), 0o600)
}
