package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/nodetls"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport/framenet"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// secured returns the configuration of a node with mutual TLS on both ports. It has its own copy of the CA
// file and its own CRL file.
func secured(t *testing.T, ca, own *identityFiles) Config {
	free := []url.URL{{Scheme: "https", Host: "127.0.0.1:0"}}
	c := Default()
	c.Name, c.DataDir, c.CacheBytes, c.MemTableBytes = own.cert.Subject.CommonName, t.TempDir(), 1<<20, 1<<20
	c.BcryptCost, c.PeerListeners = 4, checked(Listen("listen-peer-urls", free, c.GRPC))
	t.Cleanup(func() { CloseListeners(c.PeerListeners) })
	peer := []url.URL{{Scheme: "https", Host: c.PeerListeners[0].Addr().String()}}
	c.ListenClientURLs, c.ListenPeerURLs, c.AdvertisePeerURLs = free, peer, peer
	c.SetInitialClusterFromSelf()
	dir := t.TempDir()
	c.PeerTLS = tlsinfo.TLSInfo{
		CertFile: own.file, KeyFile: own.keyFile, ClientCertAuth: true,
		TrustedCAFile: writeTLSFile(t, filepath.Join(dir, "ca"), ca.text),
		CRLFile:       writeTLSFile(t, filepath.Join(dir, "crl"), ca.crl()),
	}
	c.ClientTLS = c.PeerTLS
	return c
}

// handshake opens a connection that the server has accepted, or returns why it has not.
func handshake(t *testing.T, addr, protocol string, id *identityFiles) (*tls.Conn, error) {
	conn, err := tls.Dial("tcp", addr, &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{protocol},
		MaxVersion:   tls.VersionTLS12, // in 1.3 the handshake returns before the server has decided
		Certificates: []tls.Certificate{checked(tls.LoadX509KeyPair(id.file, id.keyFile))},
	})
	if err == nil {
		t.Cleanup(func() { _ = conn.Close() })
	}
	return conn, err
}

// joinWith asks n to add a member, with a certificate.
func joinWith(t *testing.T, n *Node, ca, id *identityFiles) error {
	c := Default()
	c.PeerTLS = tlsinfo.TLSInfo{CertFile: id.file, KeyFile: id.keyFile, TrustedCAFile: ca.file}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := c.dialer().Introduce(ctx, n.cfg.AdvertisePeerURLs[0].String(), &pontoonpb.IntroduceRequest{
		Name: id.cert.Subject.CommonName, PeerUrls: []string{"https://127.0.0.1:1"}, Add: true,
	})
	return err
}

