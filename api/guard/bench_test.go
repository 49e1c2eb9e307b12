package guard

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

// BenchmarkPut is what the guard adds to a put. Its client has a token, and one of 100 permissions.
func BenchmarkPut(b *testing.B) {
	for _, on := range []bool{false, true} {
		name := "auth=off"
		users := guardtest.New(b)
		if on {
			name = "auth=on"
			for i := range 100 {
				key := string([]byte{'/', byte(i)})
				users.Grant("r", authpb.Permission_READWRITE, key+"/", key+"0")
			}
			users.User("u", "r")
			users.Enable()
		}
		store, tokens := users.Node(), guardtest.Tokens(b)
		g := New(Config{Store: store, Tokens: tokens, Timeout: time.Second})
		defer g.Close()
		ctx := context.Background()
		if c := store.Follow(); on {
			token, err := tokens.Issue(c, "u")
			if err != nil {
				b.Fatal(err)
			}
			ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(
				":authority", "127.0.0.1:2379", "content-type", "application/grpc",
				"user-agent", "grpc-go/1.83.2", "client-api-version", "3.7", "token", token))
		}
		req := &pb.PutRequest{Key: []byte("/2/key"), Value: make([]byte, 100)}
		handle := func(context.Context, any) (any, error) { return nil, nil }
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := g.Unary(ctx, RuleOf(pb.KV_Put_FullMethodName), req, handle); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
