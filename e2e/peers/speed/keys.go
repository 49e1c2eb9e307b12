package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// The goals of pontoon keys.
const (
	keysCallers        = 64
	loadSpeedup        = 2
	dumpSpeedup        = 1.5
	readerMiBMax       = 100
	writerMiBMax       = 256
	slowdownMax        = 1.5 // of the time per key, from -size to -large
	regressionMax      = 1.1 // of the time per key, compared with -old
	estimateSecondsMax = 1
	watchDelayMsMax    = 1000
	watchProbePeriod   = 20 * time.Millisecond
)

// keySet is the keys of one prefix.
type keySet struct {
	root string // also has the key that probes the delay of a watcher
	size int
}

func (s keySet) prefix() string { return s.root + "keys/" }

func (s keySet) key(i int) string { return fmt.Sprintf("%s%020d", s.prefix(), i) }

// shuffled returns each key once for i from 0 to size-1, spread over all ranges.
func (s keySet) shuffled(i int) string {
	const prime = 2_654_435_761
	return s.key(i * prime % s.size)
}

// textValue returns JSON of about n bytes, so that a dump has something to escape.
func textValue(i, n int) string {
	head := fmt.Sprintf(`{"id":%d,"data":"`, i)
	return fmt.Sprintf(`%s%x"}`, head, value(max(n-len(head)-len(`"}`), 0)/2))
}

// keysRun is one round of the mode keys.
type keysRun struct {
	*bench
	figures []*figure
}

// bulkKeys measures the parts of pontoon keys that -only selects.
func bulkKeys(o *options) (figures []*figure, err error) {
	if err := o.checkOnly("commands", "order", "nodes"); err != nil {
		return nil, err
	}
	commands := commandsAgainstClients
	if o.old != "" {
		commands = commandsAgainstOld
	}
	parts := []struct {
		name string
		run  func(*options) ([]*figure, error)
	}{{"commands", commands}, {"order", orderedUndo}, {"nodes", presplitLoad}}
	for _, part := range parts {
		if !o.selected(part.name) {
			continue
		}
		measured, err := part.run(o)
		if err != nil {
			return nil, err
		}
		figures = append(figures, measured...)
	}
	return figures, nil
}

// keySplits returns the --initial-splits that give each set -ranges ranges.
func (o *options) keySplits(sets ...keySet) string {
	var splits []string
	for _, s := range sets {
		ranges := min(o.rangeCounts[0], s.size)
		for i := range ranges {
			splits = append(splits, s.key(i*s.size/ranges))
		}
	}
	return strings.Join(splits, ",")
}

// newKeysRun pauses rebalancing, which would merge the ranges that are still empty.
func newKeysRun(b *bench) *keysRun {
	b.command("balance", "pause", "--yes")
	return &keysRun{bench: b}
}

// commandsAgainstOld runs the commands of each release on its own nodes, with -size keys.
func commandsAgainstOld(o *options) ([]*figure, error) {
	keys := keySet{"/base/", o.size}
	commands := workload{splits: o.keySplits(keys), run: func(b *bench) {
		r := newKeysRun(b)
		costs := r.runCommands(keys, func(map[string]processCost) {})
		for _, verb := range keysVerbs {
			b.results = append(b.results, result{verb + ", time per key", "µs", 1e6 / costs[verb].rate(keys), regressionMax})
			b.report(verb+", peak memory", "MiB", costs[verb].peakMiB, 0)
		}
		b.limits = r.figures
	}}
	return commands.mode(o)
}

// commandsAgainstClients compares the commands with clientv3 and etcdctl on -size keys, and with themselves on -large keys.
func commandsAgainstClients(o *options) (figures []*figure, err error) {
	base, large, puts := keySet{"/base/", o.size}, keySet{"/huge/", o.large}, keySet{"/puts/", o.size}
	for range o.rounds {
		var r *keysRun
		round := workload{run: func(b *bench) {
			r = newKeysRun(b)
			r.measure(base, large, puts)
		}}
		if _, err := round.runOn(o, side{"pontoon", o.keySplits(base, large, puts)}); err != nil {
			return nil, err
		}
		figures = mergeRound(figures, r.figures)
	}
	return figures, nil
}

