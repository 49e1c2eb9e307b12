package bootstrap

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// Dialer reaches other nodes by their peer addresses. A node without an identity cannot use the transport yet.
type Dialer struct {
	// TLS loads the configuration for secure addresses. Secure says whether a bare host:port is one.
	TLS    func() (*tls.Config, *tlsserve.Trust, error)
	Secure bool
	// Override replaces the RPC in Introduce, if it is set.
	Override func(context.Context, string, *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error)
	// NoAddresses is set if nodes reach each other only by ID, through an injected transport.
	NoAddresses bool
	// LookupHost resolves a host name. If it is nil, each address stands for one node.
	LookupHost func(context.Context, string) ([]string, error)
}

// Introduce sends a request to the JoinService at a peer address.
func (d Dialer) Introduce(
	ctx context.Context, addr string, req *pontoonpb.IntroduceRequest, opts ...grpc.DialOption,
) (*pontoonpb.Introduction, error) {
	if d.Override != nil {
		return d.Override(ctx, addr, req)
	}
	conn, err := d.Dial(addr, opts...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	m, err := pontoonpb.NewDoorClient(conn).Introduce(ctx, req)
	return m, d.Diagnose(ctx, addr, err)
}

// Dial connects to a peer address.
func (d Dialer) Dial(addr string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	creds := insecure.NewCredentials()
	addr, secure := listener.ParsePeer(addr, d.Secure)
	if secure {
		t, trust, err := d.TLS()
		if err != nil {
			return nil, fmt.Errorf("peer TLS: %w", err)
		}
		t = t.Clone()
		t.NextProtos = []string{"h2"}
		creds = tlsserve.DialCredentials(t, func(c *tls.Config, conn net.Conn) (net.Conn, *tls.Config) {
			conn, c = trust.Client(c, conn)
			return alertConn{conn}, c
		})
	}
	// The environment's proxy is ignored, as in package grpcnet. For a service config, gRPC would wait for a TXT record, so
	// without a responsive DNS server, a name from /etc/hosts that the transport reaches would time out here.
	return grpc.NewClient(addr, append(opts, grpc.WithTransportCredentials(creds), grpc.WithNoProxy(), grpc.WithDisableServiceConfig())...)
}

// alertConn leaves it to Read to report that the peer has closed the connection. In TLS 1.3, a server rejects a
// certificate after the client's handshake has ended. If a write failed first, the alert would stay unread, and a
// running node that may have data would seem to be down.
type alertConn struct{ net.Conn }

func (c alertConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(b), nil
	}
	return n, err
}

// Diagnose replaces the error of a call to a peer address if an etcd listens there. gRPC only reports a protocol
// error in that case.
func (d Dialer) Diagnose(ctx context.Context, addr string, err error) error {
	why := rejection.Text(err) // unless a node has responded, the text is that of this process's gRPC
	if err == nil || rejection.Of(err) != nil || strings.Contains(why, "Error while dialing") ||
		rejection.TLSFailed(err) && !strings.Contains(why, "application protocol") {
		return err
	}
	if status.Code(err) == codes.Unimplemented { // a gRPC server without the service for peers
		return status.Error(codes.Unavailable, "pontoon: this is a client address: use the node's peer address, by default port 2380")
	}
	version := d.etcdVersion(ctx, addr)
	if version == "" {
		return err
	}
	// It counts as a response: the peer is running, and may have data.
	return rejection.Response(status.Errorf(codes.Unavailable, "pontoon: this peer is an etcd %.20s, and Pontoon cannot form a cluster with "+
		"etcd: migrate in place by stopping etcd on all members and starting Pontoon on their data directories, "+
		"or use `pontoon import`", version))
}

// etcdVersion returns the version that an etcd reports on its peer port, or "".
func (d Dialer) etcdVersion(ctx context.Context, addr string) string {
	host, secure := listener.ParsePeer(addr, d.Secure)
	t, scheme := &http.Transport{DisableKeepAlives: true}, "http://"
	if file, ok := strings.CutPrefix(host, listener.SocketPrefix); ok {
		host = "localhost"
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", file)
		}
	}
	if secure {
		var err error
		if t.TLSClientConfig, _, err = d.TLS(); err != nil {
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
