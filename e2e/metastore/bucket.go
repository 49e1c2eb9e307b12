package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/client"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	counterShards = 16
	pageSize      = 500
)

var (
	errExists   = errors.New("the object exists")
	errNotFound = errors.New("the object does not exist")
)

// object is the value of a key under objects/.
type object struct {
	Owner string `json:"owner"`
	Size  int64  `json:"size"`
}

// bucket has the prefixes of one bucket's keys.
type bucket struct {
	c                          *clientv3.Client
	objects, uploads, counters string
}

func newBucket(c *clientv3.Client, name string) *bucket {
	root := "/meta/" + name + "/"
	return &bucket{c: c, objects: root + "objects/", uploads: root + "uploads/", counters: root + "usage/"}
}

func absent(key string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
}

// unchanged holds if nobody has written the key since it had this revision. A missing key has the revision 0.
func unchanged(key string, modRevision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "=", modRevision)
}

// create adds an object, and counts its size in the same transaction.
func (b *bucket) create(ctx context.Context, path string, o object) error {
	key := b.objects + path
	value, err := json.Marshal(o)
	if err != nil {
		return err
	}
	for {
		shard := b.counters + strconv.Itoa(rand.N(counterShards))
		used, revision, err := b.readShard(ctx, shard)
		if err != nil {
			return err
		}
		resp, err := b.c.Txn(ctx).
			If(absent(key), unchanged(shard, revision)).
			Then(clientv3.OpPut(key, string(value)), clientv3.OpPut(shard, fmt.Sprint(used+o.Size))).
			Else(clientv3.OpGet(key, clientv3.WithCountOnly())).
			Commit()
		if err != nil || resp.Succeeded {
			return err
		}
		if resp.Responses[0].GetResponseRange().Count > 0 {
			return errExists
		}
	}
}

func (b *bucket) readShard(ctx context.Context, shard string) (used, modRevision int64, err error) {
	resp, err := b.c.Get(ctx, shard)
	if err != nil || len(resp.Kvs) == 0 {
		return 0, 0, err
	}
	used, err = strconv.ParseInt(string(resp.Kvs[0].Value), 10, 64)
	return used, resp.Kvs[0].ModRevision, err
}

// usage adds up the shards of the counter. One list reads them all at the same revision.
func (b *bucket) usage(ctx context.Context) (total int64, err error) {
	resp, err := b.c.Get(ctx, b.counters, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	for _, kv := range resp.Kvs {
		used, err := strconv.ParseInt(string(kv.Value), 10, 64)
		if err != nil {
			return 0, err
		}
		total += used
	}
	return total, nil
}

// rename moves an object to a path that is free.
func (b *bucket) rename(ctx context.Context, from, to string) error {
	from, to = b.objects+from, b.objects+to
	for {
		source, err := b.c.Get(ctx, from)
		if err != nil {
			return err
		}
		if len(source.Kvs) == 0 {
			return errNotFound
		}
		if from == to {
			return nil // a Txn must not delete and put the same key
		}
		resp, err := b.c.Txn(ctx).
			If(unchanged(from, source.Kvs[0].ModRevision), absent(to)).
			Then(clientv3.OpDelete(from), clientv3.OpPut(to, string(source.Kvs[0].Value))).
			Else(clientv3.OpGet(to, clientv3.WithCountOnly())).
			Commit()
		if err != nil || resp.Succeeded {
			return err
		}
		if resp.Responses[0].GetResponseRange().Count > 0 {
			return errExists
		}
	}
}

// list returns the names in a directory, which is empty or ends in a slash. The names of subdirectories end in a slash.
func (b *bucket) list(ctx context.Context, dir string) (names []string, err error) {
	req := client.ListRequest{Prefix: b.objects + dir, Limit: pageSize}
	for {
		page, err := client.List(ctx, b.c.ActiveConnection(), req)
		if err != nil {
			return nil, err
		}
		for _, entry := range page.Entries {
			names = append(names, strings.TrimPrefix(entry.Key, req.Prefix))
		}
		if page.Next == "" {
			return names, nil
		}
		req.From, req.Revision = page.Next, page.Revision
	}
}

// beginUpload records an upload, which disappears unless its lease is renewed within ttl seconds.
func (b *bucket) beginUpload(ctx context.Context, path string, ttl int64) (clientv3.LeaseID, error) {
	lease, err := b.c.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	_, err = b.c.Put(ctx, b.uploads+path, "", clientv3.WithLease(lease.ID))
	return lease.ID, err
}
