package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

// shared is a node with little memory, and the users flood and quiet. All clients have the same address.
type shared struct {
	*served
	conns []*grpc.ClientConn
}

func withUsers(t *testing.T, test func(*shared)) {
	overBoth(t, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c, users := newFakeCluster(t, 1, "m"), guardtest.New(t)
			defer c.close()
			users.Grant("all", authpb.READWRITE, "a", "z")
			users.User("flood", "all")
			users.User("quiet", "all")
			users.Enable()
			store := users.Node()
			store.Follow()
			n := &shared{served: &served{fakeNode: c.nodes[1], t: t, pipe: gateway.NewPipeListener(nil)}}
			n.deps.Memory = budget.New(4 * mib)
			n.deps.Auth = &Auth{Store: store, Tokens: guardtest.Tokens(t), Passwords: guardtest.Passwords()}
			n.deps.Quotas = &quota.Table{}
			var err error
			if n.s, err = NewServer(serving(ServerConfig{GRPCGo: grpcGo}), n.open(t, Config{})); err != nil {
				t.Fatal(err)
			}
			n.wg.Go(func() { _ = n.s.Serve(n.pipe) })
			defer n.wg.Wait()
			defer n.s.Close()
			defer func() {
				for _, c := range n.conns {
					_ = c.Close()
				}
				time.Sleep(10 * time.Second)
				n.atRest()
			}()
			test(n)
		})
	})
}

func (n *shared) connect() *grpc.ClientConn {
	c := n.dial()
	c.Connect()
	n.conns = append(n.conns, c)
	return c
}

func (n *shared) login(user string) (context.Context, *grpc.ClientConn) {
	n.t.Helper()
	c := n.connect()
	resp, err := pb.NewAuthClient(c).Authenticate(n.t.Context(), &pb.AuthenticateRequest{Name: user, Password: user})
	if err != nil {
		n.t.Fatalf("login of %s: %v", user, err)
	}
	return metadata.AppendToOutgoingContext(n.t.Context(), rpctypes.TokenFieldNameGRPC, resp.Token), c
}

// exhaust repeats open until it is rejected for lack of memory.
func (n *shared) exhaust(open func() error) {
	n.t.Helper()
	var err error
	for i := 0; err == nil && i < 100; i++ {
		err = open()
		synctest.Wait()
	}
	n.wantRemedy("at the limit", err)
}

func (n *shared) getAs(user string) error {
	ctx, c := n.login(user)
	_, err := pb.NewKVClient(c).Range(ctx, get("a"))
	return err
}

func TestUsersShareConnections(t *testing.T) {
	withUsers(t, func(n *shared) {
		n.exhaust(func() error { return n.getAs("flood") })
		all := n.deps.Memory.Holders(budget.Connections)["flood"]
		ctx, c := n.login("flood")
		if _, err := pb.NewClusterClient(c).MemberList(ctx, &pb.MemberListRequest{}); err != nil {
			n.t.Errorf("a vital call above the share: %v", err)
		}
		for range 140 { // more than are served provisionally
			n.connect()
		}
		synctest.Wait()
		n.exhaust(func() error { return n.getAs("quiet") })
		time.Sleep(time.Minute)
		if held := n.deps.Memory.Holders(budget.Connections); held["quiet"] != all/2 || held["flood"] != all-all/2 {
			n.t.Errorf("%d connections are divided as %v", all, held)
		}

		token, _ := n.deps.Auth.Tokens.Issue(n.deps.Auth.Store.Copy(), "root")
		req, _ := http.NewRequest(http.MethodPost, "http://node/v3/kv/range", strings.NewReader(`{"key":"YQ=="}`))
		req.Header.Set("Authorization", token)
		resp, err := (&http.Transport{DialContext: n.dialNet, DisableKeepAlives: true}).RoundTrip(req)
		if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusOK {
			n.t.Errorf("a third user, in JSON: %v, %v", resp, err)
		}
	})
}

// etcd's client logs in again only after certain errors, and only then can its connection be admitted.
func TestFullNodeReportsExpiredToken(t *testing.T) {
	withUsers(t, func(n *shared) {
		ctx, c := n.login("quiet")
		_ = c.Close()
		time.Sleep(time.Hour)
		n.exhaust(func() error { return n.getAs("flood") })
		if _, err := pb.NewKVClient(n.connect()).Range(ctx, get("a")); !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
			n.t.Errorf("a call with an expired token: %v", err)
		}
	})
}

