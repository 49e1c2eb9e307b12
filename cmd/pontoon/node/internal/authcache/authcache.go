// Package authcache keeps a node's copy of the cluster's users and roles.
package authcache

import (
	"context"
	"encoding/base64"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Cache keeps this node's copy of the cluster's users and roles. The node authorizes requests against it.
//
//	an answer of the sequencer names a newer version ─► fetch ─► the copy is replaced ─► Replaced ─► promise
//
// In the last step, the node promises the sequencer that it no longer authorizes anything by an older version. A change
// that revokes access is acknowledged once all nodes have promised, or after a short timeout. The sequencer then
// rejects older versions, but a node that has missed the change still uses its old copy for purely local requests.
type Cache struct {
	client *placement.Client
	log    *zap.Logger
	// Replaced is called after each replacement, and returns when nothing relies on the old copy any more.
	Replaced func()
	// Floors has the compactions of the tenants. The caller runs it.
	Floors *tenancy.Floors

	warning string

	copy   atomic.Pointer[auth.Copy]
	wanted atomic.Uint64 // the newest version that was heard of
	wake   chan struct{}

	enforced atomic.Uint64 // the newest version for which Replaced has returned
	waiting  chan struct{} // has a token while a call of AwaitRevocations waits on behalf of all

	mu      sync.Mutex
	renewed chan struct{} // guarded by mu; closed when the copy is replaced
}

// New returns a cache without a copy. If warning is not empty, it is logged when auth is enabled.
func New(c *placement.Client, log *zap.Logger, warning string) *Cache {
	u := &Cache{
		client: c, log: log, warning: warning, Floors: tenancy.NewFloors(c.Tenancy()), waiting: make(chan struct{}, 1),
		Replaced: func() {}, wake: make(chan struct{}, 1), renewed: make(chan struct{}),
	}
	c.OnAuth(u.heard)
	return u
}

// heard notes that there is a newer version.
func (u *Cache) heard(version uint64) {
	u.wanted.Store(version)
	select {
	case u.wake <- struct{}{}:
	default:
	}
}

var backoff = retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}

// Run fetches each new version, until ctx ends.
func (u *Cache) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-u.wake:
		}
		for attempt := 0; u.Copy().Version() < u.wanted.Load(); attempt++ {
			if err := u.fetch(ctx); err != nil && attempt%100 == 10 {
				u.log.Warn("failed to read updated users and roles; some requests are delayed", zap.Error(err))
			}
			if u.Copy().Version() < u.wanted.Load() && !clock.Sleep(ctx, backoff.Delay(attempt)) {
				return
			}
		}
	}
}

// fetch replaces the copy if the placement group has a newer version.
func (u *Cache) fetch(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	old := u.copy.Load()
	d, err := u.client.AuthSince(ctx, old.Version(), old != nil)
	if err != nil {
		return err
	}
	next := old.With(d)
	if next == old {
		return nil // this replica of the placement group is behind
	}
	u.copy.Store(next)
	if next.Enabled() && !old.Enabled() && u.warning != "" {
		u.log.Warn(u.warning)
	}
	u.mu.Lock()
	close(u.renewed)
	u.renewed = make(chan struct{})
	u.mu.Unlock()
	u.Replaced()
	u.enforced.Store(next.Version())
	u.client.PromiseAuth(next.Fence())
	return nil
}

// RootHash returns the hash of root's initial password.
type RootHash func(context.Context) ([]byte, error)

// First fetches the copy that the node needs before it serves clients. If the cluster began with auth enabled, there
// is no key to sign tokens yet, and perhaps no password for root. Every node then proposes them, and the first one wins.
func (u *Cache) First(ctx context.Context, rootHash RootHash) error {
	c, err := u.current(ctx)
	if err == nil {
		err = u.Floors.Sync(ctx)
	}
	if err != nil || !c.NeedsTokenKey() {
		return err
	}
	if c.NeedsRootPassword() {
		err = u.initialize(ctx, rootHash)
	} else {
		err = u.client.AddTokenKey(ctx)
	}
	if err == nil {
		_, err = u.current(ctx)
	}
	return err
}

