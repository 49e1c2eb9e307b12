package adopt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// leaseCallsMax limits the concurrent requests for leases. etcd has no request for several.
var leaseCallsMax = 256 // tests lower it

const releaseCallsMax = 8

// A held TTL identifies a lease. Its high bits are random, and the same for all of an adoption's leases. Its low bits are
// a generation, which advances with each batch of revocations.
const generations = 1 << 16

func firstHeldTTL() int64 { return gate.HeldTTLMin + generations + rand.Int64N(gate.HeldTTLMin) }

// unusedHeldTTL returns ttl, or a higher one if another adoption has its high bits. Otherwise an adoption could take
// the other's lease for a stale one of its own, and revoke it.
func unusedHeldTTL(ttl int64, others []Record) int64 {
	for slices.ContainsFunc(others, func(r Record) bool { return sameAdoption(ttl, r.HeldTTL) }) {
		ttl += generations
	}
	return ttl
}

// nextHeldTTL advances the generation. Generations wrap around, so it skips those that are about to reach an old lease
// that is being revoked: a late revocation would otherwise match the next lease with that ID.
func nextHeldTTL(ttl int64, revoked []gate.Hold) int64 {
	const margin = generations / gate.ReleaseMax / 2 // a batch cannot exclude all generations
	for {
		ttl += (ttl+1)%generations - ttl%generations
		if !slices.ContainsFunc(revoked, func(h gate.Hold) bool { return (h.HeldTTL-ttl+generations)%generations < margin }) {
			return ttl
		}
	}
}

func sameAdoption(a, b int64) bool { return a/generations == b/generations }

// leaseTable lists the adoption's leases. A lease is listed before it is granted, so that an abort finds it.
type leaseTable struct {
	*store
	listed map[int64]gate.Hold // as stored
	held   map[int64]bool      // this session has seen the lease in the destination

	// If current, only the touched leases can have keys and another TTL than the listed one; see syncLeases.
	current bool
	touched map[int64]bool
	// A lease that still has a key of the source has not been granted again. These have one such key for each lease.
	anchors  map[string]int64
	anchored map[int64]bool
}

// forgetSource precedes a new watch, before which the source may have changed unseen.
func (t *leaseTable) forgetSource() {
	t.current = false
	clear(t.anchors)
	clear(t.anchored)
}

// note takes a key of a page or of an event.
func (t *leaseTable) note(kv *mvccpb.KeyValue) {
	if id, ok := t.anchors[string(kv.Key)]; ok {
		delete(t.anchors, string(kv.Key))
		delete(t.anchored, id)
	}
	if kv.Lease != 0 && !t.anchored[kv.Lease] {
		t.anchors[string(kv.Key)] = kv.Lease
		t.anchored[kv.Lease] = true
	}
}

func (t *leaseTable) touch(id int64) {
	if _, ok := t.listed[id]; ok {
		t.touched[id] = true
	}
}

func (t *leaseTable) ids() []int64 { return slices.Sorted(maps.Keys(t.listed)) }

func (t *leaseTable) keyOf(id int64) []byte { return t.key(strconv.AppendInt(nil, id, 16)) }

// holds returns those of the leases that are listed.
func (t *leaseTable) holds(ids []int64) (holds []gate.Hold) {
	for _, id := range ids {
		if h, ok := t.listed[id]; ok {
			holds = append(holds, h)
		}
	}
	return holds
}

func (s *session) loadLeases(ctx context.Context) error {
	s.leases = leaseTable{
		store:  s.adopter.destination(leasePrefix + s.rec.Name + "/"),
		listed: map[int64]gate.Hold{}, held: map[int64]bool{}, touched: map[int64]bool{},
		anchors: map[string]int64{}, anchored: map[int64]bool{},
	}
	s.leases.pageKeys = pageKeysMax
	return s.leases.scan(ctx, []gate.Span{{}}, func(p *page) error {
		for _, kv := range p.kvs {
			var h gate.Hold
			if err := json.Unmarshal(kv.Value, &h); err != nil {
				return fmt.Errorf("failed to read %q: %w", s.leases.key(kv.Key), err)
			}
			s.leases.listed[h.ID] = h
		}
		return nil
	})
}

func forLeases[T any](ctx context.Context, ids []int64, f func(context.Context, int64) (T, error)) ([]T, error) {
	return concurrently(ctx, ids, leaseCallsMax, f)
}

// holdLeases makes sure that leases exist in the destination.
func (s *session) holdLeases(ctx context.Context, ids []int64) error {
	ids = slices.DeleteFunc(ids, func(id int64) bool { return id == 0 || s.leases.held[id] })
	slices.Sort(ids)
	ids = slices.Compact(ids)
	unlisted := slices.DeleteFunc(slices.Clone(ids), func(id int64) bool { _, ok := s.leases.listed[id]; return ok })
	if _, err := s.storeTTLs(ctx, unlisted); err != nil {
		return err
	}
	s.granting = append(s.granting, ids...)
	ttls, err := forLeases(ctx, ids, s.grant)
	if err != nil {
		return err
	}
	var stale []gate.Hold // left by grants that arrived after their leases were dropped
	for i, id := range ids {
		switch {
		case ttls[i] == s.leases.listed[id].HeldTTL:
			s.leases.held[id] = true
		case sameAdoption(ttls[i], s.rec.HeldTTL):
			stale = append(stale, gate.Hold{ID: id, HeldTTL: ttls[i]})
		default:
			return cmp.Or(s.commit(ctx), leaseConflict(id)) // it is no conflict if another session has cut meanwhile
		}
	}
	if len(stale) == 0 {
		return nil
	}
	if err := s.commit(ctx); err != nil { // proves that they are not a later session's
		return err
	}
	if err := s.release(ctx, stale, true); err != nil {
		return err
	}
	return s.holdLeases(ctx, ids)
}

