package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// login connects as a user whose password is its name.
func login(user string, endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, Username: user, Password: user, DialTimeout: time.Minute, Logger: zap.NewNop(),
	})
}

// startTenants keeps n tenants at work. Each is deleted when its successor has finished, so the last ones leave keys.
func (a *aging) startTenants(n int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for slot := range n {
		name := func(i int) string { return fmt.Sprintf("t%d-%05d", slot, i) }
		wg.Go(func() {
			for i := 0; clock.Sleep(ctx, time.Second); i++ {
				a.checks.add("tenants", a.runTenant(name(i)))
				if i > 0 {
					a.checks.add("deletions of tenants", a.deleteTenant(name(i-1)))
				}
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

func (a *aging) deleteTenant(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	return errors.Join(failure(a.root.UserDelete(ctx, name)), failure(a.root.RoleDelete(ctx, name)),
		failure(a.root.Delete(ctx, agingPrefix+name+"/", clientv3.WithPrefix())))
}

// runTenant creates a user, which writes and checks its keys while it holds a lock. Nodes only stop gracefully, so no
// request may fail.
func (a *aging) runTenant(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	prefix, access := agingPrefix+name+"/", clientv3.PermissionType(clientv3.PermReadWrite)
	if err := cmp.Or(failure(a.root.RoleAdd(ctx, name)),
		failure(a.root.RoleGrantPermission(ctx, name, prefix, clientv3.GetPrefixRangeEnd(prefix), access)),
		failure(a.root.UserAdd(ctx, name, name)), failure(a.root.UserGrantRole(ctx, name, name))); err != nil {
		return fmt.Errorf("failed to create %s: %w", name, err)
	}
	cl, err := login(name, a.endpoints...)
	if err != nil {
		return fmt.Errorf("failed to log in as %s: %w", name, err)
	}
	defer func() { _ = cl.Close() }()
	session, err := concurrency.NewSession(cl, concurrency.WithTTL(20), concurrency.WithContext(ctx))
	if err != nil {
		return fmt.Errorf("failed to open a session of %s: %w", name, err)
	}
	defer func() { _ = session.Close() }()
	t := &agingTenant{
		Client: cl, prefix: prefix + "data/", lock: concurrency.NewMutex(session, prefix+"lock"),
		written: map[string]string{}, watched: map[string]*mvccpb.KeyValue{},
	}
	for _, step := range []func(context.Context) error{t.lock.Lock, t.write, t.checkEvents, t.checkKeys} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// agingTenant compares what it has written with what it watches and reads.
type agingTenant struct {
	*clientv3.Client
	prefix   string
	lock     *concurrency.Mutex
	events   clientv3.WatchChan
	expected int               // events, including expiries
	written  map[string]string // the keys without a lease
	watched  map[string]*mvccpb.KeyValue
}

// write sends Txns to both ends of the prefix, which outgrows a range. It leaves leases to expire, and watchers to be
// cleaned up with their connection.
func (t *agingTenant) write(ctx context.Context) error {
	const txns, pause, valueSize, ttl = 200, 100 * time.Millisecond, 4096, 10
	t.events = t.Watch(ctx, t.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(t.lock.Header().Revision+1))
	key := func(dir string, i int) string { return fmt.Sprintf("%s%s/%05d", t.prefix, dir, i) }
	for i := range txns {
		var ops []clientv3.Op
		for _, k := range []string{key("a", i), key("z", i%(txns/2))} {
			t.written[k] = value(valueSize)
			ops = append(ops, clientv3.OpPut(k, t.written[k]))
		}
		if i%3 == 0 && i < txns/2 {
			t.Watch(ctx, key("a", i))
			lease, err := t.Grant(ctx, ttl)
			if err != nil {
				return fmt.Errorf("failed to grant a lease: %w", err)
			}
			ops = append(ops, clientv3.OpPut(key("m", i), "", clientv3.WithLease(lease.ID)))
			t.expected++
		}
		resp, err := t.Txn(ctx).If(t.lock.IsOwner()).Then(ops...).Commit()
		if err != nil {
			return fmt.Errorf("failed to write: %w", err)
		}
		if !resp.Succeeded {
			return errors.New("the lock was lost")
		}
		t.expected += len(ops)
		time.Sleep(pause)
	}
	return nil
}

// checkEvents reads the watch until all leases have expired.
func (t *agingTenant) checkEvents(ctx context.Context) error {
	var revision int64
	for t.expected > 0 {
		resp, open := <-t.events
		if !open || resp.Err() != nil {
			return fmt.Errorf("the watch ended with %d events missing: %w", t.expected, cmp.Or(resp.Err(), ctx.Err(), context.Canceled))
		}
		for _, e := range resp.Events {
			key := string(e.Kv.Key)
			if e.Kv.ModRevision < revision || e.PrevKv.GetModRevision() != t.watched[key].GetModRevision() {
				return fmt.Errorf("the event of %s at revision %d is out of order, or has a wrong prev_kv", key, e.Kv.ModRevision)
			}
			if t.watched[key], revision = e.Kv, e.Kv.ModRevision; e.Type == clientv3.EventTypeDelete {
				delete(t.watched, key)
			}
		}
		t.expected -= len(resp.Events)
	}
	values := map[string]string{}
	for key, kv := range t.watched {
		values[key] = string(kv.Value)
	}
	return compareKeys("the watch", values, t.written)
}

func (t *agingTenant) checkKeys(ctx context.Context) error {
	list, listErr := t.Get(ctx, t.prefix, clientv3.WithPrefix())
	count, countErr := t.Get(ctx, t.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err := cmp.Or(listErr, countErr); err != nil {
		return fmt.Errorf("failed to read: %w", err)
	}
	if int(count.Count) != len(t.written) {
		return fmt.Errorf("the count is %d, expected %d", count.Count, len(t.written))
	}
	values := map[string]string{}
	for _, kv := range list.Kvs {
		values[string(kv.Key)] = string(kv.Value)
	}
	return compareKeys("the list", values, t.written)
}

// compareKeys returns an error that names a difference, if there is one.
func compareKeys(what string, got, want map[string]string) error {
	for key, value := range want {
		if v, ok := got[key]; !ok {
			return fmt.Errorf("%s lacks %s", what, key)
		} else if v != value {
			return fmt.Errorf("%s has a wrong value of %s", what, key)
		}
	}
	for key := range got {
		if _, ok := want[key]; !ok {
			return fmt.Errorf("%s has the extra key %s", what, key)
		}
	}
	return nil
}
