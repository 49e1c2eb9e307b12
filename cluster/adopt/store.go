package adopt

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/upgraded"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// store is a prefix of the source or the destination. Its own methods take and return keys without the prefix.
type store struct {
	pb.KVClient
	pb.LeaseClient
	conn     retryingConn
	once     pb.KVClient // does not retry
	prefix   string
	revision int64 // of pages; 0: the current one
	paging   paging
	owners   leaseowner.Filter // limits leaseIDs
	// identifyAfter is when a source that has not identified its tenant, such as an etcd, is asked again.
	identifyAfter time.Time

	// These adapt to the store and its data; see page.go.
	pageKeys, namesMax, depth, txnGets int
	roundBytes                         int64
}

func newStore(conn grpc.ClientConnInterface, side, prefix string) *store {
	c := retryingConn{conn, side}
	return &store{
		KVClient: pb.NewKVClient(c), LeaseClient: pb.NewLeaseClient(c), conn: c, once: pb.NewKVClient(conn), prefix: prefix,
		pageKeys: blindValues, txnGets: 2 * branchOps, roundBytes: pageBytes,
	}
}

// with returns a copy that reads its pages in another way.
func (s *store) with(p paging) *store {
	c := *s
	c.paging = p
	return &c
}

func absolute(prefix string, s gate.Span) gate.Span {
	out := gate.Prefix(prefix)
	out.Start = append(out.Start, s.Start...)
	if len(s.End) > 0 {
		out.End = append([]byte(prefix), s.End...)
	}
	return out
}

// bounds returns a span in the form of etcd's requests.
func (s *store) bounds(span gate.Span) (key, end []byte) {
	span = absolute(s.prefix, span)
	if len(span.Start) == 0 {
		span.Start = []byte{0}
	}
	if len(span.End) == 0 {
		span.End = []byte{0}
	}
	return span.Start, span.End
}

func (s *store) key(key []byte) []byte { return append([]byte(s.prefix), key...) }

// header makes a linearizable read at a revision, or at the current one if that is 0.
func (s *store) header(ctx context.Context, revision int64) (*pb.ResponseHeader, error) {
	key, _ := s.bounds(gate.Span{})
	resp, err := s.Range(ctx, &pb.RangeRequest{Key: key, CountOnly: true, Revision: revision})
	return resp.GetHeader(), err
}

// count returns the number of keys in spans, at a revision or at the current one if that is 0.
func (s *store) count(ctx context.Context, spans []gate.Span, revision int64) (keys int64, _ error) {
	for _, span := range spans {
		key, end := s.bounds(span)
		resp, err := s.Range(ctx, &pb.RangeRequest{Key: key, RangeEnd: end, CountOnly: true, Revision: revision})
		if err != nil {
			return 0, err
		}
		keys += resp.Count
	}
	return keys, nil
}

// version returns the release of etcd 3. It is 0 for a snapshot, and if a recent release hides it from this user.
func (s *store) version(ctx context.Context) (minor, patch int, _ error) {
	resp, err := pb.NewMaintenanceClient(s.conn).Status(ctx, &pb.StatusRequest{})
	if code := status.Code(err); code == codes.PermissionDenied || code == codes.Unimplemented {
		return 0, 0, nil
	}
	_, _ = fmt.Sscanf(resp.GetVersion(), "3.%d.%d", &minor, &patch)
	return minor, patch, err
}

// set changes a cluster setting of a Pontoon.
func (s *store) set(ctx context.Context, name string, value []byte) error {
	_, err := pontoonpb.NewAdminClient(s.conn).SettingPut(ctx, &pontoonpb.SettingRecord{Name: name, Value: value})
	return err
}

// release gives held leases of a Pontoon their real TTLs, or revokes them.
func (s *store) release(ctx context.Context, holds []gate.Hold, revoke bool) error {
	r := &pontoonpb.AdoptionReleaseRequest{Revoke: revoke}
	for _, h := range holds {
		r.Leases = append(r.Leases, &pontoonpb.HeldLease{Id: h.ID, HeldTtl: h.HeldTTL, Ttl: h.TTL})
	}
	_, err := upgraded.Call(ctx, pontoonpb.NewAdminClient(s.conn).AdoptionRelease, r)
	return err
}

// settings returns the cluster settings of a Pontoon.
func (s *store) settings(ctx context.Context) (map[string][]byte, error) {
	resp, err := pontoonpb.NewAdminClient(s.conn).Settings(ctx, &pontoonpb.SettingsRequest{Linearizable: true})
	if resp.GetPartial() { // the settings of adoptions are hidden, and would seem to be absent
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	settings := map[string][]byte{}
	for _, r := range resp.GetSettings() {
		settings[r.Name] = r.Value
	}
	return settings, err
}

func (s *store) hasSetting(ctx context.Context, name string, value []byte) (bool, error) {
	settings, err := s.settings(ctx)
	return bytes.Equal(settings[name], value), err
}

func (s *store) leaseIDs(ctx context.Context) (ids []int64, _ error) {
	if s.owners != nil {
		return s.ownedLeaseIDs(ctx, s.owners)
	}
	resp, err := s.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	for _, l := range resp.GetLeases() {
		ids = append(ids, l.ID)
	}
	slices.Sort(ids)
	return ids, err
}

// ownedLeaseIDs returns the sorted IDs of some owners' leases in a Pontoon.
func (s *store) ownedLeaseIDs(ctx context.Context, owners leaseowner.Filter) (ids []int64, _ error) {
	for after := int64(0); ; after = ids[len(ids)-1] {
		resp, err := pontoonpb.NewLeaseOwnersClient(s.conn).ListOwned(ctx, &pontoonpb.ListOwnedRequest{Filter: owners, After: after})
		if len(resp.GetLeases()) == 0 {
			slices.Sort(ids)
			return ids, err
		}
		for _, l := range resp.Leases {
			ids = append(ids, l.Id)
		}
	}
}

// grantedTTL returns the TTL of a lease, or 0 if it does not exist.
func (s *store) grantedTTL(ctx context.Context, id int64) (int64, error) {
	resp, err := s.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
	return resp.GetGrantedTTL(), err
}

func size(kv *mvccpb.KeyValue) int64 { return int64(len(kv.GetKey()) + len(kv.GetValue())) }

func found(r *pb.ResponseOp) *mvccpb.KeyValue {
	if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
		return kvs[0]
	}
	return nil
}

func getOp(key string, revision int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key), Revision: revision}}}
}

func putOp(key, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}}}
}

func deleteOp(key, end []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: end}}}
}

// probe returns a transaction that is checked like a write to a key, but never has an effect.
func probe(key []byte, write *pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: []*pb.Compare{gate.Modified(string(key), pb.Compare_LESS, 0)}, Success: []*pb.RequestOp{write}}
}