func (r *keysRun) measure(base, large, puts keySet) {
	putRate := r.putRate(puts)
	first := r.runCommands(base, func(costs map[string]processCost) {
		r.atLeast("load, compared with 64 callers", "/s", costs["load"].rate(base), putRate, loadSpeedup)
		get := r.process(must(r.o.program("etcdctl")), "get", base.prefix(), "--prefix", "-w", "json", "--command-timeout=1h")
		r.atLeast("dump, compared with etcdctl", "/s", costs["dump"].rate(base), get.rate(base), dumpSpeedup)
		r.atMost("dump, peak memory compared with etcdctl", "MiB", costs["dump"].peakMiB, get.peakMiB, 0)
	})
	if large.size == 0 {
		return
	}
	second := r.runCommands(large, func(map[string]processCost) {})
	for _, verb := range keysVerbs {
		name := fmt.Sprintf("%s, time per key of %d keys compared with %d", verb, large.size, base.size)
		r.atMost(name, "µs", 1e6/second[verb].rate(large), 1e6/first[verb].rate(base), slowdownMax)
	}
}

var keysVerbs = []string{"load", "dump", "du", "rm", "undo"}

// runCommands runs each command on a set of keys. It calls whileLoaded between the reads and rm.
func (r *keysRun) runCommands(s keySet, whileLoaded func(map[string]processCost)) map[string]processCost {
	costs := map[string]processCost{}
	run := func(verb, result string, args ...string) {
		costs[verb] = r.runCommand(s, verb, result, args...)
	}
	file := r.writeKeys(s.size, s.shuffled)
	run("load", "Created", file, "--yes")
	check(os.Remove(file))
	if r.hasFlag("du", "--estimate") {
		estimate := r.process(r.bin, "keys", "du", s.root, "--estimate")
		fmt.Fprint(os.Stderr, estimate.messages)
		r.atMost(fmt.Sprintf("du --estimate of %d keys", s.size), "s", estimate.elapsed.Seconds(), estimateSecondsMax, 1)
	}
	run("du", "Read") // first, so that the caches are as warm for dump as for etcdctl
	run("dump", "Dumped")
	whileLoaded(costs)
	undoFlags := []string{"--yes", "--to", r.revision()}
	if r.hasFlag("undo", "--unordered") {
		undoFlags = append(undoFlags, "--unordered") // a release without the flag keeps no order
	}
	delay := r.longestWatchDelay(s, func() { run("rm", "Deleted", "--yes") })
	run("undo", "Created", undoFlags...)

	r.atMost(fmt.Sprintf("rm of %d keys, longest delay of a watcher", s.size), "ms", delay, watchDelayMsMax, 1)
	for _, verb := range keysVerbs {
		limit := writerMiBMax
		if verb == "dump" || verb == "du" {
			limit = readerMiBMax
		}
		r.atMost(fmt.Sprintf("%s of %d keys, peak memory", verb, s.size), "MiB", costs[verb].peakMiB, float64(limit), 1)
	}
	return costs
}

// runCommand runs one command, which must report the result for every key of the set.
func (r *keysRun) runCommand(s keySet, verb, result string, args ...string) processCost {
	cost := r.process(r.bin, slices.Concat([]string{"keys", verb, s.prefix()}, args)...)
	if want := fmt.Sprintf("%s %d keys", result, s.size); !strings.Contains(cost.messages, want) {
		abort(fmt.Errorf("pontoon keys %s does not say %q:\n%s", verb, want, cost.messages))
	}
	fmt.Fprintf(os.Stderr, "%s of %d keys: %.0f keys/s, %.2f µs per key, of which the command's CPU %.2f; %.0f MiB\n",
		verb, s.size, cost.rate(s), 1e6/cost.rate(s), float64(cost.cpu.Microseconds())/float64(s.size), cost.peakMiB)
	return cost
}