func awaitTLS(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func awaitAudit(t *testing.T, n *Node, method string, texts ...string) {
	t.Helper()
	awaitTLS(t, "the audit log has "+method+" "+strings.Join(texts, " "), func() bool {
		lines := checked(n.audit.Read(t.Context(), &pontoonpb.AuditRequest{Method: method})).Lines
		return slices.ContainsFunc(lines, func(line []byte) bool {
			return !slices.ContainsFunc(texts, func(s string) bool { return !bytes.Contains(line, []byte(s)) })
		})
	})
}

// TestWhoIsANode tries each kind of certificate on both protocols of the peer port, in each kind of setup.
func TestWhoIsANode(t *testing.T) {
	t.Parallel()
	const client, server = x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth
	ca, other := newCA(t, "ca", 30), newCA(t, "other", 30)
	ids := []*identityFiles{
		ca.node("node"), ca.issue("anyUsage", "127.0.0.1"), ca.issue("elsewhere", "127.0.0.9", client, server),
		ca.issue("local", "127.0.0.1", client), ca.issue("noSAN", "", client), ca.issue("bare", ""),
		ca.issue("dual", "", client, server), other.node("foreign"),
	}
	for _, tc := range []struct {
		name, admitted string
		warns          bool
		change         func(c *Config)
	}{
		{"one CA", "node anyUsage", true, func(*Config) {}},
		{"no client CA", "node anyUsage", false, func(c *Config) {
			c.ClientTLS.TrustedCAFile, c.ClientTLS.ClientCertAuth = "", false
		}},
		{"skip SAN", "node anyUsage elsewhere", true, func(c *Config) { c.PeerTLS.SkipClientSANVerify = true }},
		{"separate CA", "node anyUsage local noSAN bare dual", false, func(c *Config) { c.ClientTLS.TrustedCAFile = other.file }},
		{"allowed CN", "noSAN", false, func(c *Config) { c.PeerTLS.AllowedCNs = []string{"noSAN", "elsewhere"} }},
		{"allowed hostname", "node anyUsage local", false, func(c *Config) { c.PeerTLS.AllowedHostnames = []string{"127.0.0.1"} }},
		{"peer client certificate", "node anyUsage local", true, func(c *Config) {
			c.PeerTLS.ClientCertFile, c.PeerTLS.ClientKeyFile = ids[3].file, ids[3].keyFile
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := secured(t, ca, ca.node("n1"))
			core, log := observer.New(zap.WarnLevel)
			c.Logger = zap.New(core)
			tc.change(&c)
			n := start(t, c)
			for _, id := range ids {
				name := id.cert.Subject.CommonName
				want := slices.Contains(strings.Fields(tc.admitted), name)
				for _, protocol := range []string{"h2", framenet.Protocol} {
					conn, err := handshake(t, c.AdvertisePeerURLs[0].Host, protocol, id)
					if (err == nil) != want || want && conn.ConnectionState().NegotiatedProtocol != protocol {
						t.Errorf("%s over %s: admitted should be %v: %v", name, protocol, want, err)
					}
				}
				if !want && name != "foreign" { // a Go client withholds a certificate of another CA
					awaitAudit(t, n, "MemberConnect", `"certificate":"`+name+`"`, `"outcome":"refused"`, `"reason"`)
				}
			}
			if got := log.FilterMessageSnippet("share a CA").Len() > 0; got != tc.warns {
				t.Errorf("warned of a shared CA: %v", got)
			}
		})
	}
}

// TestJoinsAreAudited also has a user's certificate that differs from a node's only by its name.
func TestJoinsAreAudited(t *testing.T) {
	ca := newCA(t, "ca", 30)
	n := start(t, secured(t, ca, ca.node("n1")))
	ctx := auth.AsNode(t.Context())
	checked(n.Auth().UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "x"}))
	checked(n.Auth().UserAdd(ctx, &pb.AuthUserAddRequest{Name: "alice", Password: "x"}))
	checked(n.Auth().UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	checked(n.Auth().AuthEnable(ctx, &pb.AuthEnableRequest{}))
	if err := joinWith(t, n, ca, ca.node("alice")); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a user joins: %v", err)
	}
	if err := joinWith(t, n, ca, ca.issue("bob", "127.0.0.1", x509.ExtKeyUsageClientAuth)); err == nil {
		t.Error("a client joins")
	}
	if nodes := checked(n.client.StaleNodes(ctx)); len(nodes) != 1 {
		t.Errorf("members after rejected joins: %v", nodes)
	}
	if err := joinWith(t, n, ca, ca.node("n2")); err != nil {
		t.Fatal(err)
	}
	awaitAudit(t, n, "MemberJoin", `"certificate":"alice"`, `"outcome":"refused"`)
	awaitAudit(t, n, "MemberJoin", `"certificate":"n2"`, `"member"`, `"address":"127.0.0.1:`, `"code":"OK"`)
}

func TestOpenPeerPortWarning(t *testing.T) {
	for scheme, want := range map[string]int{"http": 1, "https": 0} {
		core, log := observer.New(zap.WarnLevel)
		n := &Node{cfg: Default(), log: zap.New(core)}
		n.trust = nodetls.New(n.cfg.tls(), n.log, prometheus.NewRegistry())
		n.cfg.ListenPeerURLs[0].Scheme = scheme
		n.cfg.ClientTLS.ClientCertAuth, n.cfg.PeerTLS.ClientCertAuth = true, true
		if n.warnUnsafeTLS(); log.FilterMessageSnippet("peer port").Len() != want {
			t.Errorf("%s: %v", scheme, log.All())
		}
	}
}

// reaches reports whether a call from one node gets to another.
func reaches(t *testing.T, from, to *Node) bool {
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := bootstrap.CatalogNodes(ctx, from.net, to.ID())
	return err == nil
}

// TestPeerRevocationAndRotation changes the files of n1 only, so n1 alone has to enforce them in both
// directions. Then both nodes move to a new CA.
func TestPeerRevocationAndRotation(t *testing.T) {
	t.Parallel()
	ca := newCA(t, "old", 30)
	id1, id2 := ca.node("n1"), ca.node("n2")
	n1 := start(t, secured(t, ca, id1))
	c := secured(t, ca, id2)
	c.InitialCluster, c.Join = nil, urlStrings(n1.cfg.AdvertisePeerURLs)
	n2 := start(t, c)
	connected := func() bool { return reaches(t, n1, n2) && reaches(t, n2, n1) }
	separated := func(why string) {
		t.Helper()
		_ = n1.trust.Peer.Enforce()
		if out, in := reaches(t, n1, n2), reaches(t, n2, n1); out || in {
			t.Fatalf("%s: outgoing calls work: %v, incoming: %v", why, out, in)
		}
	}
	awaitTLS(t, "the nodes are connected", connected)
	files := n1.cfg.PeerTLS
	writeTLSFile(t, files.CRLFile, ca.crl(id2))
	separated("revoked")
	writeTLSFile(t, files.CRLFile, ca.crl())
	awaitTLS(t, "the nodes reconnect", connected)

	next := newCA(t, "new", 30)
	writeTLSFile(t, files.TrustedCAFile, next.text)
	writeTLSFile(t, n2.cfg.PeerTLS.TrustedCAFile, next.text)
	if err := n1.trust.Peer.Enforce(); err == nil || !n1.trust.Peer.CAs()[0].Equal(ca.cert) {
		t.Fatalf("a CA file that arrives before the certificates must only cause a warning: %v", err)
	}
	awaitTLS(t, "the nodes stay connected", connected)
	next.reissue(t, id1)
	separated("CA removed")
	next.reissue(t, id2)
	awaitTLS(t, "the nodes connect with the new CA", connected)
}

