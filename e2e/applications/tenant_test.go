package applications

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// pauseMax allows for elections on a busy machine.
const pauseMax = 8 * time.Second

// pairWriters keeps enough Txns in progress that a coordinator also batches those that do not conflict.
const pairWriters = 48

// progress records the results of a repeated operation, and the longest time between two successes.
type progress struct {
	mu                sync.Mutex
	succeeded, failed int
	lastErr           error
	last              time.Time
	longest           time.Duration
}

func (p *progress) record(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.failed, p.lastErr = p.failed+1, err
		return
	}
	if !p.last.IsZero() {
		p.longest = max(p.longest, time.Since(p.last))
	}
	p.succeeded, p.last = p.succeeded+1, time.Now()
}

func (p *progress) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.succeeded
}

// takePause returns the longest pause since the previous call, including one that has not ended.
func (p *progress) takePause() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	longest := max(p.longest, time.Since(p.last))
	p.longest = 0
	return longest.Round(time.Millisecond)
}

func (p *progress) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failed == 0 {
		return fmt.Sprint(p.succeeded, " succeeded")
	}
	return fmt.Sprintf("%d succeeded, %d failed, the last with: %v", p.succeeded, p.failed, p.lastErr)
}

// tenant is a prefix with an apiserver, a bank and a lease.
type tenant struct {
	s         *store
	name      string
	endpoints []string
	client    *clientv3.Client
	api       api
	server    *process
	starts    int // of the apiserver

	bank                            *bank
	informer                        *informer
	objects                         []string // acknowledged by the apiserver
	creates, lists, renewals, pairs progress
	stops                           []func()
}

func newTenant(s *store, name string, endpoints []string) *tenant {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	must(s.t, err)
	s.t.Cleanup(func() { _ = client.Close() })
	tn := &tenant{s: s, name: name, endpoints: endpoints, client: client}
	tn.startAPIServer()
	return tn
}

func (tn *tenant) key(suffix string) string { return "/" + tn.name + "/" + suffix }

func (tn *tenant) startAPIServer() {
	tn.starts++
	tn.api, tn.server = tn.s.apiserver(fmt.Sprint(tn.name, "-", tn.starts), tn.s.freeAddress(),
		"--etcd-servers="+strings.Join(tn.endpoints, ","), "--etcd-prefix="+tn.key("registry"), "--etcd-compaction-interval=0")
	tn.s.await("the default namespace", time.Minute, tn.api.serves("/api/v1/namespaces/default"))
}

// putLeased attaches a key to a new lease.
func (tn *tenant) putLeased(suffix string, ttl time.Duration) clientv3.LeaseID {
	ctx, cancel := context.WithTimeout(tn.s.t.Context(), pauseMax)
	defer cancel()
	lease, err := tn.client.Grant(ctx, int64(ttl.Seconds()))
	must(tn.s.t, err)
	_, err = tn.client.Put(ctx, tn.key(suffix), "", clientv3.WithLease(lease.ID))
	must(tn.s.t, err)
	return lease.ID
}

func (tn *tenant) awaitCount(what, suffix string, want int64) {
	tn.s.await(what, 2*pauseMax, func(ctx context.Context) error {
		resp, err := tn.client.Get(ctx, tn.key(suffix))
		if err == nil && resp.Count != want {
			return fmt.Errorf("got %d keys, want %d", resp.Count, want)
		}
		return err
	})
}

