package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// adopt uses the server's part of pontoon adopt during the faults: it skips revisions, keeps a prefix closed, and
// shortens the TTL of a held lease, which must survive the revocations of another with its ID. Other held leases are revoked.
func (r *swarmRun) adopt() {
	const prefix, id, ttl = "adopted/", 0xad0b7, 1_000_000
	r.mustPutSetting(gate.ClosedSetting+"swarm", closedPrefix(prefix))
	r.expect(servedWithin, "a lease is held", func(ctx context.Context) error {
		_, err := r.at(r.anyNode()).lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: gate.HeldTTLMin})
		if same(err, rpctypes.ErrGRPCLeaseExist) {
			return nil
		}
		return err
	})
	released := false
	r.every(5*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		if choice := rng.IntN(5); choice < 2 {
			_ = r.putSetting(ctx, n, gate.RevisionSetting, fmt.Append(nil, r.w.seen()+1e11))
		} else if choice == 2 {
			_ = r.putSetting(ctx, n, gate.ReleaseSetting, revocationOf(id, gate.HeldTTLMin+1))
		} else if !released {
			released = r.putSetting(ctx, n, gate.ReleaseSetting, releaseOf(id, ttl)) == nil
		} else if l, err := r.at(n).lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id}); err == nil && (l.GrantedTTL != ttl || l.TTL > ttl) {
			r.errorf("the released lease is %v", l)
		}
	})
	r.revokeHeldLeases(id + 1)
	r.fenceAndCreate()
	r.sendStaleTokens()
	r.hideCopies()
	r.atEnd = append(r.atEnd, func() {
		r.expect(servedWithin, "the prefix is closed", func(ctx context.Context) error {
			for _, id := range []int64{id, id + 1} {
				_, _ = r.at(r.anyNode()).lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
			}
			return wantClosed(r.at(r.anyNode()).kv().DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(prefix)}))
		})
	})
}

// revokeHeldLeases grants and revokes one lease again and again, each time with the next held TTL, as an adoption does.
func (r *swarmRun) revokeHeldLeases(id int64) {
	ttl := int64(gate.HeldTTLMin)
	r.every(5*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		ttl++
		leases := r.at(n).lease()
		_, _ = leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl}) // an earlier one may still exist
		held, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
		if err != nil || held.GrantedTTL == 0 || r.putSetting(ctx, n, gate.ReleaseSetting, revocationOf(id, held.GrantedTTL)) != nil {
			return
		}
		if l, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id}); err == nil && l.GrantedTTL == held.GrantedTTL {
			r.errorf("the revoked lease is %v", l)
		}
	})
}

func closedPrefix(prefix string) []byte {
	value, _ := json.Marshal([]gate.Span{gate.Prefix(prefix)})
	return value
}

func releaseOf(id, ttl int64) []byte {
	value, _ := json.Marshal(gate.Release{Leases: []gate.Hold{{ID: id, HeldTTL: gate.HeldTTLMin, TTL: ttl}}})
	return value
}

func revocationOf(id, heldTTL int64) []byte {
	value, _ := json.Marshal(gate.Release{Leases: []gate.Hold{{ID: id, HeldTTL: heldTTL}}, Revoke: true})
	return value
}

func wantClosed(_ any, err error) error {
	if status.Code(err) == codes.FailedPrecondition {
		return nil
	}
	return fmt.Errorf("a write to a closed prefix returns %v", err)
}

// adopting runs a test on four nodes with client ports.
func adopting(t *testing.T, test func(c *Cluster, at func(int) endpoint, set func(string, []byte))) {
	bubble(t, func(t *testing.T) {
		ports := &clientPorts{byNode: map[int]clientPort{}}
		t.Cleanup(ports.close)
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: 1, Configure: ports.listen})
		at := func(i int) endpoint { return endpoint{c.Node(i), ports} }
		test(c, at, func(name string, value []byte) {
			c.must(errorOf(at(4).admin().SettingPut(t.Context(), &pontoonpb.SettingRecord{Name: name, Value: value})))
		})
	})
}

