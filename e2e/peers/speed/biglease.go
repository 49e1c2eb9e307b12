package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// bigLease lists and revokes leases of twice -size keys, while other keys between them are written.
var bigLease = workload{
	spread: func(o *options) string {
		return o.spread(2*o.size, func(i int) string { return leasedKey("all/", i) })
	},
	run: func(b *bench) {
		check(b.o.checkOnly("all", "one", "long"))
		if b.o.selected("all") {
			b.listAndRevoke("all ranges", "all/", 0)
		}
		if b.o.selected("one") {
			b.listAndRevoke("one range", "one/", 0)
		}
		if b.o.selected("long") {
			b.listAndRevoke("long keys", "pad/", 256)
		}
	},
}

func leasedKey(prefix string, i int) string { return fmt.Sprintf("%s%09d", prefix, i) }

// listAndRevoke measures one lease. Its keys have the prefix, and pad more bytes after their number.
func (b *bench) listAndRevoke(name, prefix string, pad int) {
	keys, cl := 2*b.o.size, b.atLeader(1)
	key := func(i int) string { return leasedKey(prefix, i) + strings.Repeat("x", pad) }
	lease := must(cl.Grant(b.ctx, 3600)).ID
	b.fill(keys, func(i int) clientv3.Op { return clientv3.OpPut(key(i), "v", clientv3.WithLease(lease)) })
	time.Sleep(3 * time.Second) // flushes and splits that the fill has caused
	other := func(i int) string { return leasedKey(prefix, i*7919%keys) + "/other" }

	listing := b.putsDuring(other, func() {
		b.latency(name+": list", 0, 3, func(int) {
			if n := len(must(cl.TimeToLive(b.ctx, lease, clientv3.WithAttachedKeys())).Keys); n != keys {
				abort(fmt.Errorf("%d of %d keys are listed", n, keys))
			}
		})
	})
	var revoke, gone float64
	revoking := b.putsDuring(other, func() {
		revoke = b.untilDone(func() error {
			if _, err := cl.Revoke(b.ctx, lease); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return err
			}
			return nil // an attempt that timed out has revoked it
		})
		// Pontoon responds before it has deleted the keys. A read of them waits for that.
		gone = revoke + b.untilDone(func() error {
			left, err := cl.Get(b.ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
			for i := 0; err == nil && i < len(left.Kvs); i++ {
				if key := string(left.Kvs[i].Key); !strings.HasSuffix(key, "/other") {
					abort(fmt.Errorf("%s is left", key))
				}
			}
			return err
		})
	})
	b.report(name+": put p99 while listed", "ms", quantile(listing, 0.99), 0)
	b.report(name+": put p99 while revoked", "ms", quantile(revoking, 0.99), 0)
	b.report(name+": revoke, then read the prefix", "ms", gone, 0)
	// These goals also hold against fewer etcd members.
	for _, r := range []result{
		{name + ": put p99", "ms", quantile(append(listing, revoking...), 0.99), 2},
		{name + ": revoke", "ms", revoke, 2},
	} {
		if b.report(r.name, r.unit, r.value, r.goal); b.o.old == "" {
			b.results[len(b.results)-1] = r
		}
	}
}

// untilDone returns the milliseconds until a request succeeds. Only the store that Pontoon is compared with may fail
// at first: on a slow machine, a revocation stalls it for longer than its request timeout.
func (b *bench) untilDone(request func() error) float64 {
	return timed(func() {
		err := request()
		for giveUp := time.Now().Add(time.Minute); err != nil && b.store != "pontoon" && time.Now().Before(giveUp); err = request() {
			time.Sleep(100 * time.Millisecond)
		}
		check(err)
	})
}

// putsDuring returns the milliseconds that each put took while f ran. The puts start at a fixed rate, so that a
// stall delays many of them and shows in the percentiles.
func (b *bench) putsDuring(key func(i int) string, f func()) (took []float64) {
	ctx, stop := context.WithCancel(b.ctx)
	var mu sync.Mutex
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for i := 0; i == 0 || ctx.Err() == nil; i++ {
			wg.Go(func() {
				ms := b.untilDone(func() error {
					_, err := b.client(i).Put(b.ctx, key(i), "v")
					return err
				})
				mu.Lock()
				defer mu.Unlock()
				took = append(took, ms)
			})
			<-tick.C
		}
	})
	f()
	stop()
	wg.Wait()
	return took
}