// hasFlag reports whether the release of the cluster has a flag.
func (r *keysRun) hasFlag(verb, flag string) bool {
	help := must(exec.Command(r.bin, "keys", verb, "--help").Output())
	return bytes.Contains(help, []byte(flag))
}

// revision returns the store's current revision, as the argument of a flag.
func (r *keysRun) revision() string {
	return fmt.Sprint(must(r.client(0).Get(r.ctx, heldKey)).Header.Revision)
}

func (r *keysRun) atLeast(name, unit string, a, b, goal float64) {
	r.figures = append(r.figures, &figure{Name: name, Unit: unit, A: []float64{a}, B: []float64{b}, Goal: goal})
}

func (r *keysRun) atMost(name, unit string, a, b, goal float64) {
	r.figures = append(r.figures, &figure{Name: name, Unit: unit, A: []float64{a}, B: []float64{b}, Goal: goal, Less: true})
}

// putRate returns how many keys per second the callers of one client put.
func (r *keysRun) putRate(s keySet) float64 {
	cl := must(clientv3.New(clientv3.Config{Endpoints: r.Endpoints(), Logger: zap.NewNop()}))
	defer func() { _ = cl.Close() }()
	noise() // not part of the measurement
	elapsed := timed(func() {
		parallel(keysCallers, s.size, func(i int) { must(cl.Put(r.ctx, s.shuffled(i), textValue(i, r.o.value))) })
	})
	return 1000 * float64(s.size) / elapsed
}

// writeKeys writes a file for load, which has to sort it.
func (r *keysRun) writeKeys(n int, key func(i int) string) (path string) {
	path = filepath.Join(r.o.dir, "keys.jsonl")
	f := must(os.Create(path))
	buffered := bufio.NewWriter(f)
	lines := json.NewEncoder(buffered)
	type line struct {
		Key   string `json:"key"`
		Value string `json:"value"`
	}
	for i := range n {
		check(lines.Encode(line{key(i), textValue(i, r.o.value)}))
	}
	check(buffered.Flush())
	check(f.Close())
	return path
}

// longestWatchDelay watches the keys while remove deletes them. It returns the most milliseconds from the start of a put
// beside them until its event, which the watcher gets only after all earlier deletions.
func (r *keysRun) longestWatchDelay(s keySet, remove func()) (longest float64) {
	events, cancel := r.watch(r.client(0), s.root)
	defer cancel()
	began := time.Now()
	probe := func(key string) { must(r.client(1).Put(r.ctx, s.root+key, fmt.Sprint(int64(time.Since(began))))) }
	removing, removed := context.WithCancel(r.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		defer removed()
		remove()
	})
	wg.Go(func() {
		for ; removing.Err() == nil; time.Sleep(watchProbePeriod) {
			probe("probe")
		}
		probe("last")
	})
	deletions := 0
	for last := false; !last; {
		for _, ev := range next(events).Events {
			if ev.Type == mvccpb.DELETE {
				deletions++
				continue
			}
			sent := time.Duration(must(strconv.Atoi(string(ev.Kv.Value))))
			longest = max(longest, 1000*(time.Since(began)-sent).Seconds())
			last = string(ev.Kv.Key) == s.root+"last"
		}
	}
	wg.Wait()
	if deletions != s.size {
		abort(fmt.Errorf("a watcher got %d deletions, expected %d", deletions, s.size))
	}
	return longest
}

// process runs a client of the cluster. The keys that dump and get print are discarded.
func (r *keysRun) process(bin string, args ...string) processCost {
	cmd := exec.Command(bin, append(args, "--endpoints", strings.Join(r.Endpoints(), ","))...)
	if printsKeys := args[0] == "get" || args[1] == "dump"; printsKeys {
		discard := must(os.OpenFile(os.DevNull, os.O_WRONLY, 0)) // a pipe would cost this process CPU time
		defer func() { check(discard.Close()) }()
		cmd.Stdout = discard
	}
	return runProcess(cmd)
}

func (c processCost) rate(s keySet) float64 { return float64(s.size) / c.elapsed.Seconds() }