func TestClosedPrefix(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		put := func(i int, key string) (any, error) {
			return at(i).kv().Put(c.t.Context(), &pb.PutRequest{Key: []byte(key)})
		}
		set(gate.ClosedSetting+"a", closedPrefix("a/"))
		time.Sleep(3 * time.Second)
		for i := 1; i <= 4; i++ {
			c.must(errorOf(put(i, "a0"))) // caches the route for the fast path
			c.must(wantClosed(put(i, "a/1")))
		}
		set(gate.ClosedSetting+"a", nil)
		for i := 1; i <= 4; i++ {
			c.must(errorOf(put(i, "a/1")))
		}
	})
}

// Root may read around and within a whole copy, but not in order to pass it on.
func TestCopierReadsNoCopy(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		read := func(ctx context.Context, key, end string) (any, error) {
			op := &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}}
			return at(4).kv().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: op}}})
		}
		set(gate.ClosedSetting+"a", closedPrefix("a/"))
		time.Sleep(gate.RecentFor + time.Second)
		copier := gate.AsCopier(c.t.Context())
		c.must(errorOf(read(c.t.Context(), "a", "b")))
		c.must(wantClosed(read(copier, "a", "b")))
		c.must(errorOf(read(copier, "a0", "b")))
		set(gate.ClosedSetting+"a", nil)
		c.must(errorOf(read(copier, "a", "b")))
	})
}

// A node is cut off while a copy begins, and has the first keys before its next report.
func TestReconnectedNodeHidesCopy(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		ctx, away := c.t.Context(), c.Sequencer()%3+1
		c.must(errorOf(at(away).kv().Range(ctx, &pb.RangeRequest{Key: []byte("a/1")})))
		c.Isolate(away)
		time.Sleep(5 * time.Second)
		set(gate.ClosedSetting+"a", closedPrefix("a/"))
		set(gate.PartialSetting+"a", []byte(gate.PartialValue))
		time.Sleep(gate.RecentFor + time.Second)
		copied := []*pb.RequestOp{adopterPut(gate.StatePrefix+"test", nil), adopterPut("a/1", nil)}
		c.must(errorOf(at(4).kv().Txn(ctx, &pb.TxnRequest{Success: copied})))
		c.must(errorOf(at(4).kv().Range(gate.AsAdopter(ctx), &pb.RangeRequest{Key: []byte("a/1")})))
		c.HealNetwork()
		for range 100 {
			if resp, err := at(away).kv().Range(ctx, &pb.RangeRequest{Key: []byte("a/1"), Serializable: true}); len(resp.GetKvs()) > 0 {
				c.t.Fatalf("the node returns %v, %v", resp, err)
			}
			time.Sleep(30 * time.Millisecond)
		}
		c.must(wantClosed(at(away).kv().Range(ctx, &pb.RangeRequest{Key: []byte("a/1")})))
		set(gate.PartialSetting+"a", nil)
		c.must(errorOf(at(away).kv().Range(ctx, &pb.RangeRequest{Key: []byte("a/1")})))
	})
}

func TestFencingTokenOnlyForClosedPrefix(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, _ func(string, []byte)) {
		put := func(name string, value []byte, token uint64) error {
			return errorOf(at(4).admin().SettingPut(c.t.Context(), &pontoonpb.SettingRecord{Name: name, Value: value, FencingToken: token}))
		}
		const closed = gate.ClosedSetting + "a"
		c.must(put(closed, closedPrefix("a/"), 2))
		if err := put(closed, nil, 1); !errors.Is(err, gate.ErrStaleToken) {
			c.t.Errorf("a stale removal returns %v", err)
		}
		for name, value := range map[string][]byte{"balance": nil, gate.FenceSetting + "a": nil, closed: []byte("x")} {
			if err := put(name, value, 3); status.Code(err) != codes.InvalidArgument {
				c.t.Errorf("%s=%s with a token returns %v", name, value, err)
			}
		}
	})
}

