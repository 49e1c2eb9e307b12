package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/peers/official"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// workload is a program for etcd's client that reports costs, so less is better in every row.
type workload struct {
	splits string // Pontoon's --initial-splits
	// spread returns the splits for more nodes than replicas, where each node must lack some of the workload's
	// keys. It is nil if splits does that.
	spread func(*options) string
	flags  []string // for the nodes of both sides
	run    func(*bench)
}

func (w workload) splitsFor(o *options) string {
	if o.sharded() && w.spread != nil {
		return w.spread(o)
	}
	return w.splits
}

// evenSplits returns the --initial-splits that divide the ascending keys 0 to n-1 into equal ranges.
func evenSplits(n, ranges int, key func(i int) string) string {
	var keys []string
	for i := 1; i < ranges; i++ {
		keys = append(keys, key(i*n/ranges))
	}
	return strings.Join(keys, ",")
}

// side is one of the two things that a workload compares.
type side struct{ store, splits string }

// mode runs the workload on Pontoon and on etcd, or on the binary of -old.
func (w workload) mode(o *options) ([]*figure, error) {
	return w.compare(o, side{"pontoon", w.splitsFor(o)}, side{o.baseline(), w.splitsFor(o)})
}

// compare runs the workload on a new cluster of each side in each round. The sides alternate in going first.
func (w workload) compare(o *options, a, b side) (figures []*figure, err error) {
	var limits []*figure
	for round := range o.rounds {
		for i := range 2 {
			i ^= round % 2
			run, err := w.runOn(o, []side{a, b}[i])
			if err != nil {
				return nil, err
			}
			if i == 0 {
				limits = mergeRound(limits, run.limits)
			}
			for _, row := range run.results {
				at := slices.IndexFunc(figures, func(f *figure) bool { return f.Name == row.name })
				if at < 0 {
					at, figures = len(figures), append(figures, &figure{Name: row.name, Unit: row.unit, Less: true})
				}
				if f := figures[at]; i == 0 {
					f.A, f.Goal = append(f.A, row.value), row.goal
				} else {
					f.B = append(f.B, row.value)
				}
			}
		}
	}
	return append(figures, limits...), nil
}

// alone runs the workload on a new Pontoon cluster in each round, and judges only its limits.
func (w workload) alone(o *options) (limits []*figure, err error) {
	for range o.rounds {
		run, err := w.runOn(o, side{"pontoon", w.splitsFor(o)})
		if err != nil {
			return nil, err
		}
		limits = mergeRound(limits, run.limits)
	}
	return limits, nil
}

func (w workload) runOn(o *options, s side) (*bench, error) {
	c, err := o.start(s.store, s.store, o.members(s.store), s.splits, w.flags...)
	if err != nil {
		return nil, err
	}
	defer c.Stop()
	time.Sleep(3 * time.Second) // leaders move to their places
	b := &bench{cluster: c, o: o, store: s.store, ctx: context.Background()}
	w.run(b)
	if s.store == "pontoon" {
		o.printSpread(c)
	}
	return b, nil
}

// bench is one run of a workload on one cluster.
type bench struct {
	*cluster
	o       *options
	store   string
	ctx     context.Context
	results []result
	limits  []*figure
}

// result is a cost. goal is the highest acceptable ratio to the other side, or 0 if there is none.
type result struct {
	name, unit  string
	value, goal float64
}

func (b *bench) report(name, unit string, value, goal float64) {
	b.reportAlways(name, unit, value, b.o.goal(goal))
}

// reportAlways is report with a goal that also applies to more nodes than replicas.
func (b *bench) reportAlways(name, unit string, value, goal float64) {
	fmt.Fprintf(os.Stderr, "%s: %s: %.4g %s\n", b.store, name, value, unit)
	if b.o.old != "" {
		goal = 0 // the goals are relative to etcd
	}
	b.results = append(b.results, result{name, unit, value, goal})
}

// limit reports a cost that has an absolute limit, instead of a goal relative to the other side.
func (b *bench) limit(name, unit string, value, limit float64) {
	b.report(name, unit, value, 0)
	b.limits = append(b.limits, &figure{
		Name: name + ", compared with its limit", Unit: unit, Goal: 1, Less: true, A: []float64{value}, B: []float64{limit},
	})
}

// until returns the milliseconds until a condition holds. It ends the run after five minutes.
func (b *bench) until(condition string, holds func() bool) float64 {
	return timed(func() {
		if !await(5*time.Minute, func() bool { time.Sleep(40 * time.Millisecond); return holds() }) {
			abort(fmt.Errorf("timed out waiting until %s", condition))
		}
	})
}

