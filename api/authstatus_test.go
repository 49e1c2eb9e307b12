package api

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

func TestAuthStatusNamesItsCaller(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.User("zoë")
	g.users.Enable()
	g.users.Must("NamespaceSet", &pontoonpb.NamespaceSetRequest{User: "zoë", Prefix: []byte("/\xff/")})
	token, err := guardtest.Tokens(t).Issue(g.store.Follow(), "zoë")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		sent metadata.MD
		want map[string]string
	}{
		{metadata.Pairs("token", token), map[string]string{userHeader: "zoë", namespaceHeader: "/\xff/"}},
		{metadata.MD{}, map[string]string{userHeader: "", namespaceHeader: ""}},
	} {
		var headers metadata.MD
		ctx := metadata.NewOutgoingContext(t.Context(), c.sent)
		if _, err := pb.NewAuthClient(g.conn).AuthStatus(ctx, &pb.AuthStatusRequest{}, grpc.Header(&headers)); err != nil {
			t.Fatal(err)
		}
		for name, want := range c.want {
			got, err := base64.StdEncoding.DecodeString(strings.Join(headers.Get(name), ""))
			if string(got) != want || err != nil {
				t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
			}
		}
	}
}