// reissue replaces the files of a node's certificate.
func (ca *identityFiles) reissue(t *testing.T, id *identityFiles) {
	renewed := ca.node(id.cert.Subject.CommonName)
	writeTLSFile(t, id.keyFile, checked(os.ReadFile(renewed.keyFile)))
	writeTLSFile(t, id.file, renewed.text)
}

// TestBadCRL: a node does not start with a bad CRL, and a running one keeps the last good list.
func TestBadCRL(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	ca := newCA(t, "ca", 30)
	good, revoked := ca.node("good"), ca.node("revoked")
	c := secured(t, ca, ca.node("n1"))
	n := start(t, c)
	open := checked(handshake(t, n.ClientAddr(), "h2", revoked))
	list := slices.Concat(newCA(t, "other", 30).crl(), ca.crl(revoked))
	writeTLSFile(t, c.PeerTLS.CRLFile, list)
	// The server itself closes a silent connection much later than Run does.
	if _, err := io.WriteString(open, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(n.trust.Peer.Enforce(), open.SetReadDeadline(time.Now().Add(time.Minute))); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(open); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection of a revoked client stays open")
	}
	flipped := bytes.Clone(list)
	flipped[bytes.Index(list, revoked.cert.SerialNumber.Bytes())+1] ^= 1
	for name, text := range map[string][]byte{"empty": {}, "truncated": list[:len(list)-9], "flipped": flipped, "missing": nil} {
		if writeTLSFile(t, c.PeerTLS.CRLFile, text); text == nil {
			_ = os.Remove(c.PeerTLS.CRLFile)
		}
		for _, addr := range []string{n.ClientAddr(), c.AdvertisePeerURLs[0].Host} {
			_, goodErr := handshake(t, addr, "h2", good)
			if _, err := handshake(t, addr, "h2", revoked); err == nil || goodErr != nil {
				t.Errorf("%s CRL: the revoked certificate gets %v, the good one %v", name, err, goodErr)
			}
		}
		fresh := c
		if fresh.PrepareTLS(zap.NewNop()) == nil {
			t.Errorf("%s CRL: a node would start", name)
		}
	}
}

// TestSerialNumberOfCA: revoking a certificate that has the same serial number as a CA does not revoke the CA.
func TestSerialNumberOfCA(t *testing.T) {
	t.Parallel()
	root := newCA(t, "root", 30)
	ca := signCertificate(t, root, "intermediate", 30, &x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
	c := secured(t, ca, ca.node("n1"))
	writeTLSFile(t, c.PeerTLS.TrustedCAFile, slices.Concat(root.text, ca.text))
	n := start(t, c)
	for _, tc := range []struct {
		name     string
		crl      []byte
		admitted bool
	}{
		{"the root lists its own number", root.crl(root), true},
		{"the intermediate lists its own number", ca.crl(ca), true},
		{"the root revokes the intermediate", root.crl(ca), false},
	} {
		writeTLSFile(t, c.PeerTLS.CRLFile, tc.crl)
		if _, err := handshake(t, n.ClientAddr(), "h2", ca.node("alice")); (err == nil) != tc.admitted {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

// TestClientCARotation follows the documented procedure, and checks what the expiry metric is computed from.
func TestClientCARotation(t *testing.T) {
	old, next := newCA(t, "old", 1), newCA(t, "new", 3650)
	own := old.node("n1")
	c := secured(t, old, own)
	n := start(t, c)
	file := c.ClientTLS.TrustedCAFile
	both := slices.Concat(next.text, old.text)
	for i, step := range []struct {
		text    []byte
		trusted []*identityFiles // the first expires first
	}{
		{old.text, []*identityFiles{old}},
		{both, []*identityFiles{old, next}},
		{both[:len(both)-99], []*identityFiles{old, next}},
		{next.text, []*identityFiles{next}},
	} {
		if writeTLSFile(t, file, step.text); bytes.Equal(step.text, both) {
			next.reissue(t, own)
		}
		for _, ca := range []*identityFiles{old, next} {
			if _, err := handshake(t, n.ClientAddr(), "h2", ca.node("alice")); (err == nil) != slices.Contains(step.trusted, ca) {
				t.Errorf("step %d, a client of %s: %v", i, ca.cert.Subject, err)
			}
		}
		_ = n.trust.Peer.Enforce()
		if got := checked(n.trust.FirstToExpire(file)); !got.Equal(step.trusted[0].cert) {
			t.Errorf("step %d: the expiry of %s is reported", i, got.Subject)
		}
	}
}
