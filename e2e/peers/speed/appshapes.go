package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// shape is one operation of an application that keeps its metadata in etcd. It imitates the requests, not the data.
type shape struct {
	name string
	run  func(appCall) error
	// prepare writes what the operations from first on consume, and returns for how many it is enough. It may be nil.
	prepare func(a *app, first int) int
}

// appShapes share a cluster in this order. Reads go first, because a faster store would have more keys after the writes.
var appShapes = []shape{
	{name: "stat", run: appCall.stat},
	{name: "stats", run: appCall.stats},
	{name: "lists", run: appCall.lists},
	{name: "names", run: appCall.names},
	{name: "page", run: appCall.page},
	{name: "scan", run: appCall.scan},
	{name: "newest", run: appCall.newest},
	{name: "changed", run: appCall.changed},
	{name: "create", run: appCall.create},
	{name: "fenced", run: appCall.fenced},
	{name: "log", run: appCall.log},
	{name: "ttl", run: appCall.ttl},
	{name: "drop", run: appCall.drop, prepare: (*app).fillDropped},
	{name: "guarded", run: appCall.guarded},
	{name: "import", run: appCall.importBatch},
}

const (
	appPrefix    = "k/"
	appLeaderKey = "a/leader"
	appWidth     = 128 // of a batch or a page: etcd's default --max-txn-ops
	appTTL       = 24 * 60 * 60
	dropWidth    = 4
)

func appKey(i int) string { return fmt.Sprintf("%s%08d", appPrefix, i) }

// app is a cluster with the keys of an application.
type app struct {
	*bench
	lease  clientv3.LeaseID // of appLeaderKey
	filled int64            // the revision after the preload
	next   int              // the first unused number of an operation
}

func newApp(b *bench) *app {
	b.fill(b.o.size, func(i int) clientv3.Op { return clientv3.OpPut(appKey(i), value(b.o.value)) })
	a := &app{bench: b, lease: must(b.client(0).Grant(b.ctx, appTTL)).ID}
	a.filled = must(b.client(0).Put(b.ctx, appLeaderKey, "", clientv3.WithLease(a.lease))).Header.Revision
	return a
}

// key scatters consecutive numbers over the preloaded keys, as a hash or a little-endian encoding does.
func (a *app) key(i int) string {
	const prime = 2654435761
	return appKey(int(uint64(i) * prime % uint64(a.o.size)))
}

// newKey returns a key next to key(i) that differs for each i.
func (a *app) newKey(kind string, i int) string { return fmt.Sprintf("%s/%s%d/", a.key(i), kind, i) }

// appCall is the i-th operation on a cluster.
type appCall struct {
	*app
	ctx context.Context
	cl  *clientv3.Client
	i   int
}

var errCompareFailed = errors.New("a comparison failed")

func (c appCall) txn(cmps []clientv3.Cmp, ops ...clientv3.Op) error {
	resp, err := c.cl.Txn(c.ctx).If(cmps...).Then(ops...).Commit()
	if err == nil && !resp.Succeeded {
		return errCompareFailed
	}
	return err
}

func (c appCall) do(op clientv3.Op) error {
	_, err := c.cl.Do(c.ctx, op)
	return err
}

func (c appCall) put(key string, opts ...clientv3.OpOption) clientv3.Op {
	return clientv3.OpPut(key, value(c.o.value), opts...)
}

func (c appCall) batch(width int, op func(j int) clientv3.Op) (ops []clientv3.Op) {
	for j := range width {
		ops = append(ops, op(c.i*width+j))
	}
	return ops
}

func toPrefixEnd() clientv3.OpOption {
	return clientv3.WithRange(clientv3.GetPrefixRangeEnd(appPrefix))
}

// stat gets a file's attributes, like JuiceFS.
func (c appCall) stat() error { return c.do(clientv3.OpGet(c.key(c.i), clientv3.WithLimit(1))) }

// stats gets the attributes of a directory's files, like JuiceFS, or the schemas of tables, like GreptimeDB.
func (c appCall) stats() error {
	return c.txn(nil, c.batch(appWidth, func(j int) clientv3.Op { return clientv3.OpGet(c.key(j)) })...)
}

// lists reads the names in many directories of ten keys, like Pulsar.
func (c appCall) lists() error {
	return c.txn(nil, c.batch(appWidth, func(j int) clientv3.Op {
		key := c.key(j)
		return clientv3.OpGet(key[:len(key)-1], clientv3.WithPrefix(), clientv3.WithKeysOnly())
	})...)
}

// names reads the names of a whole subtree, of which Pulsar keeps one level.
func (c appCall) names() error {
	return c.txn(nil, clientv3.OpGet(appPrefix, toPrefixEnd(), clientv3.WithKeysOnly(),
		clientv3.WithSort(clientv3.SortByKey, clientv3.SortAscend)))
}

