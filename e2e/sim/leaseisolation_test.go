package sim

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

// leaseRig is a cluster of seven nodes in which only the test moves ranges. They start on nodes 1 to 3. A range that is
// moved aside loses quorum with nodes 6 and 7, and no other range does.
type leaseRig struct {
	*Cluster
	cl  *clientv3.Client
	ctx context.Context
}

func withLeaseRig(t *testing.T, test func(*testing.T, *leaseRig)) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 7, Splits: -1, Drift: -1, Configure: manualPlacement})
		r := &leaseRig{c, c.Client(1, nil), t.Context()}
		defer r.cl.Close()
		r.place(ids.LeaseKey(1), 1, 2, 3)
		r.place(ids.UserSpace.Start, 1, 2, 3)
		test(t, r)
	})
}

// place moves the range of an addressed key to some nodes.
func (r *leaseRig) place(key []byte, nodes ...int) {
	var wanted []ids.NodeID
	for _, i := range nodes {
		wanted = append(wanted, r.Node(i).id)
	}
	r.Eventually(2*time.Minute, "the range moves", func() error {
		time.Sleep(300 * time.Millisecond)
		return r.eachRange(1, func(d *ids.Descriptor) error {
			if !d.Span.Contains(key) || moveToward(r.Node(1), d, wanted) && len(d.Replicas) == len(wanted) {
				return nil
			}
			r.Transfer(d.ID, r.indexes(replicaNodes(d))[0]) // a leader cannot remove itself
			return fmt.Errorf("it has the replicas %v", d.Replicas)
		})
	})
}

// moveAside moves the keys that start with "m" aside.
func (r *leaseRig) moveAside() {
	r.must(r.Split(1, "m"))
	r.Eventually(10*time.Second, "the second split", func() error { return r.Split(1, "n") })
	r.place(ids.UserKey([]byte("m")), 5, 6, 7)
}

func (r *leaseRig) failAside() { r.Kill(6); r.Kill(7) }

// lease grants a lease, and attaches keys in one transaction, which registers one span around all of them.
func (r *leaseRig) lease(id, ttl int64, keys ...string) clientv3.LeaseID {
	granted, err := r.Node(1).Lease().LeaseGrant(r.ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
	r.must(err)
	var puts []clientv3.Op
	for _, key := range keys {
		puts = append(puts, clientv3.OpPut(key, "", clientv3.WithLease(clientv3.LeaseID(granted.ID))))
	}
	r.must(errorOf(r.cl.Txn(r.ctx).Then(puts...).Commit()))
	return clientv3.LeaseID(granted.ID)
}

func (r *leaseRig) expectKeys(within time.Duration, prefix string, want int64) {
	r.t.Helper()
	r.Eventually(within, fmt.Sprintf("%d keys start with %s", want, prefix), func() error {
		resp, err := r.cl.Get(auth.AsNode(r.ctx), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && resp.Count != want {
			return fmt.Errorf("there are %d", resp.Count)
		}
		return err
	})
}

// many calls f concurrently for 1 to n.
func (*leaseRig) many(n int64, f func(i int64)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i + 1) })
	}
	wg.Wait()
}

// renew tries to renew a lease every second or two, and never gives up.
func (r *leaseRig) renew(ctx context.Context, through int, id clientv3.LeaseID) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, time.Second) {
			once, cancel := context.WithTimeout(ctx, time.Second)
			if s, err := r.Node(through).KeepAlive(once); err == nil && s.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}) == nil {
				_, _ = s.Recv()
			}
			cancel()
		}
	})
	return func() { cancel(); wg.Wait() }
}

// TestLeaseTimersWithoutSequencer: the lease range keeps its leader, but is cut off from the sequencer and the client.
func TestLeaseTimersWithoutSequencer(t *testing.T) {
	withLeaseRig(t, func(_ *testing.T, r *leaseRig) {
		r.place(ids.LeaseKey(1), 5, 6, 7)
		defer r.renew(r.ctx, 1, r.lease(0, 5, "renewed"))()
		r.lease(0, 5, "abandoned")
		for range 3 {
			r.Partition([]int{5, 6, 7})
			time.Sleep(7 * time.Second)
			r.Heal()
			time.Sleep(4 * time.Second)
		}
		r.expectKeys(time.Second, "abandoned", 0)
		r.expectKeys(time.Second, "renewed", 1)
	})
}

// TestLeaseInSleepingRanges: probes and sweeps wake no range, and a lease survives the followers of its sleeping range.
func TestLeaseInSleepingRanges(t *testing.T) {
	withLeaseRig(t, func(t *testing.T, r *leaseRig) {
		r.place(ids.LeaseKey(1), 5, 6, 7)
		r.Transfer(ids.SystemRange, 5)
		// Replica checks wake ranges every ten seconds, so observe between two of them.
		time.Sleep(time.Until(time.Now().Truncate(10 * time.Second).Add(11 * time.Second)))
		id := r.lease(0, 10, "a")
		time.Sleep(3 * time.Second)
		for range 100 {
			for _, in := range []ids.RangeID{ids.SystemRange, ids.FirstUserRange} {
				if !leadersOn(r.Node(r.Leader(in)))[in].asleep {
					t.Fatalf("range %d is awake", in)
				}
			}
			time.Sleep(23 * time.Millisecond)
		}
		r.failAside()
		defer r.renew(r.ctx, 1, id)()
		time.Sleep(15 * time.Second)
		r.Heal()
		time.Sleep(5 * time.Second)
		r.expectKeys(time.Second, "a", 1)
	})
}

