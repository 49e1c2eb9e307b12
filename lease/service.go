package lease

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/batching"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// ttlMax is the longest time to live of a lease, in seconds, as in etcd.
	ttlMax = 9_000_000_000
	// listPage is how many ids one call lists. keysFanOut is how many spans are asked for keys at a time.
	listPage   = 20_000
	keysFanOut = 16
	// endTimeout is how long a backup waits for leases that are being revoked. endsAtOnce is how many of them a
	// list waits for concurrently.
	endsAtOnce = 256
	endTimeout = time.Second
)

// Service serves the leases of a node's clients. For the ranges that the node leads, it ends expired leases
// and asks for registrations.
type Service struct {
	cfg     Config
	records Records
	revoker Revoker
	log     *zap.Logger
	metrics *metrics
	minTTL  int64 // seconds

	work     *tasks.Group
	newIDs   generator
	renewals renewer
	writes   writer
	ends     revocations
	lookups  *batching.Queue[int64, pontoonpb.LookupLeaseReply] // by lease, for permission checks
	stalls   stalls
}

// New checks the configuration and returns a Service. Start has to be called next.
func New(cfg Config, records Records, revoker Revoker) (*Service, error) {
	if records == nil || revoker == nil {
		return nil, errors.New("lease: records and revoker are required")
	}
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	cfg.Timeout = cmp.Or(cfg.Timeout, 7*time.Second)
	cfg.RevokeRate = cmp.Or(cfg.RevokeRate, 2000)
	cfg.RevokeConcurrency = cmp.Or(cfg.RevokeConcurrency, revokeConcurrencyDefault.Get())
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	s := &Service{
		cfg: cfg, records: records, revoker: revoker, log: cfg.Logger.Named("lease"), work: tasks.New(0),
		minTTL: int64(math.Ceil((cfg.ElectionTimeout * 3 / 2).Seconds())),
	}
	s.stalls = stalls{s}
	s.renewals.init(s)
	s.writes.init(s)
	s.ends.init(s)
	s.lookups = batching.New(batching.Config[int64, pontoonpb.LookupLeaseReply]{Send: batching.Blocking(s.work, s.sendLookup)})
	s.metrics = newMetrics(cfg.Registerer, s)
	return s, nil
}

// Start does nothing: goroutines start on demand. It exists because all of a node's services have it.
func (s *Service) Start() error { return nil }

// Close fails all requests under way, and returns when no goroutine is left. Later requests fail at once. It
// may be called twice.
func (s *Service) Close() error {
	s.work.Close()
	return nil
}

// errClosing is the answer to requests while the node shuts down.
var errClosing = &ids.UnavailableError{Reason: "shutting down"}

// Grant creates a lease. If id is 0, the service chooses one. ttl is in seconds; one that is too short is
// raised to the shortest possible. Errors: etcd's for a lease that exists and for a ttl that is too long;
// those of Records.
func (s *Service) Grant(ctx context.Context, id, ttl int64) (Granted, error) {
	return s.GrantTo(ctx, leaseowner.Owner{}, id, ttl)
}

// GrantTo is Grant for an owner, and also fails if its quota is used up. All nodes must know of owners.
func (s *Service) GrantTo(ctx context.Context, owner leaseowner.Owner, id, ttl int64) (Granted, error) {
	ctx = leaseowner.WithFilter(ctx, nil) // a hidden lease occupies its ID too
	if ttl > ttlMax {
		return Granted{}, rpctypes.ErrGRPCLeaseTTLTooLarge
	}
	chosen := id != 0
	for {
		req := &pontoonpb.GrantLeaseRequest{Id: id, Ttl: max(ttl, s.minTTL), Incarnation: rand.Uint64(), Owner: owner.Proto()}
		if !chosen {
			req.Id = s.newIDs.next(func(id int64) bool { return s.unavailable(ctx, id) })
		}
		reply, err := s.writes.grant(ctx, req)
		switch {
		case err != nil:
			return Granted{}, err
		case reply.Quota > 0:
			return Granted{}, status.Errorf(codes.ResourceExhausted, "pontoon: user %q has reached its quota of %d leases: "+
				"revoke some, or raise it with pontoon quota set", owner.User, reply.Quota)
		case !reply.Exists:
			s.metrics.granted.Inc()
			return Granted{ID: req.Id, TTL: req.Ttl, Revision: ids.Revision(reply.Revision), Owner: owner}, nil
		case chosen:
			if old, err := s.lookup(ctx, id); err != nil || old.State != pontoonpb.LeaseState_LEASE_UNKNOWN {
				return Granted{}, cmp.Or(err, rpctypes.ErrGRPCLeaseExist)
			}
		}
	}
}