// must ends the run if a request fails, because its results would be meaningless.
func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		abort(err)
	}
}

// atLeader returns a client of the leader, or of the node that many places after it.
func (b *bench) atLeader(offset int) *clientv3.Client {
	return b.client(must(b.leader(b.ctx)) + offset)
}

// cpu returns the CPU time of all nodes in microseconds.
func (b *bench) cpu() float64 { return float64(must(official.CPU(b.Cluster)).Microseconds()) }

// latency reports the median duration of n calls of f.
func (b *bench) latency(name string, goal float64, n int, f func(i int)) {
	took := make([]float64, n)
	for i := range took {
		took[i] = timed(func() { f(i) })
	}
	b.report(name, "ms", median(took), goal)
}

// load reports the elapsed time and the nodes' CPU time per call, for n concurrent calls of f.
func (b *bench) load(name string, goal float64, clients, n int, f func(i int)) {
	cpu := b.cpu()
	b.report(name, "µs", 1000*timed(func() { parallel(clients, n, f) })/float64(n), goal)
	b.report(name+", CPU", "µs", (b.cpu()-cpu)/float64(n), 0)
}

// fillBatch is the number of operations in each transaction of fill.
const fillBatch = 100

// fill applies n operations.
func (b *bench) fill(n int, op func(i int) clientv3.Op) {
	parallel(8, (n+fillBatch-1)/fillBatch, func(batch int) {
		ops := make([]clientv3.Op, min(fillBatch, n-batch*fillBatch))
		for i := range ops {
			ops[i] = op(batch*fillBatch + i)
		}
		must(b.client(batch).Txn(b.ctx).Then(ops...).Commit())
	})
}

// update writes a key as kube-apiserver does, and returns its new revision.
func (b *bench) update(cl *clientv3.Client, key, value string, rev int64, opts ...clientv3.OpOption) int64 {
	resp := must(cl.Txn(b.ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", rev)).
		Then(clientv3.OpPut(key, value, opts...)).Else(clientv3.OpGet(key)).Commit())
	if !resp.Succeeded {
		abort(fmt.Errorf("%s is not at revision %d", key, rev))
	}
	return resp.Header.Revision
}

// watch watches a prefix, and returns once the watch is established.
func (b *bench) watch(cl *clientv3.Client, prefix string, opts ...clientv3.OpOption) (clientv3.WatchChan, func()) {
	ctx, cancel := context.WithCancel(b.ctx)
	events := cl.Watch(ctx, prefix, append(opts, clientv3.WithPrefix(), clientv3.WithCreatedNotify())...)
	next(events)
	return events, cancel
}

// next returns the next response of a watch that must not end.
func next(events clientv3.WatchChan) clientv3.WatchResponse {
	resp, ok := <-events
	if err := resp.Err(); !ok || err != nil {
		abort(fmt.Errorf("a watch ended: %w", cmp.Or(err, context.Canceled)))
	}
	return resp
}

// awaitEvent reads a watch up to a revision.
func awaitEvent(events clientv3.WatchChan, rev int64) {
	for {
		if evs := next(events).Events; len(evs) > 0 && evs[len(evs)-1].Kv.ModRevision >= rev {
			return
		}
	}
}

// parallel calls f for 0 to n-1 from a number of goroutines.
func parallel(goroutines, n int, f func(i int)) {
	var taken atomic.Int64
	var wg sync.WaitGroup
	for range goroutines {
		wg.Go(func() {
			for i := int(taken.Add(1)) - 1; i < n; i = int(taken.Add(1)) - 1 {
				f(i)
			}
		})
	}
	wg.Wait()
}

// timed returns the duration of f in milliseconds.
func timed(f func()) float64 {
	began := time.Now()
	f()
	return time.Since(began).Seconds() * 1000
}

func quantile(all []float64, q float64) float64 {
	return slices.Sorted(slices.Values(all))[int(q*float64(len(all)-1))]
}

// noise alternates random and repeated blocks, so it compresses to a little over half, like real objects.
var noise = sync.OnceValue(func() string {
	b := make([]byte, 32<<20)
	for i := range b {
		if b[i] = byte(i % 32); i/32%2 == 0 {
			b[i] = byte(rand.Uint32())
		}
	}
	return string(b)
})

// value returns n bytes of noise.
func value(n int) string { return noise()[rand.IntN(len(noise())-n):][:n] }