// TestLeaseNeedsOnlyRangesOfItsKeys: leases are listed, revoked and expired without a range that their spans once overlapped.
func TestLeaseNeedsOnlyRangesOfItsKeys(t *testing.T) {
	withLeaseRig(t, func(t *testing.T, r *leaseRig) {
		keys := map[clientv3.LeaseID]int{r.lease(0, 600, "a/single"): 1, r.lease(0, 600, "a/both", "z/both"): 2}
		keys[r.lease(0, 600, "a/before", "m/before")] = 1
		r.lease(0, 20, "a/expires", "z/expires")
		r.moveAside()
		keys[r.lease(0, 600, "a/after", "m/after")] = 1
		r.must(errorOf(r.cl.Delete(r.ctx, "m/", clientv3.WithPrefix())))
		time.Sleep(3 * time.Second)
		r.failAside()
		for id, want := range keys {
			if resp, err := r.cl.TimeToLive(r.ctx, id, clientv3.WithAttachedKeys()); err != nil || len(resp.Keys) != want {
				t.Fatalf("got %v, %v; want %d keys", resp, err, want)
			}
			r.must(errorOf(r.cl.Revoke(r.ctx, id)))
		}
		r.expectKeys(20*time.Second, "a/", 0)
		r.expectKeys(time.Second, "z/", 0)
	})
}

// TestStuckLeasesDelayNoOthers: more leases than there are slots wait for a user range, and as many for a lease range.
func TestStuckLeasesDelayNoOthers(t *testing.T) {
	withLeaseRig(t, func(_ *testing.T, r *leaseRig) {
		const stuck, middle = 1300, 1 << 62
		r.moveAside()
		r.must(splitLeases(r.Node(1), middle))
		r.place(ids.LeaseKey(middle), 5, 6, 7)
		r.many(stuck, func(i int64) {
			r.lease(i, 3, fmt.Sprint("m/", i))
			r.must(errorOf(r.cl.KeepAlive(r.ctx, r.lease(middle+i, 9))))
		})
		r.must(errorOf(r.cl.KeepAlive(r.ctx, r.lease(-1, 3, "a/renewed"))))
		r.failAside()
		time.Sleep(9 * time.Second)
		r.lease(-2, 2, "a/lock")
		r.expectKeys(3*time.Second, "a/lock", 0)
		r.expectKeys(time.Second, "a/renewed", 1)
		r.Heal()
		r.expectKeys(20*time.Second, "m/", 0)
	})
}

// TestRecoveryScansLeaseIndex: a recovered range has missed the revocation of a lease that it has no registration of.
func TestRecoveryScansLeaseIndex(t *testing.T) {
	withLeaseRig(t, func(_ *testing.T, r *leaseRig) {
		revoked := r.lease(0, 600, "a/revoked", "m/revoked")
		r.lease(0, 600, "a/alive", "m/alive")
		r.moveAside()
		time.Sleep(time.Second)
		r.Kill(5)
		time.Sleep(3 * time.Second)
		r.must(errorOf(r.cl.Revoke(r.ctx, revoked)))
		time.Sleep(time.Second)
		r.lose(6, 7)
		r.Restart(5)
		time.Sleep(noticed)
		r.mustRecoverPartial(1)
		r.expectKeys(time.Second, "m/revoked", 0)
		r.expectKeys(time.Second, "m/alive", 1)
	})
}

// admittedStream stands for the pass that the server gives a client's stream.
type admittedStream struct{}

func (admittedStream) Version() uint64                     { return 0 }
func (admittedStream) Renew(context.Context, uint64) error { return nil }

// TestRenewalWaitsForPermissionCheck: a lease lives on while its client's permission depends on an unavailable range.
func TestRenewalWaitsForPermissionCheck(t *testing.T) {
	withLeaseRig(t, func(_ *testing.T, r *leaseRig) {
		r.moveAside()
		id, forbidden := r.lease(0, 6, "m/1", "m/3"), r.lease(0, 6, "a/forbidden")
		user := r.addWorkers(1)[0]
		r.changeAuth(0, func(ctx context.Context, a pb.AuthServer) error {
			for _, key := range []string{"m/1", "m/3"} {
				perm := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key)}
				r.must(errorOf(a.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: user.role, Perm: perm})))
			}
			return errorOf(a.RoleRevokePermission(ctx, &pb.AuthRoleRevokePermissionRequest{Role: user.role, Key: []byte{0}, RangeEnd: []byte{0}}))
		})
		ctx := &auth.PassContext{
			Context: metadata.NewIncomingContext(r.ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, user.token)), Pass: admittedStream{},
		}
		r.failAside()
		defer r.renew(ctx, 1, id)()
		defer r.renew(ctx, 1, forbidden)()
		time.Sleep(12 * time.Second)
		r.expectKeys(time.Second, "a/forbidden", 0)
		r.Heal()
		time.Sleep(5 * time.Second)
		r.expectKeys(time.Second, "m/", 2)
	})
}