func TestSkipRevisionsFailsNoRequest(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		const least = 200_000_000_000
		var wg sync.WaitGroup
		for i := range 12 {
			txn := &pb.TxnRequest{}
			for _, prefix := range []string{"a", "z"}[:1+i/8] {
				txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, prefix, i)}}})
			}
			wg.Go(func() {
				for began := time.Now(); ; {
					resp, err := at(1+i%4).kv().Txn(c.t.Context(), txn)
					if err != nil || time.Since(began) > time.Second {
						c.t.Errorf("a write returns %v, %v after %v", resp, err, time.Since(began))
					}
					if c.t.Failed() || resp.Header.Revision > least {
						return
					}
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		set(gate.RevisionSetting, fmt.Append(nil, int64(least)))
		wg.Wait()
	})
}

func TestReleaseHeldLeases(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		expect := func(id, want int64) {
			c.t.Helper()
			if l, err := at(2).lease().LeaseTimeToLive(c.t.Context(), &pb.LeaseTimeToLiveRequest{ID: id}); err != nil || l.GrantedTTL != want {
				c.t.Fatalf("lease %d is %v, %v, expected a TTL of %d", id, l, err, want)
			}
		}
		for id, ttl := range []int64{gate.HeldTTLMin, gate.HeldTTLMin, gate.HeldTTLMin + 1} {
			c.must(errorOf(at(1).lease().LeaseGrant(c.t.Context(), &pb.LeaseGrantRequest{ID: int64(id + 1), TTL: ttl})))
		}
		time.Sleep(5 * time.Second)
		for id, ttl := range []int64{4, 600, 4, 600} {
			set(gate.ReleaseSetting, releaseOf(int64(id+1), ttl))
		}
		time.Sleep(3 * time.Second)
		expect(1, 4)
		time.Sleep(2 * time.Second)
		expect(1, 0)
		for i := 1; i <= 4; i++ {
			c.PowerOff(i)
		}
		c.Heal()
		c.AwaitReady(time.Minute)
		expect(2, 600)
		expect(3, gate.HeldTTLMin+1) // another adoption's
		expect(4, 0)
		for id := range int64(4) {
			set(gate.ReleaseSetting, revocationOf(id+1, gate.HeldTTLMin))
		}
		expect(2, 600)
		expect(3, gate.HeldTTLMin+1)
		set(gate.ReleaseSetting, revocationOf(3, gate.HeldTTLMin+1))
		expect(3, 0)
	})
}

func TestFenceOfMovedPrefix(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		ctx, put := c.t.Context(), &pb.PutRequest{Key: []byte("moved/1/")}
		time.Sleep(3 * time.Second)
		if wrong, err := fenceUnderWriters(ctx, at(4), []endpoint{at(1), at(2), at(3), at(4)}, 1); wrong != "" || err != nil {
			c.t.Fatal(wrong, err)
		}
		c.must(wantClosed(at(1).kv().Put(ctx, put)))
		set(gate.FenceSetting+"1", nil)
		c.must(errorOf(at(1).kv().Put(ctx, put)))
		c.PowerOff(4)
		time.Sleep(10 * time.Second)
		if _, err := at(1).admin().SettingPut(ctx, fenceOf("2", "moved/")); !strings.Contains(fmt.Sprint(err), "has not confirmed") {
			c.t.Errorf("a fence without a node returns %v", err)
		}
	})
}

// withoutCatalog is a transport whose calls to the catalog fail while its node's index is in victim.
type withoutCatalog struct {
	node.PeerTransport
	index  int64
	victim *atomic.Int64
}