// TimeToLive looks up a lease. An unknown lease is no error. Errors: those of Records.
func (s *Service) TimeToLive(ctx context.Context, id int64, keys bool) (Status, error) {
	r, err := s.lookup(ctx, id)
	for attempt := 0; err == nil && r.TimerPending; attempt++ {
		if !clock.Sleep(ctx, backoff.Delay(attempt)) {
			return Status{}, ctx.Err()
		}
		r, err = s.lookup(ctx, id)
	}
	if err != nil {
		return Status{}, err
	}
	st := Status{
		Exists: r.State != pontoonpb.LeaseState_LEASE_UNKNOWN, GrantedTTL: r.Ttl,
		Remaining: time.Duration(r.RemainingMs) * time.Millisecond, Revision: ids.Revision(r.Revision),
	}
	if !st.Exists || !keys || len(r.Spans) == 0 {
		return st, nil
	}
	list := func(ctx context.Context) error { return s.keys(ctx, &st, r, id) }
	if err := s.stalls.await(ctx, wire.SpansFromProto(r.Spans), list); err != nil {
		return Status{}, err
	}
	// The keys are listed in pages, so a concurrent revocation may have deleted only the later ones.
	after, err := s.lookup(ctx, id)
	if err != nil || after.Incarnation != r.Incarnation {
		return Status{Revision: ids.Revision(after.GetRevision())}, err
	}
	return st, nil
}

var errRevoking = &ids.UnavailableError{Reason: "a lease is being revoked"}

// lookup returns the record of a lease. If the lease is being revoked, it waits until the record is gone, or
// fails. The lease cannot be shown as alive, because its revocation may have been answered. Nor can it be
// shown as gone, because its keys may still exist.
func (s *Service) lookup(ctx context.Context, id int64) (*pontoonpb.LookupLeaseReply, error) {
	giveUp := time.Now().Add(s.cfg.Timeout)
	for wait := revokingBackoff.Min; ; wait = revokingBackoff.Next(wait) {
		r := &pontoonpb.LookupLeaseReply{}
		req := &pontoonpb.LookupLeaseRequest{Id: id, AcceptPending: true}
		err := s.records.Step(ctx, ids.LeaseKey(id), pontoonpb.RangeCall_LOOKUP_LEASE, req, r, true)
		r = visible(ctx, r)
		if err != nil || r.State != pontoonpb.LeaseState_LEASE_REVOKING {
			return r, err
		}
		if time.Now().After(giveUp) || !clock.Sleep(ctx, wait) {
			return nil, errRevoking
		}
	}
}

// awaitEnds waits for leases that are being revoked, and returns those that are gone. If it fails, the result
// has the ones that it has seen gone until then.
func (s *Service) awaitEnds(ctx context.Context, revoking []int64) (gone map[int64]bool, err error) {
	gone = map[int64]bool{}
	for part := range slices.Chunk(revoking, endsAtOnce) {
		var mu sync.Mutex
		var wg sync.WaitGroup
		for _, id := range part {
			wg.Go(func() {
				r, failure := s.lookup(ctx, id)
				mu.Lock()
				defer mu.Unlock()
				gone[id] = failure == nil && r.State == pontoonpb.LeaseState_LEASE_UNKNOWN
				err = cmp.Or(err, failure)
			})
		}
		if wg.Wait(); err != nil {
			break
		}
	}
	return gone, err
}