func (u *Cache) initialize(ctx context.Context, rootHash RootHash) error {
	hash, err := rootHash(ctx)
	if err != nil {
		return err
	}
	request, err := proto.Marshal(&pb.AuthUserChangePasswordRequest{HashedPassword: base64.StdEncoding.EncodeToString(hash)})
	if err != nil {
		return err
	}
	_, err = u.Change(ctx, &pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true, TimeUnix: time.Now().Unix()},
		Method: "AuthInitialize", Request: request, TokenKey: auth.NewTokenKey(),
	})
	return err
}

// current returns a copy with all changes that were answered before the call.
func (u *Cache) current(ctx context.Context) (*auth.Copy, error) {
	version, err := u.Confirm(ctx)
	if err != nil {
		return nil, err
	}
	return u.Await(ctx, version)
}

// Copy implements api.AuthStore.
func (u *Cache) Copy() *auth.Copy { return u.copy.Load() }

// TenantHistory is for quota.Table.
func (u *Cache) TenantHistory(key []byte) (start, floor ids.Revision) {
	t := u.Copy().TenantOfKey(key)
	return ids.Revision(t.GetStart()), ids.Revision(u.Floors.History(t).Floor())
}

// Heard implements api.AuthStore.
func (u *Cache) Heard() uint64 { return u.wanted.Load() }

// Await implements api.AuthStore.
func (u *Cache) Await(ctx context.Context, version uint64) (*auth.Copy, error) {
	for {
		u.mu.Lock()
		renewed := u.renewed
		u.mu.Unlock()
		if c := u.Copy(); c.Version() >= version {
			return c, nil
		}
		select {
		case <-renewed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// AwaitRevocations waits up to a second until Replaced has returned for all revocations that were acknowledged before a
// revision was assigned. Any response of the sequencer that includes the revision has a fence that covers them, so
// a busy node rarely has to ask.
func (u *Cache) AwaitRevocations(ctx context.Context, rev ids.Revision) error {
	done := func() bool { return u.client.Current() >= rev && u.enforced.Load() >= u.client.AuthBar() }
	if !u.Copy().Enabled() || done() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	select {
	case u.waiting <- struct{}{}:
		defer func() { <-u.waiting }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if u.client.Current() < rev {
		if _, _, err := u.client.Confirm(ctx); err != nil {
			return err
		}
	}
	for try := 0; !done(); try++ {
		if !clock.Sleep(ctx, backoff.Delay(try)) {
			return ctx.Err()
		}
	}
	return nil
}

// Confirm implements api.AuthStore.
func (u *Cache) Confirm(ctx context.Context) (version uint64, err error) {
	return u.client.ConfirmAuth(ctx)
}

// Change implements api.AuthStore.
func (u *Cache) Change(ctx context.Context, m *pontoonpb.AuthCommand) (response []byte, err error) {
	return u.client.ChangeAuth(ctx, m)
}

// Save returns the users, roles and tenants for a snapshot or a backup, with the tenants' floors.
func (u *Cache) Save(ctx context.Context) (etcdfile.Auth, error) {
	// A floor is deleted with its tenant. So the floors are read first, and no saved tenant lacks its own.
	if _, err := u.Confirm(ctx); err != nil {
		return etcdfile.Auth{}, err
	}
	if err := u.Floors.Sync(ctx); err != nil {
		return etcdfile.Auth{}, err
	}
	compacted := u.Floors.Compacted()
	c, err := u.current(ctx)
	if err != nil {
		return etcdfile.Auth{}, err
	}
	users, err := etcddir.SaveUsers(c)
	for _, t := range users.Tenants {
		if revision := compacted[string(t.Prefix)]; revision > 0 {
			users.Floors = append(users.Floors, etcdfile.Floor{Prefix: t.Prefix, Revision: ids.Revision(revision)})
		}
	}
	return users, err
}
