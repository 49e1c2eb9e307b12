package node

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tlsserve"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// dialPeer connects to a peer address without the transport, for a node that has no identity yet.
func (c *Config) dialPeer(addr string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	creds := insecure.NewCredentials()
	addr, secure := c.hostOf(addr)
	if secure {
		t, trust, err := c.peerDialTLS(zap.NewNop())
		if err != nil {
			return nil, fmt.Errorf("peer TLS: %w", err)
		}
		creds = tlsserve.DialCredentials(withHTTP2(t), trust.Client)
	}
	// The environment's proxy is ignored, as in package grpcnet.
	return grpc.NewClient(addr, append(opts, grpc.WithTransportCredentials(creds), grpc.WithNoProxy())...)
}

// diagnose replaces the error of a call to a peer address if an etcd listens there. gRPC only reports a protocol
// error in that case.
func (c *Config) diagnose(ctx context.Context, addr string, err error) error {
	why := status.Convert(err).Message()
	if err == nil || strings.HasPrefix(why, "pontoon: ") || strings.Contains(why, "Error while dialing") ||
		tlsFailed(why) && !strings.Contains(why, "application protocol") {
		return err
	}
	version := c.etcdVersion(ctx, addr)
	if version == "" {
		return err
	}
	return status.Errorf(codes.Unavailable, "pontoon: this peer is an etcd %.20s, and Pontoon cannot form a cluster with "+
		"etcd: migrate in place by stopping etcd on all members and starting Pontoon on their data directories, "+
		"or use `pontoon import`", version)
}

// etcdVersion returns the version that an etcd reports on its peer port, or "".
func (c *Config) etcdVersion(ctx context.Context, addr string) string {
	host, secure := c.hostOf(addr)
	t, scheme := &http.Transport{DisableKeepAlives: true}, "http://"
	if file, ok := strings.CutPrefix(host, socketPrefix); ok {
		host = "localhost"
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", file)
		}
	}
	if secure {
		var err error
		if t.TLSClientConfig, _, err = c.peerDialTLS(zap.NewNop()); err != nil {
			return ""
		}
		t.TLSClientConfig.NextProtos, scheme = nil, "https://"
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+host+"/version", nil)
	if err != nil {
		return ""
	}
	resp, err := t.RoundTrip(req)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	var version struct {
		Server string `json:"etcdserver"`
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<10)).Decode(&version) // anything else is not an etcd
	return version.Server
}
