package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// distance times single requests at the leader and at a follower, idle and beside 24 other clients.
var distance = workload{splits: "k/b,k/c,k/d,l", run: func(b *bench) {
	check(b.o.checkOnly("idle", "busy"))
	leader, follower := b.atLeader(0), b.atLeader(1)
	if b.o.selected("idle") {
		b.requests(leader, "idle, leader", 1.1)
		b.requests(follower, "idle, follower", 0.7)
	}
	if !b.o.selected("busy") {
		return
	}
	ctx, stop := context.WithCancel(b.ctx)
	var others sync.WaitGroup
	for i := range 24 {
		others.Go(func() {
			for key := fmt.Sprintf("k/%c/other%d", 'a'+i%4, i); ctx.Err() == nil; time.Sleep(rand.N(40 * time.Millisecond)) {
				must(b.client(i).Put(b.ctx, key, "v"))
				must(b.client(i).Get(b.ctx, key))
			}
		})
	}
	b.requests(leader, "busy, leader", 1.1)
	b.requests(follower, "busy, follower", 0.7)
	stop()
	others.Wait()
}}

const distanceSamples = 15

// requests reports the median latency of each kind of request through one node.
func (b *bench) requests(cl *clientv3.Client, where string, readGoal float64) {
	row := func(name string, goal float64, f func(i int)) {
		took := make([]float64, distanceSamples)
		for i := range took {
			time.Sleep(rand.N(b.o.rtt + time.Millisecond)) // out of phase with the previous response
			took[i] = timed(func() { f(i) })
		}
		if b.o.nodes != 3 || b.o.rtt < 10*time.Millisecond || b.o.flags != "" {
			goal = 0 // the goals count round trips, with three nodes and colocated leaders
		}
		b.report(where+": "+name, "ms", median(took), goal)
	}
	var rev int64
	row("put", 1.2, func(int) { rev = must(cl.Put(b.ctx, "k/a", "v")).Header.Revision })
	row("compare and put", 1.2, func(int) { rev = b.update(cl, "k/a", "v", rev) })
	row("get", readGoal, func(int) { must(cl.Get(b.ctx, "k/a")) })
	row("list of 4 ranges", readGoal, func(int) { must(cl.Get(b.ctx, "k/", clientv3.WithPrefix())) })
	row("Txn of 2 ranges", 2.2, func(int) {
		must(cl.Txn(b.ctx).Then(clientv3.OpPut("k/a", "v"), clientv3.OpPut("k/c", "v")).Commit())
	})
	var leases [distanceSamples]clientv3.LeaseID
	row("lease grant", 1.2, func(i int) { leases[i] = must(cl.Grant(b.ctx, 600)).ID })
	row("first leased put", 2.2, func(i int) {
		must(cl.Put(b.ctx, fmt.Sprint("k/b", i), "v", clientv3.WithLease(leases[i])))
	})
	row("lease revoke", 2.2, func(i int) { must(cl.Revoke(b.ctx, leases[i])) })
	session := must(concurrency.NewSession(cl))
	row("lock and unlock", 0, func(int) { b.lockOnce(session) })
	check(session.Close())
	events, cancel := b.watch(cl, "k/")
	defer cancel()
	row("put until its event", 1.4, func(int) { awaitEvent(events, must(cl.Put(b.ctx, "k/a", "v")).Header.Revision) })
}

func (b *bench) lockOnce(s *concurrency.Session) {
	m := concurrency.NewMutex(s, "lock")
	check(m.Lock(b.ctx))
	check(m.Unlock(b.ctx))
}
