package kubernetes

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
)

var pairTime = flag.Duration("pair-time", 15*time.Second, "how long TestTwoAPIServers measures each store")

const (
	pairWriters, pairObjects = 32, 10 // for each apiserver, and for each writer
	pairWarmUp               = 2 * time.Second
	listEvery                = 100 * time.Millisecond
	// The measurement is divided into intervals, and the differences between etcd's show the noise. Pontoon's median
	// interval may exceed etcd's worst by lagFactor and lagSlack.
	intervals, lagFactor, lagSlack = 5, 1.25, 10 * time.Millisecond
)

// TestTwoAPIServers updates objects through two apiservers as fast as they accept, and watches each one's updates
// at the other. On six nodes with three replicas, their watch caches must keep up as well as on three etcd members.
func TestTwoAPIServers(t *testing.T) {
	etcdBin, bin := tool(t, "etcd", "go.etcd.io/etcd/server/v3"), pontoonBinary(t)
	var cuts []string
	for i := range namespaces {
		cuts = append(cuts, "/registry/configmaps/"+namespace(i)+"/")
	}
	var etcd, pontoon pairResult
	ok := t.Run("etcd", func(t *testing.T) { etcd = runPair(t, etcdBin, 3) })
	ok = ok && t.Run("pontoon", func(t *testing.T) {
		pontoon = runPair(t, bin, 6, "--replicas", "3", "--initial-splits", strings.Join(cuts, ",")+",/registry/d")
	})
	if !ok || etcd.lags == nil || pontoon.lags == nil { // failed, or left out by -run
		return
	}
	limit := time.Duration(lagFactor*float64(slices.Max(etcd.lags))) + lagSlack
	if lag := percentile(pontoon.lags, 50); lag > limit {
		t.Errorf("the p99 watch lag is %v, and etcd's allows %v", lag, limit)
	}
	if pontoon.restarts > etcd.restarts {
		t.Errorf("watch caches restarted %v times, and %v times on etcd", pontoon.restarts, etcd.restarts)
	}
	if pontoon.fallbacks > etcd.fallbacks {
		t.Errorf("%v consistent reads fell back to the store, and %v on etcd", pontoon.fallbacks, etcd.fallbacks)
	}
	if pontoon.perSecond < etcd.perSecond/2 {
		t.Errorf("%.0f updates/s are too few to compare with etcd's %.0f", pontoon.perSecond, etcd.perSecond)
	}
}

// pairResult is how two apiservers did on one store.
type pairResult struct {
	perSecond float64
	lags      []time.Duration // the p99 of each interval
	cacheCounts
}

// pair is two apiservers of one store, and their clients.
type pair struct {
	t       *testing.T
	clients [2]*kubernetes.Clientset
	lastID  atomic.Int64 // of an update

	mu       sync.Mutex
	answered map[int64]time.Time // by update
	observed map[int64]time.Time // when the other apiserver's informer got it, or a later one of its object
	pending  map[string][]int64  // by object: the updates that it has not got, in order
	lists    []time.Duration
}

func runPair(t *testing.T, bin string, nodes int, args ...string) pairResult {
	ctx, cancel := context.WithTimeout(t.Context(), *pairTime+5*time.Minute)
	defer cancel()
	c, err := proc.NewCluster(bin, t.TempDir(), nodes, append(args, "--log-level", "error")...)
	check(t, err)
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			_ = n.Kill()
		}
	})
	check(t, c.Start(ctx))
	p := &pair{t: t, answered: map[int64]time.Time{}, observed: map[int64]time.Time{}, pending: map[string][]int64{}}
	at := []*proc.Node{c.Nodes[0], c.Nodes[nodes/2]}
	for i, n := range at {
		a, err := newAPIServer(*apiserverBin, t.TempDir(), []string{n.Client})
		check(t, err)
		t.Cleanup(a.kill)
		check(t, a.start(ctx))
		p.clients[i], err = kubernetes.NewForConfig(a.config)
		check(t, err)
	}
	check(t, (&world{client: p.clients[0]}).makeNamespaces(ctx))
	r := p.measure(ctx)
	if nodes > 3 {
		checkRemoteRanges(ctx, t, c, at)
	}
	return r
}

