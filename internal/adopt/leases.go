package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	// leaseCallsMax limits the concurrent requests for leases. etcd has no request for several.
	leaseCallsMax = 64
	// revokeTimeout bounds one batch of revocations, so that the next session can wait for it.
	revokeTimeout = 5 * time.Second
)

// leaseTable lists the adoption's leases. A lease is listed before it is granted, so that an abort finds it.
type leaseTable struct {
	*store
	ttls map[int64]int64 // as stored; 0 if the source's lease had already ended
	held map[int64]bool  // this session has seen the lease in the destination
}

func (t *leaseTable) ids() []int64 { return slices.Sorted(maps.Keys(t.ttls)) }

func (t *leaseTable) keyOf(id int64) []byte { return t.key(strconv.AppendInt(nil, id, 16)) }

func (s *session) loadLeases(ctx context.Context) error {
	s.leases = leaseTable{s.adopter.destination(leasePrefix + s.rec.Name + "/"), map[int64]int64{}, map[int64]bool{}}
	return s.leases.scan(ctx, []gate.Span{{}}, func(p *page) error {
		for _, kv := range p.kvs {
			id, badID := strconv.ParseInt(string(kv.Key), 16, 64)
			ttl, badTTL := strconv.ParseInt(string(kv.Value), 10, 64)
			if err := cmp.Or(badID, badTTL); err != nil {
				return fmt.Errorf("failed to read %q: %w", s.leases.key(kv.Key), err)
			}
			s.leases.ttls[id] = ttl
		}
		return nil
	})
}

// forLeases calls f concurrently, and returns its results in the order of the IDs.
func forLeases[T any](ctx context.Context, ids []int64, f func(context.Context, int64) (T, error)) ([]T, error) {
	results, errs := make([]T, len(ids)), make([]error, min(len(ids), leaseCallsMax))
	var wg sync.WaitGroup
	for worker := range errs {
		wg.Go(func() {
			for i := worker; i < len(ids) && errs[worker] == nil; i += len(errs) {
				results[i], errs[worker] = f(ctx, ids[i])
			}
		})
	}
	wg.Wait()
	return results, cmp.Or(errs...)
}

// holdLeases makes sure that leases exist in the destination.
func (s *session) holdLeases(ctx context.Context, ids []int64) error {
	ids = slices.DeleteFunc(ids, func(id int64) bool { return id == 0 || s.leases.held[id] })
	slices.Sort(ids)
	ids = slices.Compact(ids)
	unlisted := slices.DeleteFunc(slices.Clone(ids), func(id int64) bool { _, ok := s.leases.ttls[id]; return ok })
	if _, err := s.storeTTLs(ctx, unlisted); err != nil {
		return err
	}
	held, err := forLeases(ctx, ids, s.grant)
	if err != nil {
		return err
	}
	for i, id := range ids {
		if s.leases.held[id] = held[i]; !held[i] {
			return cmp.Or(s.commit(ctx), leaseConflict(id)) // it is no conflict if another session has cut meanwhile
		}
	}
	return nil
}

func (s *session) grant(ctx context.Context, id int64) (held bool, err error) {
	_, err = s.dst.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: s.rec.HeldTTL})
	if !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
		return true, err
	}
	ttl, err := s.dst.grantedTTL(ctx, id)
	return ttl == s.rec.HeldTTL, err
}

func leaseConflict(id int64) error {
	return fmt.Errorf("the destination already has a lease %016x: revoke it on one side, or adopt all its keys under one name", id)
}

// storeTTLs lists leases with their current TTLs in the source, and returns those that have ended there.
func (s *session) storeTTLs(ctx context.Context, ids []int64) (ended []int64, err error) {
	ttls, err := forLeases(ctx, ids, s.src.grantedTTL)
	if err != nil {
		return nil, err
	}
	var ops []*pb.RequestOp
	for i, id := range ids {
		if ttls[i] == 0 {
			ended = append(ended, id)
		}
		if old, ok := s.leases.ttls[id]; !ok || ttls[i] != 0 && ttls[i] != old {
			s.leases.ttls[id] = ttls[i]
			ops = append(ops, putOp(s.leases.keyOf(id), strconv.AppendInt(nil, ttls[i], 10), 0))
		}
	}
	return ended, s.write(ctx, ops)
}

// unattachedLeases returns the leases that are adopted even without keys. Those of a shared source have no known owner.
func unattachedLeases(ctx context.Context, spec *Spec, src *store) (ids []int64, err error) {
	if spec.Prefix != "" || len(spec.Exclude) > 0 {
		return nil, nil
	}
	resp, err := src.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	for _, l := range resp.GetLeases() {
		ids = append(ids, l.ID)
	}
	return ids, err
}

// syncLeases applies the changes that cause no events: leases without keys come and go, and an ID can be granted again
// with another TTL. It must follow a step in the phase Following.
func (s *session) syncLeases(ctx context.Context) error {
	ended, err := s.storeTTLs(ctx, s.leases.ids())
	if err != nil {
		return err
	}
	if err := s.dropLeases(ctx, ended); err != nil {
		return err
	}
	ids, err := unattachedLeases(ctx, &s.rec.Spec, s.src)
	if err != nil {
		return err
	}
	return s.holdLeases(ctx, ids)
}

// dropLeases revokes and unlists those of the leases that have no keys. An abort revokes them all.
//
// A revocation cannot be guarded, and a late one would hit a lease whose ID the source has granted again. So the record
// announces each batch, whose deadline starts before that. See takeOver for the other side.
func (s *session) dropLeases(ctx context.Context, ids []int64) error {
	for batch := range slices.Chunk(ids, 4*leaseCallsMax) {
		bounded, cancel := context.WithTimeout(ctx, revokeTimeout)
		s.rec.Revoking = true
		var dropped []bool
		err := s.commit(ctx)
		if err == nil {
			dropped, err = forLeases(bounded, batch, s.revoke)
		}
		if cancel(); err != nil {
			return err
		}
		s.rec.Revoking = false
		var ops []*pb.RequestOp
		for i, id := range batch {
			if dropped[i] {
				delete(s.leases.ttls, id)
				delete(s.leases.held, id)
				ops = append(ops, deleteOp(s.leases.keyOf(id), nil))
			}
		}
		if err := s.write(ctx, ops); err != nil {
			return err
		}
	}
	return nil
}

// revoke ends a lease that is still held, unless it has keys to keep.
func (s *session) revoke(ctx context.Context, id int64) (gone bool, err error) {
	l, err := s.dst.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: s.rec.Phase != Aborting})
	if ours := l.GetGrantedTTL() == s.rec.HeldTTL; !ours || len(l.Keys) > 0 {
		return !ours, err
	}
	if _, err = s.dst.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}); errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		err = nil
	}
	return true, err
}

// releaseLeases starts the real TTLs.
func (s *session) releaseLeases(ctx context.Context) error {
	for ids := range slices.Chunk(s.leases.ids(), gate.ReleaseMax) {
		r := gate.Release{HeldTTL: s.rec.HeldTTL, TTLs: map[int64]int64{}}
		for _, id := range ids {
			r.TTLs[id] = s.leases.ttls[id]
		}
		if err := s.adopter.set(ctx, gate.ReleaseSetting, encode(r)); err != nil {
			return err
		}
	}
	return nil
}
