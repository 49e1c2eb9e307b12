package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ownerRig is a cluster with more nodes than replicas. Its users may write all keys, so only owners separate their leases.
type ownerRig struct {
	*Cluster
	ports *clientPorts
	// Users u0 and u1 share namespace b/, u2 has g/, and u3 has no namespace.
	root, blue, blue2, green, plain context.Context
}

func (r *ownerRig) at(i int) endpoint { return endpoint{r.Node(1 + i%r.Size()), r.ports} }

func withOwners(t *testing.T, test func(*testing.T, *ownerRig)) {
	bubble(t, func(t *testing.T) {
		r := &ownerRig{ports: &clientPorts{byNode: map[int]clientPort{}}}
		t.Cleanup(r.ports.close)
		r.Cluster = New(t, Options{Seed: 1, Nodes: 4, Splits: -1, Configure: func(i int, cfg *node.Config) {
			cfg.BcryptCost = 4
			manualPlacement(i, cfg)
			r.ports.listen(i, cfg)
		}})
		for _, key := range []string{"b/m", "g/m"} {
			r.Eventually(10*time.Second, "the split", func() error { return r.Split(1, key) })
		}
		r.addWorkers(4)
		login := func(user, password, namespace string) context.Context {
			if namespace != "" {
				set := &pontoonpb.NamespaceSetRequest{User: user, Prefix: []byte(namespace)}
				r.must(errorOf(pontoonpb.NewNamespacesClient(r.at(0)).NamespaceSet(r.root, set)))
			}
			resp, err := pb.NewAuthClient(r.at(0)).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: user, Password: password})
			r.must(err)
			return withToken(t.Context(), resp.Token)
		}
		time.Sleep(3 * time.Second)
		r.root = login("root", "r", "")
		r.blue, r.blue2, r.green, r.plain = login("u0", "p", "b/"), login("u1", "p", "b/"), login("u2", "p", "g/"), login("u3", "p", "")
		test(t, r)
	})
}

func (r *ownerRig) grant(ctx context.Context, id int64) error {
	return errorOf(r.at(3).lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
}

func (r *ownerRig) revoke(ctx context.Context, id int64) error {
	return errorOf(r.at(3).lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
}

func leasedPuts(id int64, keys ...string) (ops []*pb.RequestOp) {
	for _, key := range keys {
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Lease: id}}})
	}
	return ops
}

// leaseCall returns ErrGRPCLeaseNotFound if it finds the lease missing.
type leaseCall struct {
	name string
	do   func(ctx context.Context, e endpoint, id int64) error
}

// leaseCalls returns the calls that use a lease without ending it. The first two attach keys with a prefix.
func leaseCalls(prefix string) []leaseCall {
	found := func(ok bool, err error) error {
		if err == nil && !ok {
			return rpctypes.ErrGRPCLeaseNotFound
		}
		return err
	}
	return []leaseCall{
		{"Put", func(ctx context.Context, e endpoint, id int64) error {
			return errorOf(e.kv().Put(ctx, &pb.PutRequest{Key: []byte(prefix + "a"), Lease: id}))
		}},
		{"Txn", func(ctx context.Context, e endpoint, id int64) error {
			return errorOf(e.kv().Txn(ctx, &pb.TxnRequest{Success: leasedPuts(id, prefix+"a", prefix+"z")}))
		}},
		{"LeaseKeepAlive", func(ctx context.Context, e endpoint, id int64) error {
			resp, err := e.keepAliveOnce(ctx, id)
			return found(resp.GetTTL() > 0, err)
		}},
		{"LeaseTimeToLive", func(ctx context.Context, e endpoint, id int64) error {
			resp, err := e.lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: e.n.index%2 == 0})
			return found(resp.GetGrantedTTL() > 0, err)
		}},
		{"LeaseLeases", func(ctx context.Context, e endpoint, id int64) error {
			resp, err := e.lease().LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
			return found(slices.ContainsFunc(resp.GetLeases(), func(l *pb.LeaseStatus) bool { return l.ID == id }), err)
		}},
	}
}

