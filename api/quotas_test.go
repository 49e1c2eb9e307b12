package api

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// runLimited starts a server with two users. Alice has a quota, whose rates admit a single request.
func runLimited(t *testing.T, l quota.Limits) (g *guarded, alice, bob context.Context) {
	g = runGuarded(t, nil)
	g.users.User("alice", "root")
	g.users.User("bob", "root")
	g.users.Enable()
	q := quota.Quota{User: "alice", Limits: l}
	g.node.deps.Quotas.Update(&pontoonpb.PlacementReply{
		QuotaDigest: g.node.deps.Quotas.Digest() + 1,
		Quotas:      []*pontoonpb.QuotaState{{Quota: q.Setting(), Limits: q.Value()}},
	})
	login := func(user string) context.Context {
		token, err := guardtest.Tokens(t).Issue(g.store.Follow(), user)
		if err != nil {
			t.Fatal(err)
		}
		return metadata.AppendToOutgoingContext(t.Context(), "token", token)
	}
	return g, login("alice"), login("bob")
}

func codeOfGet(ctx context.Context, conn *grpc.ClientConn) codes.Code {
	_, err := pb.NewKVClient(conn).Range(ctx, get("k"))
	return status.Code(err)
}

// TestReadQuota: a get counts once, on either path, and a stream of a list counts too.
func TestReadQuota(t *testing.T) {
	g, alice, bob := runLimited(t, quota.Limits{Reads: 1})
	got := [...]codes.Code{codeOfGet(alice, g.conn), codeOfGet(bob, g.conn), codeOfGet(alice, g.conn)}
	if got != [...]codes.Code{codes.OK, codes.OK, codes.ResourceExhausted} {
		t.Errorf("the gets of alice, bob and alice: %v", got)
	}
	update := &pb.TxnRequest{
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put("k", "v")}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: get("k")}}},
	}
	if _, err := pb.NewKVClient(g.conn).Txn(alice, update); err != nil {
		t.Errorf("an update: %v", err)
	}
	stream, err := pb.NewKVClient(g.conn).RangeStream(alice, get("k"))
	if err == nil {
		_, err = stream.Recv()
	}
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a stream: %v", err)
	}
}

// TestConnectionQuota: a connection beyond the quota is served once another has closed.
func TestConnectionQuota(t *testing.T) {
	g, alice, _ := runLimited(t, quota.Limits{Connections: 1})
	second, err := grpc.NewClient(g.addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	got := [...]codes.Code{codeOfGet(alice, g.conn), codeOfGet(alice, second), codeOfGet(alice, g.conn)}
	if got != [...]codes.Code{codes.OK, codes.ResourceExhausted, codes.OK} {
		t.Errorf("gets on the first, second and first connection: %v", got)
	}
	_ = g.conn.Close()
	for end := time.Now().Add(time.Minute); codeOfGet(alice, second) != codes.OK; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the closed connection still counts")
		}
	}
}

// TestUserUsage: requests, rejections and connections are attributed to their users.
func TestUserUsage(t *testing.T) {
	g, alice, bob := runLimited(t, quota.Limits{Reads: 1})
	var got []*pontoonpb.UserUsageRow
	for end := time.Now().Add(time.Minute); time.Now().Before(end); { // rates expire if the test is slow
		codeOfGet(alice, g.conn)
		codeOfGet(bob, g.conn)
		if _, err := pb.NewKVClient(g.conn).Put(bob, put("large", string(make([]byte, 1<<20)))); err != nil {
			t.Fatal(err)
		}
		resp, err := pontoonpb.NewUsageClient(g.conn).UserUsage(bob, &pontoonpb.ActivityRequest{})
		if err != nil {
			t.Fatal(err)
		}
		if got = resp.Users; len(got) == 2 && got[0].User == "bob" && got[0].Resource == "bytes" && got[0].Reads > 0 && got[0].Writes > 0 &&
			got[0].Rejected == 0 && got[1].Rejected > 0 && got[1].Writes == 0 && got[1].Connections == 1 {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	t.Errorf("got %v", got)
}

func TestRevokedTokenTakesNoConnectionQuota(t *testing.T) {
	g, alice, _ := runLimited(t, quota.Limits{Connections: 1})
	g.users.Must("UserDelete", &pb.AuthUserDeleteRequest{Name: "alice"})
	g.store.Follow()
	if code := codeOfGet(alice, g.conn); code == codes.OK || g.node.deps.Quotas.Connections()["alice"] > 0 {
		t.Errorf("a get returns %v, and these connections count: %v", code, g.node.deps.Quotas.Connections())
	}
}

// The gRPC server delays this kind of rejection.
func TestRateLimitPushesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limit, q := quota.Quota{Prefix: "a", Writes: 1}, quotas{table: &quota.Table{}}
		q.table.Update(&pontoonpb.PlacementReply{
			QuotaDigest: q.table.Digest() + 1,
			Quotas:      []*pontoonpb.QuotaState{{Quota: limit.Setting(), Limits: limit.Value(), WriteShare: 1}},
		})
		results := make(chan error, 10)
		for range cap(results) {
			go func() { results <- q.admit(t.Context(), put("a", "v")) }()
		}
		rejected := 0
		for range cap(results) {
			if _, full := errors.AsType[intake.FullError](<-results); full {
				rejected++
			}
		}
		if rejected == 0 || rejected == cap(results) {
			t.Errorf("%d of %d writes got a delayed rejection", rejected, cap(results))
		}
	})
}
