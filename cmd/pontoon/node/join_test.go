package node

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// doorkeeper introduces every node.
type doorkeeper struct {
	pontoonpb.UnimplementedDoorServer
}

func (doorkeeper) Introduce(context.Context, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	return &pontoonpb.Introduction{Node: 7}, nil
}

// TestJoinRefused: the error says what the operator has to do, without the text that gRPC adds.
func TestJoinRefused(t *testing.T) {
	c := Default()
	c.DataDir, c.FS, c.Headless, c.CacheBytes, c.MemTableBytes = "n", vfs.NewMem(), true, 1<<20, 1<<20
	c.Join = []string{"10.0.0.1:2380"}
	c.Introduce = func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		return nil, status.Error(codes.FailedPrecondition, "pontoon: remove the member first")
	}
	if _, err := New(c); err == nil || err.Error() != "10.0.0.1:2380: remove the member first" {
		t.Errorf("%v", err)
	}
}

// TestJoinOverTLS: --join accepts host:port also if the cluster uses TLS between its nodes.
func TestJoinOverTLS(t *testing.T) {
	c := Default()
	c.DataDir, c.PeerAutoTLS = t.TempDir(), true
	c.ListenPeerURLs[0].Scheme, c.AdvertisePeerURLs[0].Scheme = "https", "https"
	if err := c.PrepareTLS(zap.NewNop()); err != nil {
		t.Fatal(err)
	}
	tls, err := c.PeerTLS.ServerConfig()
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(grpc.Creds(credentials.NewTLS(withHTTP2(tls))))
	pontoonpb.RegisterDoorServer(s, doorkeeper{})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, addr := range []string{l.Addr().String(), "https://" + l.Addr().String()} {
		if m, err := c.dialer().Introduce(ctx, addr, &pontoonpb.IntroduceRequest{}); err != nil || m.GetNode() != 7 {
			t.Errorf("%s: %v, %v", addr, m, err)
		}
	}
}