// TestLeaseBoundaries passes one lease ID from tenant to tenant. Each call finds it exactly if it comes from the owner's
// namespace or from root, although registrations and keep-alive permissions are cached.
func TestLeaseBoundaries(t *testing.T) {
	withOwners(t, func(t *testing.T, r *ownerRig) {
		const id = 7
		calls := append(leaseCalls(""), leaseCall{"Lock", func(ctx context.Context, e endpoint, id int64) error {
			return e.Invoke(ctx, "/v3lockpb.Lock/Lock", &pontoonpb.LockRequest{Name: []byte("l"), Lease: id}, &pontoonpb.LockResponse{})
		}}, leaseCall{"Campaign", func(ctx context.Context, e endpoint, id int64) error {
			req := &pontoonpb.CampaignRequest{Name: []byte("e"), Lease: id}
			return e.Invoke(ctx, "/v3electionpb.Election/Campaign", req, &pontoonpb.CampaignResponse{})
		}})
		users := []context.Context{r.blue, r.blue2, r.green, r.plain, r.root}
		sides := []string{"b/", "b/", "g/", "", ""}
		for owner := range users {
			r.must(r.grant(users[owner], id))
			for u, ctx := range users {
				want := rpctypes.ErrGRPCLeaseNotFound
				if sides[u] == sides[owner] || ctx == r.root {
					want = nil
				} else if err := r.revoke(ctx, id); !same(err, want) {
					t.Fatalf("user %d revokes the lease of user %d: %v", u, owner, err)
				}
				for _, c := range calls {
					if err := c.do(ctx, r.at(u), id); status.Convert(err).Message() != status.Convert(want).Message() {
						t.Errorf("%s of user %d with the lease of user %d: %v, want %v", c.name, u, owner, err, want)
					}
				}
				r.must(errorOf(r.at(u).kv().Txn(ctx, &pb.TxnRequest{Success: leasedPuts(0, "c"), Failure: leasedPuts(id, "a", "z")})))
				if err := r.grant(ctx, id); !same(err, rpctypes.ErrGRPCLeaseExist) {
					t.Errorf("user %d grants an ID that is in use: %v", u, err)
				}
			}
			r.must(r.revoke(users[owner], id))
		}
	})
}

// TestLeaseIDChangesHands: writes that were checked against their own lease, or against none, race with another tenant's
// grant of the same ID.
func TestLeaseIDChangesHands(t *testing.T) {
	longtest.Skip(t)
	withOwners(t, func(t *testing.T, r *ownerRig) {
		rng := rand.New(rand.NewPCG(r.Seed(), 0))
		r.SlowNetwork(3, 30*time.Millisecond) // separates the checks of its clients from their writes
		for id := int64(1); id <= 24; id++ {
			own := id%4 > 0
			if own {
				r.must(r.grant(r.blue, id))
			}
			var wg sync.WaitGroup
			for i := range 8 {
				delay := time.Duration(rng.Int64N(int64(100 * time.Millisecond)))
				wg.Go(func() {
					time.Sleep(delay)
					if err := leaseCalls("")[i%2].do(r.blue, r.at(i/2), id); err != nil && !same(err, rpctypes.ErrGRPCLeaseNotFound) {
						t.Error(err)
					}
				})
			}
			if time.Sleep(50 * time.Millisecond); own {
				r.must(r.revoke(r.blue, id))
			}
			r.must(r.grant(r.green, id))
			wg.Wait()
			resp, err := r.at(3).lease().LeaseTimeToLive(r.root, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
			if err != nil || len(resp.Keys) > 0 {
				t.Fatalf("the new owner's lease has the keys %q; %v", resp.GetKeys(), err)
			}
		}
	})
}

// TestLeasePins: a pin holds on every route of a write, and only for its own member of a batch.
func TestLeasePins(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1})
		c.must(c.Split(1, "m"))
		time.Sleep(3 * time.Second)
		id := c.grantWithKey(7, 600)
		var wg sync.WaitGroup
		for i := range 96 {
			wg.Go(func() {
				pins, keys := []leaseowner.Pins{nil, {id: 0}, {id: 1}}[i%3], []string{"a", "z"}[:1+i/12%2]
				_, err := c.Node(1+i%4).KV().Txn(leaseowner.WithPins(t.Context(), pins), &pb.TxnRequest{Success: leasedPuts(id, keys...)})
				if pins == nil && err != nil || pins != nil && !same(err, rpctypes.ErrGRPCLeaseNotFound) {
					t.Errorf("node %d, keys %v, pins %v: %v", 1+i%4, keys, pins, err)
				}
			})
		}
		wg.Wait()
	})
}

