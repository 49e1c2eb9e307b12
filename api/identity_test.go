package api

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"errors"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

// authority issues certificates for clients.
type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	last int64
}

func newAuthority(t *testing.T) *authority {
	a := &authority{t: t}
	a.cert, a.key = a.make(&x509.Certificate{
		Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
	return a
}

func (a *authority) make(template *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		a.t.Fatal(err)
	}
	a.last++
	template.SerialNumber = big.NewInt(a.last)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		a.t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		a.t.Fatal(err)
	}
	return cert, key
}

// client returns the TLS configuration of a client whose certificate has a common name.
func (a *authority) client(name string) *tls.Config {
	a.t.Helper()
	cert, key := a.make(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	return &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{{
		Certificate: [][]byte{cert.Raw}, PrivateKey: key, Leaf: cert,
	}}}
}

// revoke writes a list of revoked certificates.
func (a *authority) revoke(file string, certs ...*x509.Certificate) {
	a.t.Helper()
	now := time.Now()
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: now, NextUpdate: now.Add(time.Hour)}
	for _, c := range certs {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: c.SerialNumber, RevocationTime: now})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, a.cert, a.key)
	if err == nil {
		err = os.WriteFile(file, der, 0o600)
	}
	if err != nil {
		a.t.Fatal(err)
	}
}

// runCertified starts a server with auth, whose TLS port wants certificates. User alice has no permissions.
func runCertified(t *testing.T, certAuth bool, change ...func(*ServerConfig)) (*guarded, *authority) {
	a := newAuthority(t)
	g := runGuarded(t, func(c *Config, server *ServerConfig) {
		c.CertAuth = certAuth
		server.TLS.ClientAuth, server.TLS.ClientCAs = tls.RequireAndVerifyClientCert, x509.NewCertPool()
		server.TLS.ClientCAs.AddCert(a.cert)
		for _, f := range change {
			f(server)
		}
	})
	g.users.User("alice")
	g.users.User("bob")
	g.users.Enable()
	g.store.Follow()
	return g, a
}

// asks reports as which of the users a client counts: only they may look at themselves.
func asks(ctx context.Context, t *testing.T, conn *grpc.ClientConn) (user string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for _, name := range []string{"alice", "bob"} {
		_, err := pb.NewAuthClient(conn).UserGet(ctx, &pb.AuthUserGetRequest{Name: name})
		switch {
		case err == nil:
			user += name
		case errors.Is(err, rpctypes.ErrGRPCUserEmpty):
			user = "without identity"
		case !errors.Is(err, rpctypes.ErrGRPCPermissionDenied):
			t.Errorf("%s: %v", name, err)
		}
	}
	return user
}

// TestCertificates: a certificate names its client, whichever transport of the server gets the connection.
func TestCertificates(t *testing.T) { overBoth(t, testCertificates) }

func testCertificates(t *testing.T) {
	g, a := runCertified(t, true)
	resumed := atomic.Int64{}
	config := a.client("alice")
	config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	config.VerifyConnection = func(s tls.ConnectionState) error {
		if s.DidResume {
			resumed.Add(1)
		}
		return nil
	}
	dial := func(c *tls.Config) *grpc.ClientConn {
		conn, err := grpc.NewClient(g.tls, grpc.WithTransportCredentials(credentials.NewTLS(c)))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	for _, what := range []string{"a new session", "a resumed session"} {
		if user := asks(t.Context(), t, dial(config)); user != "alice" {
			t.Errorf("%s: the client counts as %q", what, user)
		}
	}
	if resumed.Load() == 0 {
		t.Error("no session was resumed")
	}
	both := config.Clone()
	both.NextProtos = []string{"h2", "http/1.1"}
	if user := asks(t.Context(), t, dial(both)); user != "alice" {
		t.Errorf("through Go's HTTP server: the client counts as %q", user)
	}
	token, err := g.node.deps.Auth.Tokens.Issue(g.store.Copy(), "bob")
	if err != nil {
		t.Fatal(err)
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "token", token)
	if user := asks(ctx, t, dial(config)); user != "bob" {
		t.Errorf("with a token of bob: the client counts as %q", user)
	}
}

// TestCertificateInJSON: CVE-2018-16886. What comes through the gateway has no certificate.
func TestCertificateInJSON(t *testing.T) { overBoth(t, testCertificateInJSON) }

func testCertificateInJSON(t *testing.T) {
	g, a := runCertified(t, true)
	web := http.Client{Transport: &http.Transport{TLSClientConfig: a.client("alice")}}
	defer web.CloseIdleConnections()
	post := func(header, value string) string {
		body := strings.NewReader(`{"name": "alice"}`)
		url := "https://" + g.tls + "/v3/auth/user/get"
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, body)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set(header, value)
		resp, err := web.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	if got := post("X", "x"); !saysUserEmpty(got) {
		t.Errorf("with a certificate alone: %s", got)
	}
	// The gateway turns this header into the metadata by which a recipe names its client.
	name := base64.StdEncoding.EncodeToString(append(bytes.Repeat([]byte{0xff}, 8), "alice"...))
	if got := post("Grpc-Metadata-Pontoon-Client-Bin", name); !saysUserEmpty(got) {
		t.Errorf("with the metadata of a recipe: %s", got)
	}
}

// TestCertificateWithoutCertAuth: without --client-cert-auth a certificate encrypts, and names no client.
func TestCertificateWithoutCertAuth(t *testing.T) { overBoth(t, testCertificateWithoutCertAuth) }

func testCertificateWithoutCertAuth(t *testing.T) {
	g, a := runCertified(t, false)
	conn, err := grpc.NewClient(g.tls, grpc.WithTransportCredentials(credentials.NewTLS(a.client("alice"))))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if user := asks(t.Context(), t, conn); user != "without identity" {
		t.Errorf("the client counts as %q", user)
	}
}

// TestRevokedOnOpenConnection: GHSA-3wh4-j44w-pg92. A connection does not outlive its certificate.
func TestRevokedOnOpenConnection(t *testing.T) { overBoth(t, testRevokedOnOpenConnection) }

func testRevokedOnOpenConnection(t *testing.T) {
	file := filepath.Join(t.TempDir(), "crl")
	newAuthority(t).revoke(file)
	trust, err := tlsserve.NewTrust("", file, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	g, a := runCertified(t, true, func(c *ServerConfig) { c.TLS = trust.Server(c.TLS, nil) })
	open := func(name string) (net.Conn, *x509.Certificate) {
		c := a.client(name)
		conn, err := tls.Dial("tcp", g.tls, c)
		if err == nil {
			_, err = io.WriteString(conn, "GET /health HTTP/1.1\r\nHost: n\r\n\r\n")
		}
		if err == nil {
			_, err = conn.Read(make([]byte, 4096))
		}
		if err != nil {
			t.Fatal(err)
		}
		return conn, c.Certificates[0].Leaf
	}
	alice, revoked := open("alice")
	defer alice.Close()
	bob, _ := open("bob")
	defer bob.Close()
	a.revoke(file, revoked)
	if err := trust.Enforce(); err != nil {
		t.Fatal(err)
	}
	_ = alice.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := alice.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection with the revoked certificate: %v, want its end", err)
	}
	if _, err := io.WriteString(bob, "GET /health HTTP/1.1\r\nHost: n\r\n\r\n"); err != nil {
		t.Errorf("the other connection: %v", err)
	}
	if _, err := bob.Read(make([]byte, 4096)); err != nil {
		t.Errorf("the other connection: %v", err)
	}
}