// keys sets the keys in the status of a lease.
func (s *Service) keys(ctx context.Context, st *Status, r *pontoonpb.LookupLeaseReply, id int64) error {
	memory := &listing{memory: s.cfg.Memory}
	if err := memory.reserve(ctx); err != nil {
		return err
	}
	defer memory.done()
	err := s.keyPages(ctx, id, r, func(page *pontoonpb.LeaseKeysReply) error {
		if err := memory.addKeys(page.Keys); err != nil {
			return err
		}
		for _, k := range page.Keys {
			st.Keys = append(st.Keys, ids.EtcdKey(k))
		}
		st.Revision = max(st.Revision, ids.Revision(page.Revision))
		return nil
	})
	if err != nil {
		st.Keys = nil
		return err
	}
	slices.SortFunc(st.Keys, bytes.Compare)
	st.Keys = slices.CompactFunc(st.Keys, bytes.Equal) // spans may overlap, because range boundaries change
	return nil
}

// keyPages asks all ranges that may have keys of a lease. It passes their pages to take, one at a time and in
// no particular order, until take fails.
func (s *Service) keyPages(
	ctx context.Context, id int64, r *pontoonpb.LookupLeaseReply, take func(*pontoonpb.LeaseKeysReply) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var first error
	takeInTurn := func(page *pontoonpb.LeaseKeysReply) error {
		mu.Lock()
		defer mu.Unlock()
		if first == nil {
			first = take(page)
		}
		return first
	}
	var wg sync.WaitGroup
	slots := make(chan struct{}, keysFanOut)
	for _, span := range r.Spans {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			if err := s.keysIn(ctx, id, r.Incarnation, wire.SpanFromProto(span), takeInTurn); err != nil {
				mu.Lock()
				defer mu.Unlock()
				first = cmp.Or(first, err)
				cancel()
			}
		})
	}
	wg.Wait()
	return first
}

// keysIn passes the keys of a lease in one span to take, page by page.
func (s *Service) keysIn(
	ctx context.Context, id int64, inc uint64, span ids.Span, take func(*pontoonpb.LeaseKeysReply) error,
) error {
	return s.overRanges(ctx, span, func(part ids.Span) (ids.Span, error) {
		var reply pontoonpb.LeaseKeysReply
		req := &pontoonpb.LeaseKeysRequest{Id: id, Incarnation: inc, Span: wire.SpanToProto(part)}
		if err := s.records.Step(ctx, part.Start, pontoonpb.RangeCall_LEASE_KEYS, req, &reply, true); err != nil {
			return part, err
		}
		if err := take(&reply); err != nil {
			return part, err
		}
		if n := len(reply.Keys); reply.More && n > 0 {
			return ids.Span{Start: ids.Next(reply.Keys[n-1]), End: part.End}, nil
		}
		return ids.Span{}, nil
	})
}

// overRanges calls f for each range's part of a span, in key order. f returns the rest of its part for
// another call. If a range does not own its part any more, the rest of the span is divided again.
func (s *Service) overRanges(ctx context.Context, span ids.Span, f func(part ids.Span) (rest ids.Span, err error)) error {
	for attempt := 0; !span.Empty(); {
		ds, err := s.records.Locate(ctx, span)
		if err != nil {
			return err
		}
		part := ds[0].Span.Intersect(span)
		for !part.Empty() && err == nil {
			span.Start = part.Start // everything before part is done
			part, err = f(part)
		}
		var wrong *ids.WrongRangeError
		switch {
		case err == nil:
			span.Start = ds[0].Span.End
		case !errors.As(err, &wrong) || !clock.Sleep(ctx, backoff.Delay(attempt)):
			return err
		}
		attempt++
	}
	return nil
}