// TestLeaseQuota: the limit is exact in one range, and holds after a split and restarts. Status reports it, and root can
// remove the leases after their user.
func TestLeaseQuota(t *testing.T) {
	withOwners(t, func(t *testing.T, r *ownerRig) {
		q := quota.Quota{User: "u3", Leases: 6}
		r.must(errorOf(r.at(0).admin().SettingPut(r.root, &pontoonpb.SettingRecord{Name: q.Setting(), Value: q.Value()})))
		time.Sleep(3 * time.Second)
		full := func(when string) {
			for _, id := range []int64{1, 99} {
				if err := r.grant(r.plain, id); status.Code(err) != codes.ResourceExhausted {
					t.Fatalf("%s: %v", when, err)
				}
			}
		}
		for id := range int64(6) {
			r.must(r.grant(r.plain, 10+id))
		}
		full("at the limit")
		r.must(errors.Join(r.grant(r.green, 20), r.revoke(r.plain, 10)))
		time.Sleep(6 * time.Second)
		r.must(splitLeases(r.Node(1), 13))
		r.must(r.grant(r.plain, 16)) // the report of the old range must not count too
		time.Sleep(6 * time.Second)
		full("after a split")
		r.must(r.revoke(r.plain, 16))
		for i := 1; i <= r.Size(); i++ {
			r.Kill(i)
			r.Restart(i)
		}
		r.Eventually(time.Minute, "the first grant", func() error { return r.grant(r.plain, 16) })
		time.Sleep(15 * time.Second)
		full("after a restart")
		o, err := r.at(0).admin().Overview(r.root, &pontoonpb.OverviewRequest{})
		if !slices.ContainsFunc(o.GetWarnings(), func(p *pontoonpb.Problem) bool { return p.Kind == "quota-full" }) {
			t.Errorf("warnings: %v; %v", o.GetWarnings(), err)
		}

		r.must(errorOf(pb.NewAuthClient(r.at(0)).UserDelete(r.root, &pb.AuthUserDeleteRequest{Name: q.User})))
		filter, owners := &pontoonpb.LeaseFilter{User: q.User}, pontoonpb.NewLeaseOwnersClient(r.at(3))
		if _, err := owners.RevokeOwned(r.root, &pontoonpb.RevokeOwnedRequest{Id: 20, Filter: filter}); !same(err, rpctypes.ErrGRPCLeaseNotFound) {
			t.Errorf("revoking the lease of another user: %v", err)
		}
		r.must(eachOwned(r.root, r.at(3), filter, func(l *pontoonpb.OwnedLease) {
			r.must(errorOf(owners.RevokeOwned(r.root, &pontoonpb.RevokeOwnedRequest{Id: l.Id, Filter: filter})))
		}))
		left := ""
		r.must(eachOwned(r.root, r.at(3), nil, func(l *pontoonpb.OwnedLease) { left += fmt.Sprint(l.Id, leaseowner.FromProto(l.Owner)) }))
		if left != "20 {u2 g/}" {
			t.Errorf("the remaining leases are %s", left)
		}
	})
}

// TestOwnersSurviveRecovery: the lease range is recovered from a single replica.
func TestOwnersSurviveRecovery(t *testing.T) {
	withOwners(t, func(t *testing.T, r *ownerRig) {
		r.must(r.grant(r.blue, 7))
		time.Sleep(time.Second)
		holders := r.holders(1, "")
		r.lose(holders[1:]...)
		time.Sleep(noticed)
		r.must(errorOf(r.tryRecover(auth.AsNode(t.Context()), holders[0])))
		var owner leaseowner.Owner
		r.Eventually(time.Minute, "the leases are listed", func() error {
			e := r.at(holders[0] - 1)
			login, err := pb.NewAuthClient(e).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: "root", Password: "r"})
			if err != nil {
				return err
			}
			return eachOwned(withToken(t.Context(), login.Token), e, nil, func(l *pontoonpb.OwnedLease) { owner = leaseowner.FromProto(l.Owner) })
		})
		if owner != (leaseowner.Owner{User: "u0", Namespace: "b/"}) {
			t.Errorf("the owner is %v", owner)
		}
	})
}

func eachOwned(ctx context.Context, e endpoint, filter leaseowner.Filter, f func(*pontoonpb.OwnedLease)) error {
	for after := int64(0); ; {
		resp, err := pontoonpb.NewLeaseOwnersClient(e).ListOwned(ctx, &pontoonpb.ListOwnedRequest{Filter: filter, After: after})
		if len(resp.GetLeases()) == 0 {
			return err
		}
		for _, l := range resp.Leases {
			f(l)
			after = l.Id
		}
	}
}
