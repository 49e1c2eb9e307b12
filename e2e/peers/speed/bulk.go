package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// loadSplits divides the keys of loadKey into twenty ranges.
var loadSplits = evenSplits(loadSpan, 20, loadKey)

// otherKey returns one of a few keys outside loadPrefix.
func otherKey(i int) string { return fmt.Sprint("/other/", i%1000) }

// deleteAll deletes -size keys with one request, while other keys are written.
var deleteAll = workload{splits: loadSplits, run: func(b *bench) {
	keys, cl := b.o.size, b.atLeader(1)
	b.fill(keys, func(i int) clientv3.Op { return clientv3.OpPut(spreadKey(i, keys), value(valueBytes)) })
	before := b.putsDuring(otherKey, func() { time.Sleep(3 * time.Second) })
	during := b.putsDuring(otherKey, func() {
		var rev int64
		b.report("delete", "ms", timed(func() {
			rev = must(cl.Delete(b.ctx, loadPrefix, clientv3.WithPrefix())).Header.Revision
		}), 0)
		for at, want := range map[int64]int{rev - 1: keys, rev: 0} {
			got := must(cl.Get(b.ctx, loadPrefix, clientv3.WithPrefix(), clientv3.WithRev(at), clientv3.WithCountOnly())).Count
			if got != int64(want) {
				abort(fmt.Errorf("revision %d has %d keys, expected %d", at, got, want))
			}
		}
		time.Sleep(time.Second) // the ranges continue to delete after the response
	})
	b.report("put p99 before", "ms", quantile(before, 0.99), 0)
	b.report("put p99 during the delete", "ms", quantile(during, 0.99), 0)
}}

// In the expiry mode, every wideEvery-th lease has wideLeaseKeys keys across all ranges. The others have one key.
const wideEvery, wideLeaseKeys = 50, 100

// expiry lets half of -size leases expire together, while other keys are written. It fails if a key is deleted before
// its TTL is over, or if the keys of a lease are deleted at different revisions.
var expiry = workload{splits: loadSplits, run: func(b *bench) {
	leases, ttl, cl := b.o.size/2, b.o.duration(time.Minute).Truncate(time.Second), b.atLeader(1)
	ids, renewed := make([]clientv3.LeaseID, leases), make([]time.Time, leases)
	var left atomic.Int64
	b.load("grant, with its keys", 0, 200, leases, func(i int) {
		ids[i] = must(b.client(i).Grant(b.ctx, int64(ttl.Seconds()))).ID
		for k := 0; k == 0 || i%wideEvery == 0 && k < wideLeaseKeys; k++ {
			key := fmt.Sprintf("%s/%d", spreadKey((i+k)%wideLeaseKeys, wideLeaseKeys), i)
			must(b.client(i).Put(b.ctx, key, strconv.Itoa(i), clientv3.WithLease(ids[i])))
			left.Add(1)
		}
	})
	events, cancel := b.watch(cl, loadPrefix, clientv3.WithPrevKV())
	defer cancel()
	b.load("keep-alive", 0, 200, leases, func(i int) {
		renewed[i] = time.Now()
		must(b.client(i).KeepAliveOnce(b.ctx, ids[i]))
	})
	shortest := ttl * 95 / 100 // clocks run at different rates
	time.Sleep(time.Until(renewed[0].Add(shortest - time.Second)))
	revisions := make([]int64, leases)
	puts := b.putsDuring(otherKey, func() {
		for left.Load() > 0 {
			for _, ev := range next(events).Events {
				i := must(strconv.Atoi(string(ev.PrevKv.Value)))
				if age := time.Since(renewed[i]); age < shortest {
					abort(fmt.Errorf("%s was deleted %v after its keep-alive", ev.Kv.Key, age))
				}
				if revisions[i] != 0 && revisions[i] != ev.Kv.ModRevision {
					abort(fmt.Errorf("lease %x lost keys at revisions %d and %d", ids[i], revisions[i], ev.Kv.ModRevision))
				}
				revisions[i] = ev.Kv.ModRevision
				left.Add(-1)
			}
		}
	})
	b.report("last keep-alive until the last deletion", "s", time.Since(renewed[leases-1]).Seconds(), 0)
	b.limit("put p99 while leases expire", "ms", quantile(puts, 0.99), 250)
	b.until("no lease is left", func() bool { return len(must(cl.Leases(b.ctx)).Leases) == 0 })
}}

// grow fills one range with -size keys at a fixed rate, so that it splits, and adds two nodes halfway. It then kills a
// node, and waits until its replicas are replaced.
func grow(o *options) ([]*figure, error) {
	const keysPerSecond, repairAfter = 8000, 20 * time.Second
	c, err := o.start("grow", "pontoon", 3, "", "--replicas", "3", "--repair-after="+repairAfter.String())
	if err != nil {
		return nil, err
	}
	defer c.Stop()
	b := &bench{cluster: c, o: o, store: "pontoon", ctx: context.Background()}
	b.command("balance", "settings", "freeMin=0.001", "--yes") // the nodes share one disk
	var calm, splitting []float64
	for second, seconds := 0, max(2, o.size/keysPerSecond); second < seconds; second++ {
		if second == seconds/2 {
			must(c.Join())
			must(c.Join())
		}
		before := b.ranges()
		puts := b.putsDuring(func(i int) string { return loadKey(i * 7919 % loadSpan) }, func() {
			end := time.Now().Add(time.Second)
			b.fill(keysPerSecond, func(i int) clientv3.Op { // a transaction's keys are adjacent
				return clientv3.OpPut(fmt.Sprintf("%s/%d/%d", spreadKey(i/fillBatch, keysPerSecond/fillBatch), second, i), value(512))
			})
			time.Sleep(time.Until(end))
		})
		if b.ranges() > before {
			splitting = append(splitting, puts...)
		} else {
			calm = append(calm, puts...)
		}
	}
	if len(splitting) == 0 || len(calm) == 0 {
		return nil, errors.New("invalid -size: expected enough keys for a split")
	}
	b.limit("put p99 in seconds with a split", "ms", quantile(splitting, 0.99), quantile(calm, 0.99)+50)
	b.report("until balanced", "ms", b.until("replicas are balanced", func() bool { return b.balanced(len(c.Nodes), 0) }), 0)
	dead := must(b.client(1).Status(b.ctx, c.Nodes[1].Client)).Header.MemberId
	check(c.Nodes[1].Kill())
	b.report("kill -9 until repaired", "ms", b.until("replicas are replaced", func() bool { return b.balanced(len(c.Nodes)-1, dead) }), 0)
	return b.limits, nil
}

// balanced reports whether every range has three voters, none of them on the dead node, and each live node has its
// share of them, within 20% and two replicas.
func (b *bench) balanced(live int, dead uint64) bool {
	resp, err := pontoonpb.NewAdminClient(b.client(0).ActiveConnection()).RangeList(b.ctx, &pontoonpb.RangeListRequest{UserOnly: true})
	if err != nil {
		return false
	}
	held := map[uint64]float64{}
	for _, r := range resp.Ranges {
		if len(r.Range.Replicas) != 3 {
			return false
		}
		for _, replica := range r.Range.Replicas {
			if replica.Learner || replica.Leaving || replica.Node == dead {
				return false
			}
			held[replica.Node]++
		}
	}
	mean := 3 * float64(len(resp.Ranges)) / float64(live)
	uneven := func(replicas float64) bool { return math.Abs(replicas-mean) >= mean/5+2 }
	return !slices.ContainsFunc(slices.Collect(maps.Values(held)), uneven) && (len(held) == live || !uneven(0))
}
