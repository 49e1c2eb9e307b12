package bootstrap

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// The peer's alert races with this node's first writes, so the test probes many times.
func TestPeerThatRejectsCertificateIsNeverDown(t *testing.T) {
	peer := httptest.NewUnstartedServer(http.NotFoundHandler())
	peer.EnableHTTP2, peer.TLS = true, &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	peer.Config.ErrorLog = log.New(io.Discard, "", 0)
	peer.StartTLS()
	defer peer.Close()
	withoutCertificate := func() (*tls.Config, *tlsserve.Trust, error) {
		_, trust, err := defaultTLS()
		return peer.Client().Transport.(*http.Transport).TLSClientConfig, trust, err
	}
	b := &Bootstrapper{Plan: &Plan{}, cfg: &Config{Dialer: Dialer{TLS: withoutCertificate}}}
	for range 100 {
		if down, cause, err := b.probeAddress(t.Context(), Member{PeerURLs: []string{peer.URL}}); down || !rejection.TLSFailed(cause) || err != nil {
			t.Fatalf("down %v, cause %v, final error %v", down, cause, err)
		}
	}
}

// The check of a new peer address has two seconds, which a DNS server that ignores the query for a TXT record would use up.
func TestDialLooksUpNoServiceConfig(t *testing.T) {
	dns, built := manual.NewBuilderWithScheme("dns"), make(chan resolver.BuildOptions, 1)
	dns.BuildCallback = func(_ resolver.Target, _ resolver.ClientConn, o resolver.BuildOptions) { built <- o }
	conn, err := Dialer{}.Dial("http://peer.invalid:2380", grpc.WithResolvers(dns))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if conn.Connect(); !(<-built).DisableServiceConfig {
		t.Error("the resolver would look up a TXT record")
	}
}
