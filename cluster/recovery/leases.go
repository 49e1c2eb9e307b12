package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// leasesAtOnce limits the leases that a node checks concurrently.
const leasesAtOnce = 32

// revocationPoll is the interval at which a lease is checked while it is being revoked.
const revocationPoll = 100 * time.Millisecond

// reconcileLeases checks the leases of local replicas in the spans against the lease records, and
// returns the number of keys that it deleted.
//
// A recovered system range may have lost a grant or a registration, and a recovered user range a revocation.
// In each case keys would be attached to a lease whose expiry never reaches them, such as a lock held forever.
func (s *Service) reconcileLeases(ctx context.Context, spans []ids.Span) (int64, error) {
	var deleted atomic.Int64
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	for _, st := range s.cfg.Ranges.Statuses() {
		if !overlapsAny(st.Descriptor.Span, spans) {
			continue
		}
		view := s.cfg.Data.View()
		all, err := scanLeases(view, st.Descriptor.Span)
		if view.Close(); err != nil {
			return 0, err
		}
		s.work.Each(len(all), leasesAtOnce, func(i int) {
			n, err := s.reconcileLease(ctx, all[i])
			if deleted.Add(n); err != nil {
				fail(fmt.Errorf("lease %x: %w", all[i].id, err))
			}
		})
	}
	return deleted.Load(), context.Cause(ctx)
}

// reconcileLease adds the spans of a lease to its record, or deletes its keys if there is no record.
func (s *Service) reconcileLease(ctx context.Context, l *localLease) (deleted int64, err error) {
	spans := l.registered
	if !l.others.Empty() {
		spans = append(spans, l.others)
	}
	for _, span := range spans {
		alive, err := s.register(ctx, l.leaseName, span)
		if err != nil {
			return 0, err
		}
		if !alive {
			_, deleted, err = s.cfg.Revoker.Revoke(ctx, l.id, l.incarnation, spans)
			return deleted, err
		}
	}
	return 0, nil
}

// register adds a span to a lease's record, and reports whether the lease exists. It waits for a revocation in progress,
// which deletes the keys of all ranges at one revision. Deleting the local ones first would split that revision.
func (s *Service) register(ctx context.Context, l leaseName, span ids.Span) (alive bool, _ error) {
	for ctx.Err() == nil {
		revoking, done := false, make(chan error, 1)
		s.cfg.Leases.Register(l.id, span, func(state pontoonpb.LeaseState, incarnation uint64, err error) {
			alive = state == pontoonpb.LeaseState_LEASE_ALIVE && incarnation == l.incarnation
			revoking = state == pontoonpb.LeaseState_LEASE_REVOKING
			done <- err
		})
		if err := <-done; err != nil || !revoking {
			return alive, err
		}
		clock.Sleep(ctx, revocationPoll)
	}
	return false, ctx.Err()
}

type leaseName struct {
	id          int64
	incarnation uint64
}

// localLease is what one replica has of a lease.
type localLease struct {
	leaseName
	registered []ids.Span
	others     ids.Span // the bounds of the keys whose registration was trimmed, or stayed in the left half of a split
}

// scanLeases returns the leases that have registrations or keys in a span.
func scanLeases(view *storage.View, span ids.Span) (all []*localLease, _ error) {
	byName := map[leaseName]*localLease{}
	find := func(name leaseName) *localLease {
		if byName[name] == nil {
			byName[name] = &localLease{leaseName: name}
			all = append(all, byName[name])
		}
		return byName[name]
	}
	var corrupt error
	err := view.ScanKeyed(storage.KeyedLease, span, func(_, _, value []byte) bool {
		var r pontoonpb.LeaseRegistration
		if corrupt = proto.Unmarshal(value, &r); corrupt != nil {
			return false
		}
		l := find(leaseName{r.Id, r.Incarnation})
		l.registered = append(l.registered, wire.SpanFromProto(r.Span))
		return true
	})
	if err = errors.Join(err, corrupt); err != nil {
		return nil, err
	}
	err = view.ScanKeyed(storage.KeyedLeaseKey, span, func(key, _, value []byte) bool {
		var entry pontoonpb.LeaseKey
		if corrupt = proto.Unmarshal(value, &entry); corrupt != nil {
			return false
		}
		l := find(leaseName{entry.Id, entry.Incarnation})
		if !slices.ContainsFunc(l.registered, func(s ids.Span) bool { return s.Contains(key) }) {
			if l.others.Empty() {
				l.others.Start = slices.Clone(key)
			}
			l.others.End = ids.Next(key)
		}
		return true
	})
	return all, errors.Join(err, corrupt)
}
