package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	retryPause    = 100 * time.Millisecond
	progressEvery = 10 * time.Millisecond
)

// index finds a bucket's objects by their owner.
type index struct {
	bucket *bucket

	mu       sync.Mutex
	owners   *owners
	revision int64 // up to which owners has every change; 0 until it is loaded
}

// run keeps the index current until ctx ends.
func (x *index) run(ctx context.Context) {
	mustLoad := x.current() == 0
	for ctx.Err() == nil {
		var err error
		if mustLoad {
			err = x.load(ctx)
			mustLoad = err != nil
		} else {
			err = x.follow(ctx)
			mustLoad = errors.Is(err, rpctypes.ErrCompacted)
		}
		if err != nil && ctx.Err() == nil {
			log.Printf("index: %v", err)
			time.Sleep(retryPause)
		}
	}
}

// load replaces the index with the objects of one revision.
func (x *index) load(ctx context.Context) error {
	loaded := newOwners()
	from, end := x.bucket.objects, clientv3.GetPrefixRangeEnd(x.bucket.objects)
	var revision int64 // 0 reads the current one
	for {
		page, err := x.bucket.c.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			loaded.put(x.path(kv), kv.Value)
		}
		if !page.More {
			break
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.owners, x.revision = loaded, revision
	return nil
}

// follow applies the changes after the index's revision, until the watch ends.
func (x *index) follow(ctx context.Context) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for resp := range x.bucket.c.Watch(ctx, x.bucket.objects, clientv3.WithPrefix(), clientv3.WithRev(x.current()+1)) {
		if err := resp.Err(); err != nil {
			return err
		}
		x.apply(&resp)
	}
	return errors.New("the watch has ended")
}

// apply holds the lock for a whole response, so that no query sees half of a rename.
func (x *index) apply(resp *clientv3.WatchResponse) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, event := range resp.Events {
		if event.Type == clientv3.EventTypePut {
			x.owners.put(x.path(event.Kv), event.Kv.Value)
		} else {
			x.owners.remove(x.path(event.Kv))
		}
		x.revision = event.Kv.ModRevision
	}
	if resp.IsProgressNotify() {
		x.revision = max(x.revision, resp.Header.Revision)
	}
}

// ownedBy returns the paths of an owner's objects. The result includes every write that had completed before the call.
func (x *index) ownedBy(ctx context.Context, owner string) ([]string, error) {
	now, err := x.bucket.c.Get(ctx, x.bucket.objects, clientv3.WithCountOnly())
	if err != nil {
		return nil, err
	}
	for x.current() < now.Header.Revision {
		// The context's metadata selects the watch stream, so it must match that of follow.
		if err := x.bucket.c.RequestProgress(clientv3.WithRequireLeader(ctx)); err != nil {
			return nil, err
		}
		select {
		case <-time.After(progressEvery):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Sorted(maps.Keys(x.owners.paths[owner])), nil
}

func (x *index) current() int64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.revision
}

func (x *index) path(kv *mvccpb.KeyValue) string {
	return strings.TrimPrefix(string(kv.Key), x.bucket.objects)
}

// owners maps in both directions, so that a deletion needs no previous value.
type owners struct {
	of    map[string]string          // by path
	paths map[string]map[string]bool // by owner
}

func newOwners() *owners {
	return &owners{of: map[string]string{}, paths: map[string]map[string]bool{}}
}

func (o *owners) put(path string, value []byte) {
	o.remove(path)
	var decoded object
	if err := json.Unmarshal(value, &decoded); err != nil {
		log.Printf("index: skipping %q: %v", path, err) // one bad value must not stop the index
		return
	}
	if o.paths[decoded.Owner] == nil {
		o.paths[decoded.Owner] = map[string]bool{}
	}
	o.of[path] = decoded.Owner
	o.paths[decoded.Owner][path] = true
}

func (o *owners) remove(path string) {
	owner, found := o.of[path]
	if !found {
		return
	}
	delete(o.of, path)
	delete(o.paths[owner], path)
	if len(o.paths[owner]) == 0 {
		delete(o.paths, owner)
	}
}