// page continues a listing, like SeaweedFS and Mayastor.
func (c appCall) page() error {
	return c.do(clientv3.OpGet(c.key(c.i), toPrefixEnd(), clientv3.WithLimit(appWidth)))
}

// scan reads one page of `juicefs gc`. A whole scan by each of many callers would take minutes.
func (c appCall) scan() error {
	return c.do(clientv3.OpGet(c.key(c.i), toPrefixEnd(), clientv3.WithLimit(1024), clientv3.WithMaxModRev(c.filled),
		clientv3.WithSerializable()))
}

// newest reads a page in descending order of creation, like Pachyderm.
func (c appCall) newest() error {
	return c.do(clientv3.OpGet(appPrefix, toPrefixEnd(), clientv3.WithLimit(appWidth), clientv3.WithMaxCreateRev(c.filled),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend)))
}

// changed polls for modified keys, and finds the last batch of the preload.
func (c appCall) changed() error {
	return c.do(clientv3.OpGet(appPrefix, toPrefixEnd(), clientv3.WithMinModRev(c.filled-1)))
}

// create adds a name next to its directory, and an inode anywhere. Like JuiceFS, it retries only failed comparisons.
func (c appCall) create() error {
	dir, name, inode := c.key(c.i), c.newKey("name", c.i), fmt.Sprint(appKey(rand.IntN(c.o.size)), "/inode", c.i)
	for {
		read, err := c.cl.Txn(c.ctx).Then(clientv3.OpGet(dir), clientv3.OpGet(name)).Commit()
		if err != nil {
			return err
		}
		attributes := read.Responses[0].GetResponseRange().GetKvs()
		if len(attributes) == 0 {
			return fmt.Errorf("the directory %s is missing", dir)
		}
		unchanged := []clientv3.Cmp{
			clientv3.Compare(clientv3.ModRevision(dir), "=", attributes[0].ModRevision),
			clientv3.Compare(clientv3.ModRevision(name), "=", 0),
		}
		if err := c.txn(unchanged, c.put(dir), clientv3.OpPut(name, "inode"), c.put(inode)); !errors.Is(err, errCompareFailed) {
			return err
		}
	}
}

// fenced puts a key if the writer is still the leader, like Mayastor.
func (c appCall) fenced() error {
	return c.txn([]clientv3.Cmp{clientv3.Compare(clientv3.LeaseValue(appLeaderKey), "=", c.lease)}, c.put(c.key(c.i)))
}

// log appends a record, like Mooncake. Now and then it trims the log, and reads the oldest record.
func (c appCall) log() error {
	const prefix, trimEvery, kept = "log/", 100, 1000
	record := func(i int) string { return fmt.Sprintf("%s%012d", prefix, max(i, 0)) }
	if err := c.do(c.put(record(c.i))); err != nil || c.i%trimEvery != 0 {
		return err
	}
	if err := c.do(clientv3.OpDelete(prefix, clientv3.WithRange(record(c.i-kept)))); err != nil {
		return err
	}
	return c.do(clientv3.OpGet(prefix, clientv3.WithFirstKey()...))
}

// ttl grants a lease for each put, like Dapr.
func (c appCall) ttl() error {
	lease, err := c.cl.Grant(c.ctx, appTTL)
	if err != nil {
		return err
	}
	return c.do(c.put(c.newKey("state", c.i), clientv3.WithLease(lease.ID)))
}

// drop deletes the prefixes of a collection and leaves a tombstone, like Milvus.
func (c appCall) drop() error {
	ops := c.batch(dropWidth, func(j int) clientv3.Op { return clientv3.OpDelete(c.newKey("part", j), clientv3.WithPrefix()) })
	return c.txn(nil, append(ops, clientv3.OpPut(fmt.Sprint("a/dropped/", c.i), ""))...)
}

func (a *app) fillDropped(first int) int {
	a.fill(a.o.size, func(j int) clientv3.Op {
		return clientv3.OpPut(a.newKey("part", first*dropWidth+j)+"0", value(a.o.value))
	})
	return a.o.size / dropWidth
}

// guarded batches unrelated puts, each with its own comparison, like Pulsar and GreptimeDB.
func (c appCall) guarded() error {
	var absent []clientv3.Cmp
	ops := c.batch(appWidth, func(j int) clientv3.Op {
		key := c.newKey("guarded", j)
		absent = append(absent, clientv3.Compare(clientv3.CreateRevision(key), "=", 0))
		return c.put(key, clientv3.WithPrevKV())
	})
	return c.txn(absent, ops...)
}

// importBatch is a Txn of `juicefs load`: the names in one directory, and their scattered inodes.
func (c appCall) importBatch() error {
	return c.txn(nil, c.batch(appWidth, func(j int) clientv3.Op {
		if j%2 == 0 {
			return c.put(fmt.Sprint(c.newKey("dir", c.i), j))
		}
		return c.put(c.newKey("file", j))
	})...)
}
