package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// Behaviour of etcd that its clients, its proxy and its integration tests rely on.

// createWatch creates a watcher on a stream, and fails unless it is accepted.
func createWatch(t *testing.T, s *WatchStream, key string, from int64) {
	t.Helper()
	create := &pb.WatchCreateRequest{Key: []byte(key), StartRevision: from}
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	if r := nextResponse(t, s); !r.Created || r.Canceled {
		t.Fatalf("watch of %s: %v", key, r)
	}
}

func nextResponse(t *testing.T, s *WatchStream) *pb.WatchResponse {
	t.Helper()
	select {
	case r := <-s.Responses:
		return r
	case <-s.Done():
		t.Fatal("the stream has ended")
	case <-time.After(20 * time.Second):
		t.Fatal("no response")
	}
	return nil
}

// TestMemberWithoutQuorum: the last member serves serializable reads and the history of a watch.
func TestMemberWithoutQuorum(t *testing.T) {
	for _, size := range []int{2, 3} {
		for _, survivor := range []int{1, size} {
			t.Run(fmt.Sprint(survivor, "of", size), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					c := New(t, Options{Seed: 1, Nodes: size, Splits: 3})
					rev := mustPut(t, c, survivor, Key(0), "v")
					time.Sleep(time.Second)
					for i := 1; i <= size; i++ {
						if i != survivor {
							c.Kill(i)
						}
					}
					time.Sleep(5 * time.Second)
					got, err := c.Node(survivor).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(Key(0)), Serializable: true})
					if err != nil || len(got.Kvs) != 1 {
						t.Errorf("serializable read: %v, %v", got, err)
					}
					s, err := c.Node(survivor).Watch(t.Context())
					c.must(err)
					defer s.Close()
					createWatch(t, s, Key(0), 1)
					if r := nextResponse(t, s); len(r.Events) != 1 || r.Events[0].Kv.ModRevision != rev {
						t.Fatalf("history: %v", r)
					}
					for i := 1; i <= size; i++ {
						if i != survivor {
							c.Restart(i)
						}
					}
					mustPut(t, c, survivor, Key(0), "w")
					if r := nextResponse(t, s); len(r.Events) == 0 || string(r.Events[0].Kv.Value) != "w" {
						t.Errorf("after the quorum is back: %v", r)
					}
				})
			})
		}
	}
}

// TestWatchAfterTokenExpiry: etcd's grpc-proxy adds watches to a stream whose token it cannot renew.
func TestWatchAfterTokenExpiry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 3, Configure: func(_ int, cfg *node.Config) {
			cfg.BcryptCost, cfg.AuthTokenTTL = 4, 4
		}})
		user := c.addWorkers(1)[0]
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(rpctypes.TokenFieldNameGRPC, user.token))
		s, err := c.Node(1).Watch(ctx)
		c.must(err)
		defer s.Close()
		createWatch(t, s, Key(0), 0)
		time.Sleep(10 * time.Second)
		createWatch(t, s, Key(1), 0)

		late, err := c.Node(1).Watch(ctx)
		c.must(err)
		defer late.Close()
		create := &pb.WatchCreateRequest{Key: []byte(Key(0))}
		late.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
		if r := nextResponse(t, late); r.CancelReason != rpctypes.ErrGRPCInvalidAuthToken.Error() {
			t.Errorf("a new stream with the expired token: %v", r)
		}

		passwd := func(ctx context.Context, a pb.AuthServer) error {
			return errorOf(a.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: user.name, Password: "p"}))
		}
		c.changeAuth(1, passwd)
		time.Sleep(10 * time.Second)
		createWatch(t, s, Key(2), 0)
	})
}

// TestLeasesInOrderOfExpiry: neither the ids nor the order of the grants decide.
func TestLeasesInOrderOfExpiry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 3})
		mustPut(t, c, 1, Key(0), "v")
		leases := c.Node(2).Lease()
		for _, l := range []struct{ id, ttl int64 }{{5, 600}, {9, 60}, {2, 60}, {7, 30}, {-4, 60}} {
			c.must(errorOf(leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: l.id, TTL: l.ttl})))
			time.Sleep(time.Microsecond)
		}
		resp, err := leases.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
		c.must(err)
		var got []int64
		for _, l := range resp.Leases {
			got = append(got, l.ID)
		}
		if want := []int64{7, 9, 2, -4, 5}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