func TestConnectionsOverQuotaEvictNothing(t *testing.T) {
	withUsers(t, func(n *shared) {
		q := quota.Quota{User: "quiet", Connections: 1}
		n.deps.Quotas.Update(&pontoonpb.PlacementReply{
			QuotaDigest: n.deps.Quotas.Digest() + 1,
			Quotas:      []*pontoonpb.QuotaState{{Quota: q.Setting(), Limits: q.Value()}},
		})
		if err := n.getAs("quiet"); err != nil {
			n.t.Fatal(err)
		}
		n.exhaust(func() error { return n.getAs("flood") })
		before := n.deps.Memory.Holders(budget.Connections)
		for range 4 {
			if err := n.getAs("quiet"); !strings.Contains(fmt.Sprint(err), "quota of 1 connections") {
				n.t.Errorf("a call above the quota: %v", err)
			}
		}
		time.Sleep(time.Minute)
		if after := n.deps.Memory.Holders(budget.Connections); !maps.Equal(before, after) {
			n.t.Errorf("the connections went from %v to %v", before, after)
		}
	})
}

func watchHealth(ctx context.Context, c *grpc.ClientConn) (healthpb.Health_WatchClient, error) {
	ss, err := healthpb.NewHealthClient(c).Watch(ctx, &healthpb.HealthCheckRequest{})
	if err == nil {
		_, err = ss.Recv()
	}
	return ss, err
}

func TestUsersShareStreams(t *testing.T) {
	withUsers(t, func(n *shared) {
		ctx, c := n.login("flood")
		var streams []healthpb.Health_WatchClient
		n.exhaust(func() error {
			ss, err := watchHealth(ctx, c)
			streams = append(streams, ss)
			return err
		})
		_, err := watchHealth(n.t.Context(), c)
		n.wantRemedy("an anonymous stream", err)
		if _, err := watchHealth(n.login("quiet")); err != nil {
			n.t.Fatalf("another user's stream: %v", err)
		}
		_, err = streams[len(streams)-2].Recv()
		n.wantRemedy("the newest stream", err)

		alive, _ := pb.NewLeaseClient(c).LeaseKeepAlive(ctx)
		_ = alive.Send(&pb.LeaseKeepAliveRequest{ID: 2}) // Recv reports a failure
		if _, err := alive.Recv(); !errors.Is(err, errOnlyRenews) {
			n.t.Errorf("a keep-alive stream has not reached its service: %v", err)
		}
	})
}

func TestEvictionEndsBlockedStream(t *testing.T) {
	withUsers(t, func(n *shared) {
		ctx, c := n.login("flood")
		n.exhaust(func() error {
			ss, _ := callspb.NewCallsClient(c).Carry(ctx) // its handler blocks in Recv
			_, err := ss.Recv()
			return err
		})
		if _, err := watchHealth(n.login("quiet")); err != nil {
			n.t.Error(err)
		}
		if time.Sleep(5 * time.Second); !n.deps.Memory.Has(budget.Streams, 0) {
			n.t.Error("streams still exceed their share")
		}
	})
}

// TestNewClientsArePaced: all clients share an address, as behind a proxy.
func TestNewClientsArePaced(t *testing.T) {
	defer cpu.Simulate(nil)
	withUsers(t, func(n *shared) {
		check := func(ctx context.Context, what, user string, clients int, paced bool) {
			begun := time.Now()
			for range clients {
				c := n.dial()
				if _, err := pb.NewAuthClient(c).Authenticate(ctx, &pb.AuthenticateRequest{Name: user, Password: user}); err != nil {
					n.t.Errorf("%s: %v", what, err)
				}
				_ = c.Close()
				synctest.Wait()
			}
			if took := time.Since(begun); took > 0 != paced {
				n.t.Errorf("%s: %d logins took %v", what, clients, took)
			}
		}
		expired, _ := n.login("flood")
		time.Sleep(time.Hour)
		ctx := n.t.Context()
		cpu.Simulate(func() (used, cpus float64) { return 1, 1 })
		check(ctx, "a flood", "flood", 70, true)
		check(expired, "clients of that user that reconnect", "flood", 5, false)
		check(ctx, "another user's apiserver", "quiet", 61, false)
		check(ctx, "root", "root", 70, false)
		cpu.Simulate(func() (used, cpus float64) { return 0, 1 })
		time.Sleep(5 * time.Second)
		check(ctx, "an unsaturated node", "flood", 70, false)
	})
}
