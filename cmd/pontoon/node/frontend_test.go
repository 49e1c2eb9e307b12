package node

import (
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// start runs a node until the test ends.
func start(t testing.TB, c Config) *Node {
	t.Helper()
	n, err := New(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := n.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-n.Ready()
	return n
}

// TestHTTPOverTLS: the URLs for HTTP serve the API as JSON, and those for metrics do not. With https, both
// use the clients' certificate, and serve HTTP/2 to clients that ask for it, as curl does.
func TestHTTPOverTLS(t *testing.T) {
	free := func(scheme string) []url.URL { return []url.URL{{Scheme: scheme, Host: "127.0.0.1:0"}} }
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs, c.ListenMetricsURLs = free("http"), free("http"), free("https")
	c.ListenHTTPURLs = free("https")
	c.SetInitialClusterFromSelf()
	if c.Validate() == nil {
		t.Error("https without a certificate was accepted")
	}
	c.ClientAutoTLS = true
	if err := c.PrepareTLS(zap.NewNop()); err != nil {
		t.Fatal(err)
	}
	n := start(t, c)
	for major := 1; major <= 2; major++ {
		testHTTPOverTLS(t, n, &http.Client{Transport: &http.Transport{
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
			DisableKeepAlives: true, ForceAttemptHTTP2: major == 2,
		}}, major)
	}
}

func testHTTPOverTLS(t *testing.T, n *Node, client *http.Client, major int) {
	t.Helper()
	for _, tc := range []struct {
		l    net.Listener
		path string
		want int
	}{
		{n.cfg.MetricsListeners[0], "/metrics", http.StatusOK},
		{n.cfg.MetricsListeners[0], "/v3/kv/range", http.StatusNotFound},
		{n.cfg.HTTPListeners[0], "/metrics", http.StatusOK},
		{n.cfg.HTTPListeners[0], "/debug/vars", http.StatusMethodNotAllowed},
		{n.cfg.HTTPListeners[0], "/v3/kv/range", http.StatusOK},
	} {
		resp, err := client.Post("https://"+tc.l.Addr().String()+tc.path, "application/json", strings.NewReader(`{"key": "YQ=="}`))
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if resp.StatusCode != tc.want || resp.ProtoMajor != major {
			t.Errorf("%s: %s with %s, want %d with HTTP/%d", tc.path, resp.Status, resp.Proto, tc.want, major)
		}
	}
}

// TestRevokedClient: a client whose certificate is in the list of --client-crl-file is refused, also if it
// resumes a TLS session.
func TestRevokedClient(t *testing.T) {
	info, err := tlsinfo.SelfCert(zap.NewNop(), t.TempDir(), []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(info.CertFile, info.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	list := filepath.Join(t.TempDir(), "crl")
	revoke := func(entries ...x509.RevocationListEntry) {
		crl, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
			Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour), RevokedCertificateEntries: entries,
		}, pair.Leaf, pair.PrivateKey.(crypto.Signer))
		if err == nil {
			err = os.WriteFile(list, crl, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	revoke()
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes = t.TempDir(), 1<<20, 1<<20
	c.ListenClientURLs, c.ListenPeerURLs = []url.URL{{Scheme: "https", Host: "127.0.0.1:0"}}, []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	c.SetInitialClusterFromSelf()
	c.ClientTLS = info
	c.ClientTLS.TrustedCAFile, c.ClientTLS.ClientCertAuth, c.ClientTLS.CRLFile = info.CertFile, true, list
	n := start(t, c)
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
		InsecureSkipVerify: true, Certificates: []tls.Certificate{pair},
		ClientSessionCache: tls.NewLRUClientSessionCache(1),
	}}}
	resumed := false
	get := func() error {
		resp, err := client.Get("https://" + n.ClientAddr() + "/health")
		if err == nil {
			resumed = resp.TLS.DidResume
			_ = resp.Body.Close()
		}
		return err
	}
	if err := errors.Join(get(), get()); err != nil || !resumed {
		t.Fatalf("resumed %v: %v", resumed, err)
	}
	revoke(x509.RevocationListEntry{SerialNumber: pair.Leaf.SerialNumber, RevocationTime: time.Now()})
	if get() == nil {
		t.Error("a client with a revoked certificate was served")
	}
}