// Leases lists the ids of all leases, the first to expire first, as etcd does. Like lookup, it waits for those
// that are being revoked. Errors: those of Records.
func (s *Service) Leases(ctx context.Context) (list []int64, revision ids.Revision, err error) {
	type expiring struct {
		id int64
		at time.Duration // since the call began, because pages are read at different times
	}
	var all []expiring
	var revoking []int64
	began, memory := time.Now(), &listing{memory: s.cfg.Memory}
	defer memory.done()
	err = s.list(ctx, ids.LeaseSpan, listed{}, func(r *pontoonpb.ListLeasesReply) error {
		now := time.Since(began)
		for i, id := range r.Ids {
			e := expiring{id, now}
			if i < len(r.RemainingNs) {
				e.at += time.Duration(r.RemainingNs[i])
			}
			all = append(all, e)
		}
		revision, revoking = max(revision, ids.Revision(r.Revision)), append(revoking, r.Revoking...)
		return memory.add(listedBytes * len(r.Ids))
	})
	if err != nil {
		return nil, 0, err
	}
	gone, err := s.awaitEnds(ctx, revoking)
	all = slices.DeleteFunc(all, func(e expiring) bool { return gone[e.id] })
	slices.SortStableFunc(all, func(a, b expiring) int { return cmp.Compare(a.at, b.at) })
	for _, e := range all {
		list = append(list, e.id)
	}
	return list, revision, err
}

// Grants lists all leases with their times to live as granted. Errors: those of Records.
func (s *Service) Grants(ctx context.Context) (list []Granted, err error) {
	return s.GrantsIn(ctx, ids.LeaseSpan)
}

// GrantsIn is Grants for the leases whose records are in a span. It needs only the ranges of that span.
func (s *Service) GrantsIn(ctx context.Context, span ids.Span) (list []Granted, err error) {
	return s.grants(ctx, span, math.MaxInt)
}

// GrantsAfter returns a page of Grants: the first if id is 0, and otherwise the one that follows that lease. It is empty
// only at the end.
func (s *Service) GrantsAfter(ctx context.Context, id int64) ([]Granted, error) {
	span := ids.LeaseSpan
	if id != 0 {
		span.Start = ids.LeaseRecordSpan(id).End
	}
	return s.grants(ctx, span, 1)
}

var errEnough = errors.New("enough leases are listed")

// grants lists the leases in a span of records. It reads no further page once it has enough.
func (s *Service) grants(ctx context.Context, span ids.Span, enough int) (list []Granted, err error) {
	err = s.list(ctx, span.Intersect(ids.LeaseSpan), listed{owners: true}, func(r *pontoonpb.ListLeasesReply) error {
		if len(r.Ttls) != len(r.Ids) || len(r.Owners) != len(r.Ids) {
			return fmt.Errorf("invalid lease list: expected %d TTLs and owners, got %d and %d", len(r.Ids), len(r.Ttls), len(r.Owners))
		}
		// A stuck revocation must not prevent backups. Its lease stays in the list, because it may have keys.
		wait, cancel := context.WithTimeout(ctx, endTimeout)
		defer cancel()
		gone, _ := s.awaitEnds(wait, r.Revoking)
		for i, id := range r.Ids {
			if !gone[id] {
				list = append(list, Granted{ID: id, TTL: r.Ttls[i], Owner: leaseowner.FromProto(r.Owners[i])})
			}
		}
		if len(list) >= enough {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return list, nil
	}
	return list, err
}

// listed says what the pages of a list have besides IDs and TTLs.
type listed struct{ spans, owners bool }

// list calls f for each page of the leases whose records are in a span.
func (s *Service) list(ctx context.Context, records ids.Span, with listed, f func(*pontoonpb.ListLeasesReply) error) error {
	return s.overRanges(ctx, records, func(part ids.Span) (ids.Span, error) {
		var reply pontoonpb.ListLeasesReply
		req := &pontoonpb.ListLeasesRequest{
			Span: wire.SpanToProto(part), Limit: listPage, Spans: with.spans, Owners: with.owners, Filter: leaseowner.FilterOf(ctx),
		}
		if err := s.records.Step(ctx, part.Start, pontoonpb.RangeCall_LIST_LEASES, req, &reply, true); err != nil {
			return part, err
		}
		if err := f(&reply); err != nil {
			return part, err
		}
		if n := len(reply.Ids); reply.More && n > 0 {
			part.Start = ids.LeaseRecordSpan(reply.Ids[n-1]).End
			return part, nil
		}
		return ids.Span{}, nil
	})
}

// backoff spaces the attempts of a request to a range.
var backoff = retry.Backoff{Min: 2 * time.Millisecond, Max: 100 * time.Millisecond, Jitter: retry.Shorten}