// startLoad starts the clients, which forget any earlier load.
func (tn *tenant) startLoad() {
	const interval = 100 * time.Millisecond
	s, lease := tn.s, tn.putLeased("session", pauseMax+2*time.Second)
	tn.bank, tn.informer, tn.objects = startBank(s, tn.client, tn.key("bank/")), &informer{}, nil
	tn.stops = []func(){
		tn.bank.stop,
		s.repeat(interval, func(ctx context.Context, i int) {
			name := fmt.Sprintf("c-%x-%d", lease, i)
			err := tn.api.createConfigMap(ctx, name)
			if tn.creates.record(err); err == nil {
				tn.objects = append(tn.objects, name)
			}
		}),
		s.repeat(interval, func(ctx context.Context, _ int) { tn.lists.record(tn.api.serves(configMapsPath + "?limit=5")(ctx)) }),
	}
	for range pairWriters {
		tn.stops = append(tn.stops, s.repeat(time.Millisecond, tn.writePair))
	}
	// These outlast stopLoad, because checkData needs them.
	in, server := tn.informer, tn.api
	s.repeat(interval, func(ctx context.Context, _ int) { _ = in.watch(ctx, server) }) // it resumes or relists after an error
	s.repeat(interval, func(ctx context.Context, _ int) {
		_, err := tn.client.KeepAliveOnce(ctx, lease)
		tn.renewals.record(err)
	})
	tn.bank.awaitContention()
}

// writePair writes two hot keys in different ranges.
func (tn *tenant) writePair(ctx context.Context, _ int) {
	_, err := tn.client.Txn(ctx).Then(clientv3.OpPut(tn.key("a"), ""), clientv3.OpPut(tn.key("z"), "")).Commit()
	tn.pairs.record(err)
}

// readPair checks that both hot keys have every acknowledged write. Only a tenant that has lost no range may call it.
func (tn *tenant) readPair() {
	ctx, cancel := context.WithTimeout(tn.s.t.Context(), pauseMax)
	defer cancel()
	acknowledged := int64(tn.pairs.count())
	resp, err := tn.client.Txn(ctx).Then(clientv3.OpGet(tn.key("a")), clientv3.OpGet(tn.key("z"))).Commit()
	if err != nil {
		tn.s.t.Fatalf("failed to read %s's hot keys: %v", tn.name, err)
	}
	a, z := resp.Responses[0].GetResponseRange().Kvs, resp.Responses[1].GetResponseRange().Kvs
	if len(a) != 1 || len(z) != 1 || a[0].Version != z[0].Version || a[0].Version < acknowledged {
		tn.s.t.Errorf("after %d acknowledged Txns, the hot keys are %v and %v", acknowledged, a, z)
	}
}

func (tn *tenant) stopLoad() {
	var wg sync.WaitGroup
	for _, stop := range tn.stops {
		wg.Go(stop)
	}
	wg.Wait()
}

// checkServed checks the pauses since its previous call.
func (tn *tenant) checkServed(phase string) {
	check := func(what string, p *progress) {
		report, longest := tn.s.t.Logf, p.takePause()
		if longest > pauseMax {
			report = tn.s.t.Errorf
		}
		report("%s, %s's %s paused for up to %v; so far, %v", phase, tn.name, what, longest, p)
	}
	check("Txns", &tn.bank.transfers)
	check("hot keys", &tn.pairs)
	check("events", &tn.bank.events)
	check("creates", &tn.creates)
	check("lists", &tn.lists)
	check("renewals", &tn.renewals)
}

// checkData stops the load, and checks that none of it was lost.
func (tn *tenant) checkData() {
	tn.stopLoad()
	tn.bank.check()
	tn.awaitCount(tn.name+"'s leased key", "session", 1)
	tn.s.await(tn.name+"'s objects", time.Minute, func(ctx context.Context) error {
		// The apiserver's cache could hide a loss.
		prefix, stored := tn.key("registry/configmaps/default/"), map[string]bool{}
		resp, err := tn.client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			return err
		}
		for _, kv := range resp.Kvs {
			stored[string(kv.Key)] = true
		}
		listed, _, err := tn.api.names(ctx, configMapsPath)
		if err != nil {
			return err
		}
		for _, name := range tn.objects {
			if !stored[prefix+name] || !listed[name] {
				tn.s.t.Errorf("%s has lost %s: stored %v, listed %v", tn.name, name, stored[prefix+name], listed[name])
			}
		}
		return tn.informer.converged(ctx, tn.api)
	})
	if len(tn.objects) == 0 {
		tn.s.t.Errorf("%s has created no objects: %v", tn.name, &tn.creates)
	}
}
