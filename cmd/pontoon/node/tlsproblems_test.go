package node

import (
	"crypto/x509"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/nodetls"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// TestTLSProblems changes the files of a node, or lets days pass. Its certificate is valid for 30 days.
func TestTLSProblems(t *testing.T) {
	other := newCA(t, "other", 1)
	stranger := other.node("n1")
	key := func(c *Config) { writeTLSFile(t, c.PeerTLS.KeyFile, checked(os.ReadFile(stranger.keyFile))) }
	addCA := func(ca *identityFiles) func(*Config) {
		return func(c *Config) {
			writeTLSFile(t, c.PeerTLS.TrustedCAFile, slices.Concat(checked(os.ReadFile(c.PeerTLS.TrustedCAFile)), ca.text))
		}
	}
	const restart, peers = " blocks restart", " and peers"
	for _, tc := range []struct {
		name         string
		caDays, days int
		change       func(*Config)
		client, peer string
	}{
		{"valid", 100, 0, nil, "", ""},
		{"expiring", 100, 28, nil, problem.CertificateExpiring.Name, problem.CertificateExpiring.Name},
		{"expired", 100, 31, nil, problem.CertificateExpired.Name + restart, problem.CertificateExpired.Name + restart + peers},
		{"expiring CA", 10, 9, nil, problem.CertificateExpiring.Name, problem.CertificateExpiring.Name},
		{"expired CA", 10, 11, nil, problem.CertificateExpired.Name + restart, problem.CertificateExpired.Name + restart + peers},
		{"unused expired CA", 100, 2, addCA(other), problem.CertificateExpiring.Name, problem.CertificateExpiring.Name},
		{"unused valid CA", 10, 11, addCA(newCA(t, "next", 100)), problem.CertificateExpiring.Name, problem.CertificateExpired.Name + restart + peers},
		{"wrong key", 100, 0, key, problem.TLSFileInvalid.Name + restart, problem.TLSFileInvalid.Name + restart + peers},
		{"unknown issuer", 100, 0, func(c *Config) { key(c); writeTLSFile(t, c.PeerTLS.CertFile, stranger.text) }, "", problem.TLSFileInvalid.Name + restart + peers},
		{"corrupt CRL", 100, 0, func(c *Config) { writeTLSFile(t, c.PeerTLS.CRLFile, []byte("x")) }, problem.TLSFileInvalid.Name + restart, problem.TLSFileInvalid.Name + restart},
	} {
		ca := newCA(t, "ca", tc.caDays)
		c := secured(t, ca, ca.node("n1"))
		trust := checked(tlsserve.NewTrust(c.PeerTLS.TrustedCAFile, c.PeerTLS.CRLFile, zap.NewNop()))
		trusts := nodetls.New(c.tls(), zap.NewNop(), prometheus.NewRegistry())
		trusts.Client, trusts.Peer = trust, trust
		sides := trusts.Sides()
		sides[1].Problems(time.Now())
		if tc.change != nil {
			tc.change(&c)
		}
		for i, want := range []string{tc.client, tc.peer} {
			got := ""
			for _, p := range sides[i].Problems(time.Now().AddDate(0, 0, tc.days)) {
				if got += p.Kind; p.BlocksRestart {
					got += restart
				}
				if p.BlocksPeers {
					got += peers
				}
			}
			if got != want {
				t.Errorf("%s, port %d: got %q, expected %q", tc.name, i, got, want)
			}
		}
	}
}

// TestExpiredPeerCertificate: a peer's status names the certificate while connections stay open, and the failed handshake
// after a restart. A new file is all that it takes to recover.
func TestExpiredPeerCertificate(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ca := newCA(t, "ca", 30)
	a, b := secured(t, ca, ca.node("n1")), secured(t, ca, ca.node("n2"))
	b.InitialCluster, b.Join = nil, []string{a.AdvertisePeerURLs[0].String()}
	n1, n2 := start(t, a), start(t, b)
	install := func(id *identityFiles) {
		writeTLSFile(t, b.PeerTLS.CertFile, id.text)
		writeTLSFile(t, b.PeerTLS.KeyFile, checked(os.ReadFile(id.keyFile)))
	}
	await := func(text string, present bool) {
		awaitTLS(t, "status changes: "+text, func() bool { return strings.Contains(statusText(t, n1), text) == present })
	}
	install(signCertificate(t, ca, "n2", 0, &x509.Certificate{IPAddresses: []net.IP{net.ParseIP("127.0.0.1")}}))
	await("[certificate-expired] n2: peer certificate", true)
	if err := n2.Close(); err != nil {
		t.Fatal(err)
	}
	b.PeerListeners, b.ClientListeners = nil, nil
	n2 = checked(New(b))
	defer n2.Close()
	if err := n2.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	await("certificate has expired", true)
	await("check the peer certificates", true)
	install(ca.node("n2"))
	await("n2 unreachable", false)
	await("certificate", false)
}