// grant returns the TTL that the lease has afterwards.
func (s *session) grant(ctx context.Context, id int64) (ttl int64, err error) {
	err = persist(ctx, func() (err error) {
		ttl = s.leases.listed[id].HeldTTL
		if err = s.sendGrant(ctx, id, ttl); !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
			return err
		}
		if ttl, err = s.dst.grantedTTL(ctx, id); err == nil && ttl == 0 {
			return status.Errorf(codes.Aborted, "the destination is still revoking an earlier lease %016x", id)
		}
		return err
	})
	return ttl, err
}

func (s *session) sendGrant(ctx context.Context, id, ttl int64) (err error) {
	if s.rec.User == "" {
		_, err = s.dst.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		return err
	}
	owner := leaseowner.Owner{User: s.rec.User, Namespace: s.rec.Namespace}
	_, err = pontoonpb.NewLeaseOwnersClient(s.dst.conn).GrantOwned(ctx, &pontoonpb.OwnedLease{Id: id, Ttl: ttl, Owner: owner.Proto()})
	return err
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
		h, ok := s.leases.listed[id]
		if !ok {
			h = gate.Hold{ID: id, HeldTTL: s.rec.HeldTTL}
		}
		if !ok || ttls[i] != 0 && ttls[i] != h.TTL {
			h.TTL = ttls[i]
			s.leases.listed[id] = h
			ops = append(ops, putOp(s.leases.keyOf(id), encode(h), 0))
		}
	}
	return ended, s.write(ctx, ops)
}

// adoptsAllLeases reports whether leases are adopted even without keys. That requires a whole source or namespace.
func (s *Spec) adoptsAllLeases() bool { return s.Prefix == s.SourceNamespace && len(s.Exclude) == 0 }

// syncLeases applies the changes that cause no events: leases without keys come and go, and an ID can be granted again
// with another TTL. It must follow a step in the phase Following.
//
// If reading all TTLs takes several round trips, it is done once per watch. After that, only those leases are read that
// the source does not list, that a put has named, or that may have no keys: a lease that is granted again has
// lost its keys.
func (s *session) syncLeases(ctx context.Context) (err error) {
	var live []int64
	ids, all := s.leases.ids(), s.rec.adoptsAllLeases()
	incremental := s.leases.current && len(ids) > leaseCallsMax
	if all || incremental {
		live, err = s.src.leaseIDs(ctx)
		if refused := codeOf(err) == codes.PermissionDenied || tooLarge(err); err != nil && (all || !refused) {
			return err
		}
	}
	ended, err := s.storeTTLs(ctx, slices.DeleteFunc(ids, func(id int64) bool {
		_, listed := slices.BinarySearch(live, id)
		return incremental && listed && !s.leases.touched[id] && s.leases.anchored[id]
	}))
	if err != nil {
		return err
	}
	clear(s.leases.touched)
	s.leases.current = true
	if err := s.dropLeases(ctx, ended); err != nil || !all {
		return err
	}
	return s.holdLeases(ctx, live)
}

// dropLeases revokes and unlists those of the leases that have no keys. An abort revokes them all.
func (s *session) dropLeases(ctx context.Context, ids []int64) error {
	for batch := range slices.Chunk(ids, gate.ReleaseMax) {
		inUse, err := forLeases(ctx, batch, s.inUse)
		if err != nil {
			return err
		}
		if err := s.checkClosed(ctx); err != nil { // a client that has moved no longer renews its lease in the source
			return err
		}
		s.rec.Revoking, s.rec.HeldTTL = nil, nextHeldTTL(s.rec.HeldTTL, s.leases.holds(batch))
		for i, id := range batch {
			if !inUse[i] {
				s.rec.Revoking = append(s.rec.Revoking, id)
			}
		}
		// The next session must not attach keys to these leases, because the revocation may still arrive.
		if err := s.commit(ctx); err != nil {
			return err
		}
		if err := s.finishRevoking(ctx); err != nil {
			return err
		}
	}
	return nil
}

// inUse reports whether a lease is the adoption's, and has keys to keep.
func (s *session) inUse(ctx context.Context, id int64) (bool, error) {
	if s.rec.Phase == Aborting {
		return false, nil
	}
	l, err := s.dst.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
	return l.GetGrantedTTL() == s.leases.listed[id].HeldTTL && len(l.GetKeys()) > 0, err
}

// finishRevoking revokes and unlists the leases that this session or an earlier one has announced in the record. A
// session must call it before it copies a key or cuts.
func (s *session) finishRevoking(ctx context.Context) error {
	if err := s.release(ctx, s.leases.holds(s.rec.Revoking), true); err != nil {
		return err
	}
	var ops []*pb.RequestOp
	for _, id := range s.rec.Revoking {
		delete(s.leases.listed, id)
		delete(s.leases.held, id)
		ops = append(ops, deleteOp(s.leases.keyOf(id), nil))
	}
	err := s.write(ctx, ops)
	s.rec.Revoking = nil
	return err
}

// releaseLeases starts the real TTLs.
func (s *session) releaseLeases(ctx context.Context, ids []int64) error {
	return s.release(ctx, s.leases.holds(ids), false)
}

func (s *session) release(ctx context.Context, holds []gate.Hold, revoke bool) error {
	batches := slices.Collect(slices.Chunk(holds, gate.ReleaseMax))
	_, err := concurrently(ctx, batches, releaseCallsMax, func(ctx context.Context, batch []gate.Hold) (any, error) {
		return nil, s.dst.release(ctx, batch, revoke)
	})
	return err
}