func (t withoutCatalog) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	if m == transport.MethodPlacement && t.victim.Load() == t.index {
		done(nil, transport.ErrNotSent)
		return
	}
	t.PeerTransport.Go(ctx, to, m, payload, done)
}

// A node that can read only its own, stale copy of the catalog would confirm a fence that it does not know. The cut
// would then lose the writes that it acknowledges.
func TestStaleCatalogConfirmsNoFence(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var victim atomic.Int64
		ports := &clientPorts{byNode: map[int]clientPort{}}
		t.Cleanup(ports.close)
		c := New(t, Options{Seed: 1, Nodes: 3, Configure: func(i int, cfg *node.Config) {
			ports.listen(i, cfg)
			open := cfg.Transport
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := open(p)
				return withoutCatalog{inner, int64(i), &victim}, err
			}
		}})
		time.Sleep(3 * time.Second)
		leader, stale := endpoint{c.Node(c.Sequencer()), ports}, endpoint{c.Node(c.Sequencer()%3 + 1), ports}
		c.net.MuteRange(leader.n.id, stale.n.id, ids.PlacementRange)
		victim.Store(int64(stale.n.index))
		if _, err := leader.admin().SettingPut(t.Context(), fenceOf("1", "moved/")); !strings.Contains(fmt.Sprint(err), "has not confirmed") {
			t.Errorf("the fence returns %v", err)
		}
		for _, linearizable := range []bool{false, true} {
			if _, err := stale.admin().Settings(t.Context(), &pontoonpb.SettingsRequest{Linearizable: linearizable}); (err != nil) != linearizable {
				t.Errorf("a read of the settings with linearizable=%t returns %v", linearizable, err)
			}
		}
		victim.Store(0)
		c.must(errorOf(leader.admin().SettingPut(t.Context(), fenceOf("1", "moved/"))))
		c.must(wantClosed(stale.kv().Put(t.Context(), &pb.PutRequest{Key: []byte("moved/1")})))
	})
}

func TestAdopterTransactions(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		set(gate.ClosedSetting+"a", closedPrefix("adopted/"))
		time.Sleep(3 * time.Second)
		for i := 1; i <= 4; i++ {
			c.SlowDisk(i, 10*time.Millisecond)
		}
		var took [3]time.Duration
		for round, keys := range []int{1, 1, 60} { // the first fills the caches
			began := time.Now()
			if wrong, err := createInSeries(c.t.Context(), at(4), round, keys); wrong != "" || err != nil {
				c.t.Fatal(wrong, err)
			}
			took[round] = time.Since(began)
		}
		if c.t.Log("the series take", took); took[2] > 10*took[1] {
			c.t.Error("the steps of a series are not pipelined")
		}
		largest := []*pb.RequestOp{adopterPut(gate.StatePrefix+"test", make([]byte, 30<<10)), adopterPut("adopted/large", make([]byte, 3<<19))}
		c.must(errorOf(at(4).kv().Txn(c.t.Context(), &pb.TxnRequest{Success: largest})))
	})
}

func TestStandbyBehindIsProblem(t *testing.T) {
	adopting(t, func(c *Cluster, at func(int) endpoint, set func(string, []byte)) {
		rec, _ := json.Marshal(adopt.Record{Name: "a", Phase: adopt.Following, CaughtUp: time.Now(), Updated: time.Now()})
		c.must(errorOf(at(4).kv().Put(c.t.Context(), &pb.PutRequest{Key: []byte(adopt.RecordPrefix + "a"), Value: rec})))
		set(gate.ClosedSetting+"a", closedPrefix("a/"))
		for _, want := range []bool{false, true} {
			time.Sleep(35 * time.Second)
			o, err := at(4).admin().Overview(c.t.Context(), &pontoonpb.OverviewRequest{})
			if c.must(err); strings.Contains(fmt.Sprint(o.Problems), "adoption-behind") != want {
				c.t.Errorf("the problems are %v, expected the adoption: %v", o.Problems, want)
			}
		}
	})
}
