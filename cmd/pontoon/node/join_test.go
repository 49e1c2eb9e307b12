package node

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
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

// TestJoinRejectedByTLS checks that a rejected certificate is reported even if later attempts see only the
// closed connection.
func TestJoinRejectedByTLS(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	n, attempts := &Node{cfg: Default(), log: zap.NewNop()}, 0
	n.cfg.Context, n.cfg.Join = ctx, []string{"n1:2380"}
	n.cfg.Introduce = func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		if attempts++; attempts == 1 {
			return nil, status.Error(codes.Unavailable, "remote error: tls: bad certificate")
		}
		cancel()
		return nil, status.Error(codes.Unavailable, "write: broken pipe")
	}
	if _, err := (bootstrapper{n}).introduce(); err == nil || !strings.Contains(err.Error(), "use a node's certificate") {
		t.Errorf("got %v, want the remedy for a rejected certificate", err)
	}
}

// TestJoinPastProxy: connections between nodes ignore the web proxy of the environment.
func TestJoinPastProxy(t *testing.T) {
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = proxy.Close() }()
	t.Setenv("HTTPS_PROXY", "http://"+proxy.Addr().String())
	asked := make(chan struct{}, 1)
	go func() {
		if c, err := proxy.Accept(); err == nil {
			_ = c.Close()
			asked <- struct{}{}
		}
	}()
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	// This host does not exist.
	c := Default()
	_, _ = c.askDoor(ctx, "peer.invalid:2380", &pontoonpb.IntroduceRequest{})
	select {
	case <-asked:
		t.Error("the proxy was asked for the way to another node")
	default:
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
		if m, err := c.askDoor(ctx, addr, &pontoonpb.IntroduceRequest{}); err != nil || m.GetNode() != 7 {
			t.Errorf("%s: %v, %v", addr, m, err)
		}
	}
}

// TestJoinAtClientAddress: the first attempt tells the operator that the port is the wrong one.
func TestJoinAtClientAddress(t *testing.T) {
	l := checked(net.Listen("tcp", "127.0.0.1:0"))
	s := grpc.NewServer() // like a client port, it has no service for peers
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	core, logs := observer.New(zap.WarnLevel)
	n := &Node{cfg: Default(), log: zap.New(core, zap.Hooks(func(zapcore.Entry) error { cancel(); return nil }))}
	attempts := 0
	n.cfg.Context, n.cfg.Join = ctx, []string{l.Addr().String()}
	n.cfg.Introduce = func(ctx context.Context, addr string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		attempts++
		return n.cfg.askDoor(ctx, addr, req)
	}
	_, err := bootstrapper{n}.introduce()
	if wantError(t, err, "client address"); attempts != 1 || logs.Len() != 1 {
		t.Errorf("%d warnings after %d attempts, want one after the first", logs.Len(), attempts)
	}
}