// checkRemoteRanges checks that the nodes of the apiservers lack some ranges of the ConfigMaps.
func checkRemoteRanges(ctx context.Context, t *testing.T, c *proc.Cluster, nodes []*proc.Node) {
	client := connect(t, c)
	list, err := pontoonpb.NewAdminClient(client.ActiveConnection()).RangeList(ctx, &pontoonpb.RangeListRequest{
		Key: []byte("/registry/configmaps/space-0/"), RangeEnd: []byte("/registry/configmaps0"),
	})
	check(t, err)
	for _, n := range nodes {
		status, err := client.Status(ctx, n.Client)
		check(t, err)
		remote := slices.DeleteFunc(slices.Clone(list.Ranges), func(r *pontoonpb.RangeInfo) bool {
			return slices.ContainsFunc(r.Range.Replicas, func(d *pontoonpb.ReplicaDescriptor) bool {
				return d.Node == status.Header.MemberId
			})
		})
		t.Logf("%s lacks %d of the %d ranges with ConfigMaps", n.Name, len(remote), len(list.Ranges))
		if len(remote) == 0 {
			t.Errorf("%s has every range, so the test shows nothing about remote ones", n.Name)
		}
	}
}

func (p *pair) measure(ctx context.Context) (r pairResult) {
	var wg, created sync.WaitGroup
	var over atomic.Bool
	stop := func() { over.Store(true); wg.Wait() }
	defer stop()
	for side := range p.clients {
		p.observe(ctx, side)
		for writer := range pairWriters {
			created.Add(1)
			wg.Go(func() { p.write(ctx, side, writer, sync.OnceFunc(created.Done), &over) })
		}
	}
	created.Wait()
	time.Sleep(pairWarmUp)
	before, began := p.cacheCounts(ctx), time.Now()
	for side := range p.clients {
		wg.Go(func() { p.list(ctx, side, &over) })
	}
	time.Sleep(*pairTime)
	stop()
	p.awaitEvents()
	after := p.cacheCounts(ctx)

	p.mu.Lock()
	defer p.mu.Unlock()
	var lags [intervals][]time.Duration
	for id, answered := range p.answered {
		if since := answered.Sub(began); since >= 0 && since < *pairTime {
			i := since * intervals / *pairTime
			lags[i] = append(lags[i], max(0, p.observed[id].Sub(answered)))
			r.perSecond += 1 / pairTime.Seconds()
		}
	}
	for i, interval := range lags {
		if len(interval) == 0 {
			p.t.Fatalf("no update succeeded in interval %d of %d", i+1, intervals)
		}
		r.lags = append(r.lags, percentile(interval, 99))
	}
	r.restarts, r.fromCache = after.restarts-before.restarts, after.fromCache-before.fromCache
	// An apiserver does not count the reads that it sends to the store without trying its cache.
	r.fallbacks = max(after.fallbacks-before.fallbacks, float64(len(p.lists))-r.fromCache)
	p.t.Logf("%.0f updates/s; watch lag p50 %v, p99 by interval %v; %v cache restarts; "+
		"%v of %d consistent reads fell back to the store; their p99 is %v", r.perSecond,
		percentile(slices.Concat(lags[:]...), 50), r.lags, r.restarts, r.fallbacks, len(p.lists), percentile(p.lists, 99))
	if r.fromCache == 0 {
		p.t.Error("the apiservers report no consistent read from a watch cache")
	}
	return r
}

// observe starts an informer at one apiserver, which notes when the other's updates arrive.
func (p *pair) observe(ctx context.Context, side int) {
	factory := informers.NewSharedInformerFactoryWithOptions(p.clients[side], 0,
		informers.WithTweakListOptions(func(o *meta.ListOptions) { o.LabelSelector = fmt.Sprint("side=", 1-side) }))
	informer := factory.Core().V1().ConfigMaps().Informer()
	saw := func(o any) {
		now, object := time.Now(), o.(*core.ConfigMap)
		id, _ := strconv.ParseInt(object.Data["update"], 10, 64)
		p.mu.Lock()
		defer p.mu.Unlock()
		// The apiserver ends the watch of a client that is too slow for a burst. Its relist skips updates.
		ids := p.pending[object.Name]
		for ; len(ids) > 0 && ids[0] <= id; ids = ids[1:] {
			p.observed[ids[0]] = now
		}
		p.pending[object.Name] = ids
	}
	_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{AddFunc: saw, UpdateFunc: func(_, o any) { saw(o) }})
	check(p.t, err)
	factory.Start(ctx.Done())
	p.t.Cleanup(factory.Shutdown)
	if !cache.WaitForCacheSync(ctx.Done(), informer.HasSynced) {
		p.t.Fatal("the informer has not synchronized")
	}
}

