package tenancy

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Placement is what tenants need of the placement group.
type Placement interface {
	// Retires fails with FailedPrecondition until the upgrade from 0.8.0 is finished.
	Retires(context.Context) error
	// Reserves fails with FailedPrecondition until the upgrade from 0.9.0 is finished.
	Reserves(context.Context) error
	// Confirm makes an exchange with the sequencer.
	Confirm(context.Context) (current, floor ids.Revision, err error)
	// NewStart returns a revision for a pontoonpb.TenantStart.
	NewStart(context.Context) (int64, error)
	// NewDeletion returns a revision for DeletionSetting, or 0 until the upgrade from 0.9.0 is finished.
	NewDeletion(context.Context) (ids.Revision, error)
	// FloorsVersion is the newest version of the floors that an exchange has reported.
	FloorsVersion() uint64
	// FloorsSince may be served by a replica that is behind.
	FloorsSince(ctx context.Context, version uint64) (*pontoonpb.TenantFloors, error)
	RaiseFloor(context.Context, *pontoonpb.TenantFloor) error
	CurrentSettings(context.Context) (map[string][]byte, error)
	// PutQuota stores the setting of a quota, or fails with ErrGone if the deletion of t has begun.
	PutQuota(ctx context.Context, t *pontoonpb.AuthTenant, name string, value []byte) error
	Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error)
	// Identifies fails with FailedPrecondition until the upgrade from 0.9.0 is finished.
	Identifies(context.Context) error
}

// Node is what package api needs of its node in order to serve tenants.
type Node struct {
	Placement Placement
	Floors    *Floors
}

// NoAutoCompaction warns of tenants in a cluster that does not compact by itself.
const NoAutoCompaction = "automatic compaction is off, so the history of tenants stays on disk even if they compact"

const (
	// syncInterval is how stale the floors of quotas and serializable reads can be, once the node has heard of a change.
	syncInterval = time.Second
	syncTimeout  = 5 * time.Second
	// compactInterval spaces a tenant's compactions on each node, because all tenants share the placement group's log.
	compactInterval = 100 * time.Millisecond
	compactWaitMax  = 2 * time.Second
)

var backoff = retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}

// Floors is a node's copy of the tenants' last compactions.
type Floors struct {
	placement Placement
	fetching  chan struct{} // has a token while one caller fetches for all

	mu struct {
		sync.Mutex
		version uint64
		rows    map[string]*pontoonpb.TenantFloor
		next    map[string]time.Time // when a tenant may compact again
	}
}

// NewFloors returns an empty copy.
func NewFloors(p Placement) *Floors {
	f := &Floors{placement: p, fetching: make(chan struct{}, 1)}
	f.mu.rows, f.mu.next = map[string]*pontoonpb.TenantFloor{}, map[string]time.Time{}
	return f
}

// Run keeps the copy up to date until ctx ends. It makes no calls while no tenant compacts.
func (f *Floors) Run(ctx context.Context) {
	for clock.Sleep(ctx, syncInterval) {
		attempt, cancel := context.WithTimeout(ctx, syncTimeout)
		_ = f.Sync(attempt) // requests that need the floors report the error
		cancel()
		now := time.Now()
		f.mu.Lock()
		maps.DeleteFunc(f.mu.next, func(_ string, next time.Time) bool { return next.Before(now) })
		f.mu.Unlock()
	}
}

// Sync waits until the copy has every compaction that was acknowledged before the node's last exchange began.
func (f *Floors) Sync(ctx context.Context) error {
	want := f.placement.FloorsVersion()
	if f.version() >= want {
		return nil
	}
	select {
	case f.fetching <- struct{}{}:
		defer func() { <-f.fetching }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for try := 0; f.version() < want; try++ {
		if changes, err := f.placement.FloorsSince(ctx, f.version()); err == nil {
			f.apply(changes)
		}
		if f.version() < want && !clock.Sleep(ctx, backoff.Delay(try)) {
			return ctx.Err()
		}
	}
	return nil
}

func (f *Floors) version() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.version
}

func (f *Floors) apply(changes *pontoonpb.TenantFloors) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if changes.GetVersion() <= f.mu.version {
		return
	}
	if f.mu.version = changes.Version; changes.Whole {
		clear(f.mu.rows)
	}
	for _, row := range changes.Rows {
		f.mu.rows[string(row.Prefix)] = row
	}
}

func (f *Floors) row(prefix []byte) *pontoonpb.TenantFloor {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.rows[string(prefix)]
}

// Compacted returns the last compaction of each tenant in the copy, by prefix.
func (f *Floors) Compacted() map[string]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	revisions := make(map[string]int64, len(f.mu.rows))
	for prefix, row := range f.mu.rows {
		revisions[prefix] = row.Revision
	}
	return revisions
}

// History returns what a tenant, which may be nil, sees according to the copy.
func (f *Floors) History(t *pontoonpb.AuthTenant) History {
	return History{start: t.GetStart(), startsEmpty: t.GetStartsEmpty(), compacted: f.row(t.GetPrefix()).GetRevision()}
}

// AwaitTurn delays a tenant that compacts too often.
func (f *Floors) AwaitTurn(ctx context.Context, prefix []byte) error {
	f.mu.Lock()
	wait := max(time.Until(f.mu.next[string(prefix)]), 0)
	if wait <= compactWaitMax {
		f.mu.next[string(prefix)] = time.Now().Add(wait + compactInterval)
	}
	f.mu.Unlock()
	switch {
	case wait > compactWaitMax:
		return rpctypes.ErrGRPCRequestTooManyRequests
	case wait > 0 && !clock.Sleep(ctx, wait):
		return ctx.Err()
	}
	return nil
}

// Compact raises a tenant's floor to a revision that exists, and returns the current revision. The commit alone is not
// enough, because an earlier sequencer may still be serving, so it waits until an exchange reports the change.
func (f *Floors) Compact(ctx context.Context, prefix []byte, revision int64) (current ids.Revision, err error) {
	if err := f.placement.RaiseFloor(ctx, &pontoonpb.TenantFloor{Prefix: prefix, Revision: revision}); err != nil {
		return 0, err
	}
	for try := 0; ; try++ {
		if current, _, err = f.placement.Confirm(ctx); err == nil && f.Sync(ctx) == nil {
			if row := f.row(prefix); row.GetRevision() >= revision && row.GetVersion() <= f.placement.FloorsVersion() {
				return current, nil
			}
		}
		if !clock.Sleep(ctx, backoff.Delay(try)) {
			return 0, ctx.Err()
		}
	}
}
