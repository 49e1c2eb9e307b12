package bootstrap

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestJoinRejectedByTLS checks that a rejected certificate is reported even if later attempts see only the
// closed connection.
func TestJoinRejectedByTLS(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c, attempts := &Config{Logger: zap.NewNop()}, 0
	c.Join = []string{"n1:2380"}
	c.Dialer.Override = func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		if attempts++; attempts == 1 {
			return nil, status.Error(codes.Unavailable, "remote error: tls: bad certificate")
		}
		cancel()
		return nil, status.Error(codes.Unavailable, "write: broken pipe")
	}
	if _, err := Join(ctx, c); err == nil || !strings.Contains(err.Error(), "use a node's certificate") {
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
	_, _ = Dialer{}.Introduce(ctx, "peer.invalid:2380", &pontoonpb.IntroduceRequest{})
	select {
	case <-asked:
		t.Error("the proxy was asked for the way to another node")
	default:
	}
}

// TestJoinAtClientAddress: the first attempt tells the operator that the port is the wrong one.
func TestJoinAtClientAddress(t *testing.T) {
	l := listen(t)
	s := grpc.NewServer() // like a client port, it has no service for peers
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	core, logs := observer.New(zap.WarnLevel)
	c := &Config{Logger: zap.New(core, zap.Hooks(func(zapcore.Entry) error { cancel(); return nil }))}
	attempts := 0
	c.Join = []string{l.Addr().String()}
	c.Dialer.Override = func(ctx context.Context, addr string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
		attempts++
		return Dialer{}.Introduce(ctx, addr, req)
	}
	_, err := Join(ctx, c)
	if wantError(t, err, "client address"); attempts != 1 || logs.Len() != 1 {
		t.Errorf("%d warnings after %d attempts, want one after the first", logs.Len(), attempts)
	}
}

type rejectingDoor struct {
	pontoonpb.UnimplementedDoorServer
	errs map[string]error // by the name of the asking node
}

func (d rejectingDoor) Introduce(_ context.Context, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error) {
	return nil, d.errs[req.GetName()]
}

// TestActsOnDoorErrors asks a peer address over gRPC, as a node with an empty disk does before it bootstraps.
func TestActsOnDoorErrors(t *testing.T) {
	hasData := rejection.New(&pontoonpb.Rejection{Reason: rejection.HasData, Member: 10, MemberName: "n1"}, "reworded")
	errs := map[string]error{
		"data":         rejection.Status(codes.FailedPrecondition, hasData),
		"starting":     rejection.Status(codes.Unavailable, errors.New("reworded, and mentions tls: here")),
		"old-starting": status.Error(codes.Unavailable, "pontoon: the node is starting"),
		"proxy":        status.Error(codes.Unavailable, "no healthy upstream"),
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	pontoonpb.RegisterDoorServer(s, rejectingDoor{errs: errs})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	const named = "member a n1 has already been bootstrapped"
	for _, tc := range []struct {
		name, scheme string
		down, tls    bool
		final        string
	}{
		{name: "data", scheme: "http", final: named},
		{name: "starting", scheme: "http"},
		{name: "old-starting", scheme: "http"},
		{name: "proxy", scheme: "http", down: true},
		{name: "plaintext-peer", scheme: "https", tls: true}, // pins the prefix of crypto/tls
	} {
		b := &Bootstrapper{Plan: &Plan{}, cfg: &Config{Name: tc.name, Dialer: Dialer{TLS: defaultTLS}}}
		peer := Member{PeerURLs: []string{tc.scheme + "://" + l.Addr().String()}}
		down, why, final := b.probeAddress(t.Context(), peer)
		if down != tc.down || rejection.TLSFailed(why) != tc.tls ||
			(final == nil) != (tc.final == "") || !strings.Contains(rejection.Text(final), tc.final) {
			t.Errorf("%s: down %v, cause %v, final error %v", tc.name, down, why, final)
		}
	}
}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func defaultTLS() (*tls.Config, *tlsserve.Trust, error) {
	trust, err := tlsserve.NewTrust("", "", zap.NewNop())
	return &tls.Config{}, trust, err
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%v; want %q", err, want)
	}
}
