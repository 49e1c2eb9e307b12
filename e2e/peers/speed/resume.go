package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// After an outage, clients resume their watches of a prefix with twice -size keys, each from the revision that
// it saw last. The revisions since then changed other keys, so each watcher has a single event to fetch.
const (
	resumeOthers = 12_000 // revisions that change other keys
	resumeConns  = 50
	// Watcher i starts resumeBack + resumeStep*(i%resumeStarts) revisions in the past.
	resumeBack, resumeStep, resumeStarts = 200, 5, 2000

	resumeGoal = 1.5
	resumeMax  = 2 * time.Minute
)

var resumeKinds = [...]string{"a prefix", "single keys"}

// resumed is the outcome of resuming all watchers of one kind.
type resumed struct {
	seconds, cpuSeconds float64
	fault               string
}

// resumingWatchers compares the time until all watchers are synced with etcd's, on the smallest of -ranges. The
// nodes have no quota here.
func (o *options) resumingWatchers() (figures []*figure) {
	limits := [len(resumeKinds)]time.Duration{resumeMax, resumeMax}
	ranges := o.rangeCounts[0]
	base := o.resumeOn(o.baseline(), ranges, limits)
	for kind, r := range base { // waiting far beyond the goal shows nothing more
		limits[kind] = time.Duration(max(10, 2*resumeGoal*r.seconds) * float64(time.Second))
	}
	for kind, r := range o.resumeOn("pontoon", ranges, limits) {
		name := fmt.Sprintf("%d ranges: %d watchers of %s resume", ranges, o.watchers, resumeKinds[kind])
		took := &figure{Name: name, Unit: "s", Less: true, ByMedian: true, Invalid: cmp.Or(r.fault, base[kind].fault)}
		if o.old == "" {
			took.Goal = resumeGoal
		}
		cpu := &figure{Name: name + ", CPU", Unit: "s", Less: true}
		took.add(r.seconds, base[kind].seconds)
		cpu.add(r.cpuSeconds, base[kind].cpuSeconds)
		figures = append(figures, took, cpu)
	}
	return figures
}

// resumeOn fills a new cluster, and resumes the watchers of each kind.
func (o *options) resumeOn(store string, ranges int, limits [len(resumeKinds)]time.Duration) (all [len(resumeKinds)]resumed) {
	c := must(o.start(store, store, o.members(store), evenSplits(loadSpan, ranges, loadKey)))
	defer c.Stop()
	b := &bench{cluster: c, o: o, store: store, ctx: context.Background()}
	keys, began := 2*o.size, time.Now()
	b.fill(keys, func(i int) clientv3.Op { return clientv3.OpPut(spreadKey(i, keys), value(100)) })
	var others ledger
	b.preload(resumeOthers, func(i int) string { return fmt.Sprint("/other/", i) }, others.put)
	acks := others.sorted()
	fmt.Fprintf(os.Stderr, "%s, %d nodes: filled in %.0f s\n", store, len(c.Nodes), time.Since(began).Seconds())
	from := func(i int) int64 { return acks[len(acks)-resumeBack-resumeStep*(i%resumeStarts)].revision }

	const changed = "changed"
	last := loadKey(loadSpan - 1)
	must(b.client(0).Put(b.ctx, last, changed))
	all[0] = b.resume(limits[0], changed, func(cl *clientv3.Client, i int) (clientv3.WatchChan, string) {
		return cl.Watch(b.ctx, loadPrefix, clientv3.WithPrefix(), clientv3.WithRev(from(i))), last
	})
	own := func(i int) string { return spreadKey(i*keys/o.watchers, keys) }
	b.fill(o.watchers, func(i int) clientv3.Op { return clientv3.OpPut(own(i), changed) })
	all[1] = b.resume(limits[1], changed, func(cl *clientv3.Client, i int) (clientv3.WatchChan, string) {
		return cl.Watch(b.ctx, own(i), clientv3.WithRev(from(i))), own(i)
	})
	return all
}

// resume creates all watches at once, and waits until each has received its one event. watch returns a watch
// and the key of that event.
func (b *bench) resume(
	limit time.Duration, value string, watch func(cl *clientv3.Client, i int) (clientv3.WatchChan, string),
) (r resumed) {
	conns := make([]*clientv3.Client, resumeConns)
	parallel(len(conns), len(conns), func(i int) {
		conns[i] = b.dial(i)
		must(conns[i].Get(b.ctx, heldKey))
	})
	var (
		wg            sync.WaitGroup
		synced, wrong atomic.Int64
	)
	began, cpu := time.Now(), b.cpu()
	for i := range b.o.watchers {
		wg.Go(func() {
			events, key := watch(conns[i%len(conns)], i)
			if got := (<-events).Events; len(got) == 1 && string(got[0].Kv.Key) == key && string(got[0].Kv.Value) == value {
				synced.Add(1)
			} else {
				wrong.Add(1)
			}
		})
	}
	ended := func() bool { return synced.Load()+wrong.Load() == int64(b.o.watchers) }
	for !await(min(5*time.Second, limit-time.Since(began)), ended) && time.Since(began) < limit {
		fmt.Fprintf(os.Stderr, "%s: %d watchers so far, with %.1f s of CPU\n", b.store, synced.Load(), (b.cpu()-cpu)/1e6)
	}
	r.seconds, r.cpuSeconds = time.Since(began).Seconds(), (b.cpu()-cpu)/1e6
	if n := synced.Load(); n < int64(b.o.watchers) {
		r.fault = fmt.Sprintf("%s had synced %d of %d watchers after %.0f s; %d were canceled or got other events",
			b.store, n, b.o.watchers, r.seconds, wrong.Load())
	}
	fmt.Fprintf(os.Stderr, "%s, %d nodes: %d watchers resumed in %.1f s, with %.1f s of CPU\n",
		b.store, len(b.Nodes), synced.Load(), r.seconds, r.cpuSeconds)
	// Closing the connections ends all watches, without a request for each.
	parallel(len(conns), len(conns), func(i int) { _ = conns[i].Close() })
	wg.Wait()
	return r
}
