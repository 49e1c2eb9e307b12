package sim

// This file has the clients of TestSwarm that lack some permissions. Their keys are outside the ledger's.

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

func withToken(ctx context.Context, token string) context.Context {
	return metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, token))
}

// watchGuarded watches one key of revocations as its user. The watcher must get no write that began while the user had
// no role, until it has one again, and must then continue without a gap.
func (r *swarmRun) watchGuarded(user *worker) {
	const key = "a/guarded"
	var writtenIn sync.Map // the value of user.changes before each put, by the put's value
	r.every(time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		put := r.newPut(key, 0)
		writtenIn.Store(string(put.Value), user.changes.Load())
		_, _ = r.at(n).kv().Put(ctx, put)
	})
	session := func(s *WatchStream) {
		defer s.Close()
		s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}}
		for version := int64(0); ; {
			select {
			case <-s.Done():
				return
			case <-r.ctx.Done():
				return
			case resp := <-s.Responses:
				for _, ev := range resp.Events {
					if changes, ok := writtenIn.Load(string(ev.Kv.Value)); ok && judge(changes.(int64), user.changes.Load(), nil) != nil {
						r.errorf("node %d sends %v to a watcher whose role was revoked before the put", s.n.index, ev)
					}
					if version != 0 && ev.Kv.Version != version+1 {
						r.errorf("node %d sends %v after version %d", s.n.index, ev, version)
					}
					version = ev.Kv.Version
				}
				if resp.Canceled {
					return
				}
			}
		}
	}
	n := r.anyNode()
	r.wg.Go(func() {
		for clock.Sleep(r.ctx, 300*time.Millisecond) {
			if s, err := n.Watch(withToken(r.ctx, user.token)); err == nil {
				session(s)
			}
		}
	})
}

// addTenant adds a user that may use only the prefix "t/", and returns its token.
func (r *swarmRun) addTenant() string {
	const name = "tenant"
	var token atomic.Value
	r.c.changeAuth(0, func(ctx context.Context, a pb.AuthServer) error {
		prefix := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("t/"), RangeEnd: []byte("t0")}
		err := errors.Join(
			present(errorOf(a.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "p"}))),
			present(errorOf(a.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))),
			errorOf(a.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: prefix})),
			errorOf(a.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name})))
		resp, loginErr := a.Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: "p"})
		token.Store(resp.GetToken())
		return errors.Join(err, loginErr)
	})
	return token.Load().(string)
}

// startClient logs the tenant in on a new connection. A saturated node may delay that, but must not deny it.
func (r *swarmRun) startClient(ctx context.Context, n *Node, _ *rand.Rand) {
	if err := r.at(n).logIn(ctx, &pb.AuthenticateRequest{Name: "tenant", Password: "p"}); err != nil && !transient(err) {
		r.errorf("a new client of node %d failed to log in: %v", n.index, err)
	}
}

// guardLeases checks that a tenant may use a lease exactly if the lease's key is the tenant's.
func (r *swarmRun) guardLeases(token string) {
	r.every(1500*time.Millisecond, func(ctx context.Context, n *Node, rng *rand.Rand) {
		expires, leases := time.Now().Add(shortTTL*time.Second*95/100), r.at(n).lease()
		l, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: shortTTL})
		key := fmt.Sprint(oneOf(rng, "t/", "u/"), l.GetID())
		if err != nil || errorOf(r.at(n).kv().Put(ctx, r.newPut(key, l.ID))) != nil {
			return
		}
		ctx, own := withToken(ctx, token), strings.HasPrefix(key, "t/")
		check := func(what string, err error) {
			valid := transient(err) || same(err, rpctypes.ErrGRPCLeaseNotFound) || !own && same(err, rpctypes.ErrGRPCPermissionDenied)
			if err == nil {
				valid = own || time.Now().After(expires) // an expired lease has no keys to protect
			}
			if !valid {
				r.errorf("node %d answers the tenant's %s for the lease of %s with %v", n.index, what, key, err)
			}
		}
		if !own {
			check("LeaseLeases", errorOf(leases.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})))
		}
		var wg sync.WaitGroup
		wg.Go(func() { check("put", errorOf(r.at(n).kv().Put(ctx, r.newPut("t/second", l.ID)))) })
		wg.Go(func() {
			check("LeaseTimeToLive", errorOf(leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: l.ID, Keys: true})))
		})
		wg.Go(func() { check("LeaseKeepAlive", errorOf(r.at(n).keepAliveOnce(ctx, l.ID))) })
		wg.Wait()
		check("LeaseRevoke", errorOf(leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: l.ID})))
	})
}