// write creates an object in each namespace, calls created, and then updates them in turn.
func (p *pair) write(ctx context.Context, side, writer int, created func(), over *atomic.Bool) {
	defer created()
	for n := 0; !over.Load(); n++ {
		id := p.lastID.Add(1)
		o := &core.ConfigMap{
			ObjectMeta: meta.ObjectMeta{
				Name: fmt.Sprintf("object-%d-%d-%d", side, writer, n%pairObjects), Labels: map[string]string{"side": fmt.Sprint(side)},
			},
			Data: map[string]string{"update": fmt.Sprint(id), "filler": strings.Repeat("x", 500)},
		}
		objects := p.clients[side].CoreV1().ConfigMaps(namespace(writer + n%pairObjects))
		p.mu.Lock()
		p.pending[o.Name] = append(p.pending[o.Name], id)
		p.mu.Unlock()
		var err error
		if n < pairObjects {
			_, err = objects.Create(ctx, o, meta.CreateOptions{})
		} else {
			created()
			_, err = objects.Update(ctx, o, meta.UpdateOptions{})
		}
		if err != nil {
			p.t.Errorf("failed to write %s: %v", o.Name, err)
			return
		}
		now := time.Now()
		p.mu.Lock()
		p.answered[id] = now
		p.mu.Unlock()
	}
}

// list makes consistent reads, which the watch cache answers once it has reached the store's revision.
func (p *pair) list(ctx context.Context, side int, over *atomic.Bool) {
	for n := 0; !over.Load(); n++ {
		began := time.Now()
		_, err := p.clients[side].CoreV1().ConfigMaps(namespace(n)).List(ctx, meta.ListOptions{LabelSelector: "side=none"})
		if err != nil {
			p.t.Errorf("failed to list: %v", err)
			return
		}
		p.mu.Lock()
		p.lists = append(p.lists, time.Since(began))
		p.mu.Unlock()
		time.Sleep(listEvery)
	}
}

// awaitEvents waits until every update has reached the other apiserver's informer.
func (p *pair) awaitEvents() {
	const patience = 20 * time.Second
	for end := time.Now().Add(patience); ; time.Sleep(retryEvery) {
		p.mu.Lock()
		missing, all := 0, len(p.answered)
		for id := range p.answered {
			if _, ok := p.observed[id]; !ok {
				missing++
			}
		}
		p.mu.Unlock()
		if missing == 0 {
			return
		}
		if time.Now().After(end) {
			p.t.Fatalf("%d of %d updates had not reached the other apiserver's client %v after the last", missing, all, patience)
		}
	}
}

// cacheCounts are counters of the watch caches, summed over both apiservers.
type cacheCounts struct {
	restarts  float64 // of the caches of all resources
	fallbacks float64 // consistent reads for which a cache was too far behind
	fromCache float64 // consistent reads of ConfigMaps that it answered
}

func (p *pair) cacheCounts(ctx context.Context) (c cacheCounts) {
	for _, client := range p.clients {
		text, err := client.RESTClient().Get().AbsPath("/metrics").DoRaw(ctx)
		check(p.t, err)
		for line := range strings.Lines(string(text)) {
			name, rest, _ := strings.Cut(strings.TrimSpace(line), "{")
			labels, number, _ := strings.Cut(rest, "} ")
			value, _ := strconv.ParseFloat(number, 64)
			switch {
			case name == "apiserver_watch_cache_initializations_total":
				c.restarts += value
			case name != "apiserver_watch_cache_consistent_read_total":
			case !strings.Contains(labels, `fallback="false"`):
				c.fallbacks += value
			case strings.Contains(labels, `resource="configmaps"`):
				c.fromCache += value
			}
		}
	}
	if c.restarts == 0 {
		p.t.Fatal("the apiservers do not count the initializations of their watch caches")
	}
	return c
}

func percentile(all []time.Duration, percent int) time.Duration {
	if len(all) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(all))[(len(all)-1)*percent/100].Round(100 * time.Microsecond)
}
