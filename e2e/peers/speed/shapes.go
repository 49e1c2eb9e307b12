package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func queueKey(i int) string { return fmt.Sprintf("q/%09d", i) }

// spreadOver returns a workload's spread for the keys 0 to 999 in each of the formats.
func spreadOver(formats ...string) func(*options) string {
	return func(o *options) string { return o.spreadNames(numbered(1000, formats...)) }
}

// queue reads a prefix through which -size keys have passed, as under a queue or a lock.
var queue = workload{spread: func(o *options) string { return o.spread(o.size, queueKey) }, run: func(b *bench) {
	b.fill(b.o.size+100, func(i int) clientv3.Op { return clientv3.OpPut(queueKey(i), value(256)) })
	b.fill(b.o.size, func(i int) clientv3.Op { return clientv3.OpDelete(queueKey(i)) })
	cl := b.atLeader(0)
	measure := func(when string, goal float64) {
		b.latency(when+": take the first key", goal, 21, func(int) {
			first := must(cl.Get(b.ctx, "q/", clientv3.WithFirstKey()...)).Kvs[0]
			must(cl.Delete(b.ctx, string(first.Key)))
		})
		b.latency(when+": a lock's Txn", 0, 21, func(int) {
			must(cl.Txn(b.ctx).Then(clientv3.OpPut("q/me", ""), clientv3.OpGet("q/", clientv3.WithFirstCreate()...)).Commit())
		})
	}
	measure("before compaction", 1)
	must(cl.Compact(b.ctx, must(cl.Get(b.ctx, "q")).Header.Revision))
	time.Sleep(10 * time.Second)
	measure("after compaction", 1.5)
}}

// versions reads 1,000 keys that have -size versions together.
var versions = workload{spread: spreadOver("v/%04d"), run: func(b *bench) {
	b.fill(b.o.size, func(i int) clientv3.Op { return clientv3.OpPut(fmt.Sprintf("v/%04d", i%1000), value(512)) })
	cl := b.atLeader(0)
	replay := func(key string, events int, opts ...clientv3.OpOption) {
		ctx, cancel := context.WithCancel(b.ctx)
		defer cancel()
		for watch := cl.Watch(ctx, key, append(opts, clientv3.WithRev(1))...); events > 0; {
			events -= len(next(watch).Events)
		}
	}
	b.latency("list", 0, 31, func(int) { must(cl.Get(b.ctx, "v/", clientv3.WithPrefix())) })
	b.latency("list keys", 1.2, 31, func(int) { must(cl.Get(b.ctx, "v/", clientv3.WithPrefix(), clientv3.WithKeysOnly())) })
	b.latency("replay one key", 0, 3, func(int) { replay("v/0500", b.o.size/1000) })
	b.latency("replay all with prev_kv", 1, 3, func(int) {
		replay("v/", b.o.size, clientv3.WithPrefix(), clientv3.WithPrevKV())
	})
}}

// objects reads -size objects of 4 KiB. A write precedes each read, as in a live cluster.
var objects = workload{splits: "o/2,o/4,o/6,o/8", spread: spreadOver("o/%03d"), run: func(b *bench) {
	key := func(i int) string { return fmt.Sprintf("o/%03d/%07d", i*1000/b.o.size, i) }
	b.fill(b.o.size, func(i int) clientv3.Op { return clientv3.OpPut(key(i), value(4096)) })
	time.Sleep(10 * time.Second)
	cl := b.atLeader(0)
	read := func(prefix string, opts ...clientv3.OpOption) {
		must(cl.Put(b.ctx, key(rand.IntN(b.o.size)), value(4096)))
		must(cl.Get(b.ctx, prefix, append(opts, clientv3.WithPrefix())...))
	}
	b.latency("first count", 2, 1, func(int) { read("o/", clientv3.WithCountOnly()) })
	b.latency("count", 0, 7, func(int) { read("o/", clientv3.WithCountOnly()) })
	b.latency("all keys", 1.2, 5, func(int) { read("o/", clientv3.WithKeysOnly()) })
	b.latency("first page of 500", 0, 7, func(int) { read("o/", clientv3.WithLimit(500)) })
	b.latency("last key", 0, 3, func(int) { read("o/", clientv3.WithLastKey()...) })
	b.latency("a thousandth", 0, 51, func(int) { read(fmt.Sprintf("o/%03d/", rand.IntN(1000))) })
	b.load("random get", 0, 64, 30_000, func(i int) { must(b.client(i).Get(b.ctx, key(rand.IntN(b.o.size)))) })
}}

// sessions registers services and takes locks, each with a lease of its own.
var sessions = workload{splits: "s/3,s/6", spread: spreadOver("s/%d"), run: func(b *bench) {
	b.load("grant, put, revoke", 0, 200, b.o.size/10, func(i int) {
		id := must(b.client(i).Grant(b.ctx, 60)).ID
		must(b.client(i).Put(b.ctx, fmt.Sprint("s/", i), value(128), clientv3.WithLease(id)))
		must(b.client(i).Revoke(b.ctx, id))
	})
	b.load("one lock, 20 contenders", 0, 20, b.o.size/50, func(i int) {
		s := must(concurrency.NewSession(b.client(i)))
		b.lockOnce(s)
		check(s.Close())
	})
}}

// blobs rewrites 1,000 values of 100 KiB.
var blobs = workload{spread: spreadOver("b/%d"), run: func(b *bench) {
	b.load("put", 1, 16, b.o.size/20, func(i int) {
		must(b.client(i).Put(b.ctx, fmt.Sprint("b/", i*7919%1000), value(100<<10)))
	})
	b.load("get", 1.2, 16, b.o.size/20, func(i int) { must(b.client(i).Get(b.ctx, fmt.Sprint("b/", rand.IntN(1000)))) })
	b.report("written by a node", "MiB", must(b.procField("io", "write_bytes"))/(1<<20), 1.2)
}}
