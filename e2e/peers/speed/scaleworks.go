package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// scaleWork is a workload of the scale mode.
type scaleWork struct {
	name  string
	title string  // in the chart; "": it is only in the table
	goal  float64 // for twelve nodes with many callers, as a multiple of three
	job   func(d distribution, preloaded int) job
}

// job is what the callers of a workload do on one cluster.
type job struct {
	request func(*caller) error
	key     func() string
	watched audience
}

// scaleFamilies groups the workloads by the placement that they need. Waiting for placement takes most of a run, so a
// family shares a cluster, which grows under its first workload.
var scaleFamilies = [][]scaleWork{{
	{"put", "Puts", 2, onAllKeys(putRequest)},
	{"get", "Gets", 2, onPreloaded(getRequest)},
	{"update", "Updates", 2, onAllKeys(updateRequest)},
	{"watched", "Watched puts", 2, watchedJob},
	{"page", "", 0, onPreloaded(pageRequest)},
	{"lease", "", 0, onAllKeys(leaseRequest)},
}, {
	{"put-skew", "", 2, onAllKeys(putRequest)},
	{"get-skew", "Skewed gets", 2, onPreloaded(getRequest)},
	{"update-skew", "", 2, onAllKeys(updateRequest)},
	{"watched-skew", "", 2, watchedJob},
	{"hot", "Gets of one key", 2.5, func(d distribution, _ int) job { return onPreloaded(getRequest)(d, 1) }},
	{"tail", "", 0, risingJob},
}, {
	{"tenants", "", 2.5, tenantsJob},
}, {
	{"txn", "", 1, onAllKeys(txnRequest)},
	{"batch", "", 1, onAllKeys(batchRequest)},
	{"txn-skew", "", 0, onAllKeys(txnRequest)},
	{"batch-skew", "", 0, onAllKeys(batchRequest)},
}, {
	{"spot", "", 0, spotJob(loadSpan / 4)},
	{"moved", "", 0, spotJob(loadSpan * 3 / 4)},
}}

// moving reports whether a workload is a position of the moving hot spot. These are compared only with each other.
func (w scaleWork) moving() bool { return w.name == "spot" || w.name == "moved" }

func (w scaleWork) start(o *options) job {
	d := o.distribution
	d.skewed = d.skewed || strings.HasSuffix(w.name, "-skew")
	return w.job(d, o.keys)
}

func onAllKeys(request func(*caller) error) func(distribution, int) job {
	return func(d distribution, _ int) job { return job{request: request, key: d.among(loadSpan)} }
}

// onPreloaded is for reads. On all keys, a faster store would find more values, because it has written more.
func onPreloaded(request func(*caller) error) func(distribution, int) job {
	return func(d distribution, preloaded int) job {
		return job{request: request, key: d.among(preloaded)}
	}
}

func watchedJob(d distribution, preloaded int) job {
	watched := newAudience(kubeWatchers, loadPrefix)
	return job{request: watched[0].put, key: d.among(preloaded), watched: watched}
}

// risingJob puts keys in ascending order, after all others.
func risingJob(distribution, int) job {
	var last atomic.Int64
	return job{request: putRequest, key: func() string { return loadKey(loadSpan + int(last.Add(1))) }}
}

// spotJob puts keys into a hundredth of the keyspace.
func spotJob(first int) func(distribution, int) job {
	return func(d distribution, _ int) job {
		return job{request: putRequest, key: func() string { return loadKey(first + d.rank(loadSpan/100)) }}
	}
}

const (
	tenants    = 100
	tenantKeys = loadSpan / tenants
	shortPage  = 20
)

// tenantsJob has a watcher for each tenant's prefix. A request is a Txn of two keys of one tenant or, one time in five,
// a list of its first keys.
func tenantsJob(d distribution, preloaded int) job {
	var prefixes []string
	for i := range tenants {
		prefixes = append(prefixes, loadKey(i*tenantKeys)+"/")
	}
	watched, keys := newAudience(1, prefixes...), max(2, preloaded/tenants)
	return job{watched: watched, request: func(c *caller) error {
		tenant := watched[d.rank(tenants)]
		if rand.IntN(5) == 0 {
			return failure(c.Get(c.ctx, tenant.prefix, clientv3.WithPrefix(), clientv3.WithLimit(shortPage)))
		}
		sent := time.Now()
		resp, err := compareAndPut(c, distinct(2, func() string { return fmt.Sprint(tenant.prefix, rand.IntN(keys)) }))
		if err == nil {
			tenant.add(ack{resp.Header.Revision, sent, time.Now()})
		}
		return err
	}}
}

func putRequest(c *caller) error { return failure(c.Put(c.ctx, c.key(), loadValue)) }

func getRequest(c *caller) error { return failure(c.Get(c.ctx, c.key())) }

func pageRequest(c *caller) error {
	return failure(c.Get(c.ctx, c.key(), clientv3.WithRange(clientv3.GetPrefixRangeEnd(loadPrefix)), clientv3.WithLimit(shortPage)))
}

// updateRequest is one attempt of an optimistic update. It counts even if another caller wins.
func updateRequest(c *caller) error {
	key, revision := c.key(), int64(0)
	resp, err := c.Get(c.ctx, key)
	if err != nil {
		return err
	}
	if len(resp.Kvs) > 0 {
		revision = resp.Kvs[0].ModRevision
	}
	return failure(c.Txn(c.ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
		Then(clientv3.OpPut(key, loadValue)).Else(clientv3.OpGet(key)).Commit())
}

func txnRequest(c *caller) error { return failure(compareAndPut(c, distinct(2, c.key))) }

func batchRequest(c *caller) error {
	return failure(c.Txn(c.ctx).Then(putsOf(distinct(16, c.key))...).Commit())
}

func leaseRequest(c *caller) error {
	const ttl = 24 * 3600 // no lease expires during a run
	lease, err := c.Grant(c.ctx, ttl)
	if err != nil {
		return err
	}
	return failure(c.Put(c.ctx, c.key(), loadValue, clientv3.WithLease(lease.ID)))
}

func compareAndPut(c *caller, keys []string) (*clientv3.TxnResponse, error) {
	resp, err := c.Txn(c.ctx).If(clientv3.Compare(clientv3.Version(keys[0]), "<", 1<<30)).Then(putsOf(keys)...).Commit()
	if err == nil && !resp.Succeeded {
		abort(fmt.Errorf("a compare of %s failed that always holds", keys[0]))
	}
	return resp, err
}

func distinct(n int, draw func() string) []string {
	keys := make([]string, 0, n)
	for len(keys) < n {
		if key := draw(); !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

func putsOf(keys []string) []clientv3.Op {
	ops := make([]clientv3.Op, len(keys))
	for i, key := range keys {
		ops[i] = clientv3.OpPut(key, loadValue)
	}
	return ops
}
