// Package nodetls decides which certificates a node accepts from its clients and peers, keeps the CA and CRL files in force, and
// reports certificates that are invalid or about to expire.
package nodetls

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/prometheus/client_golang/prometheus"
	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// Config is the part of a node's configuration that concerns TLS.
type Config struct {
	ClientTLS, PeerTLS         *tlsinfo.TLSInfo
	ClientAutoTLS, PeerAutoTLS bool
	ListenPeerURLs             []url.URL
	ClientCertIdentity         auth.CertIdentity
}

// Trusts decides which certificates the node accepts.
type Trusts struct {
	cfg     Config
	log     *zap.Logger
	metrics certificateMetrics
	// The CAs and CRLs in force. Each is nil if its side has no TLS. Both are set before Run.
	Client, Peer *tlsserve.Trust
}

// New returns the trusts of a node, which has no listener yet.
func New(cfg Config, log *zap.Logger, reg prometheus.Registerer) *Trusts {
	return &Trusts{cfg: cfg, log: log, metrics: newCertificateMetrics(reg)}
}

func newTrust(info *tlsinfo.TLSInfo, log *zap.Logger, ownFiles ...string) (*tlsserve.Trust, error) {
	return tlsserve.NewTrust(info.TrustedCAFile, info.CRLFile, log, ownFiles...)
}

// ClientListener returns the TLS configuration of the client, HTTP and metrics listeners.
func (ts *Trusts) ClientListener() (*tls.Config, error) {
	base, err := tlsserve.ServerConfig(*ts.cfg.ClientTLS)
	if err != nil {
		return nil, err
	}
	if ts.Client, err = newTrust(ts.cfg.ClientTLS, ts.log); err != nil {
		return nil, err
	}
	return ts.Client.Server(base, nil), nil
}

// PeerDial returns the TLS configuration for connections to other nodes, and the files that complete it.
func (c Config) PeerDial(log *zap.Logger) (*tls.Config, *tlsserve.Trust, error) {
	base, err := tlsserve.ClientConfig(*c.PeerTLS)
	if err != nil {
		return nil, nil, err
	}
	// A self-signed certificate encrypts, but other nodes cannot verify it.
	base.InsecureSkipVerify = base.InsecureSkipVerify || c.PeerAutoTLS
	own := slices.DeleteFunc([]string{c.PeerTLS.CertFile, c.PeerTLS.ClientCertFile}, func(file string) bool { return file == "" })
	trust, err := newTrust(c.PeerTLS, log, own...)
	return base, trust, err
}

// admitPeer returns the check that follows chain verification and the allowed names on the peer listener.
// dial has the certificate that this node presents to others.
func (ts *Trusts) admitPeer(dial *tls.Config) tlsserve.Admit {
	return func(ctx context.Context, cert *x509.Certificate, from net.Addr) error {
		if ts.mayBeClient(cert) {
			if err := checkNodeCertificate(cert, presented(dial)); err != nil {
				return err
			}
		}
		if ts.cfg.PeerTLS.SkipClientSANVerify {
			return nil
		}
		return tlsserve.CheckAddress(ctx, net.DefaultResolver, cert, from)
	}
}

// presented returns the certificate that a node dials with, or nil if it cannot be loaded.
func presented(dial *tls.Config) *x509.Certificate {
	if dial.GetClientCertificate == nil {
		return nil
	}
	pair, err := dial.GetClientCertificate(nil)
	if err != nil {
		return nil
	}
	return pair.Leaf
}

// NamesPeers reports whether the operator has said which certificates are nodes'.
func (c Config) NamesPeers() bool {
	t := c.PeerTLS
	//lint:ignore SA1019 programs that embed a node may still set the deprecated fields
	return len(t.AllowedCNs)+len(t.AllowedHostnames) > 0 || t.AllowedCN != "" || t.AllowedHostname != ""
}

// clientCAs returns the CAs of clients' certificates, or none if this node does not know them.
func (ts *Trusts) clientCAs() []*x509.Certificate {
	if ts.Client == nil {
		return nil
	}
	return ts.Client.CAs()
}

// mayBeClient reports whether a certificate that the peer CA has signed could belong to a client. That is
// ruled out by a list of allowed names, or by a peer CA that is not the clients'.
func (ts *Trusts) mayBeClient(cert *x509.Certificate) bool {
	if ts.cfg.NamesPeers() {
		return false
	}
	cas := ts.clientCAs()
	return len(cas) == 0 || ts.SharesCA() || slices.ContainsFunc(cas, func(ca *x509.Certificate) bool {
		return cert.CheckSignatureFrom(ca) == nil
	})
}

// SharesCA reports whether a CA is trusted for both clients and peers.
func (ts *Trusts) SharesCA() bool {
	if ts.Peer == nil {
		return false
	}
	for _, peer := range ts.Peer.CAs() {
		for _, client := range ts.clientCAs() {
			sameKey := slices.Equal(peer.RawSubjectPublicKeyInfo, client.RawSubjectPublicKeyInfo)
			if sameKey || peer.CheckSignatureFrom(client) == nil || client.CheckSignatureFrom(peer) == nil {
				return true
			}
		}
	}
	return false
}

// checkNodeCertificate tells a node's certificate from a client's when one CA signs both. A node's also serves
// its listener, so it is valid for server authentication and has a host name or IP address. With
// --peer-client-cert-file it need not, so only what this node's own certificate has is required.
func checkNodeCertificate(cert, own *x509.Certificate) error {
	lacks := ""
	switch {
	case !forServers(cert) && (own == nil || forServers(own)):
		lacks = "the extended key usage serverAuth"
	case !hasHost(cert) && (own == nil || hasHost(own)):
		lacks = "a DNS name or IP address"
	default:
		return nil
	}
	return fmt.Errorf("tls: not a node's certificate: it lacks %s; if it is a node's, list the nodes with "+
		"--peer-cert-allowed-cn or --peer-cert-allowed-hostname", lacks)
}

func forServers(c *x509.Certificate) bool {
	return len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth) ||
		slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

func hasHost(c *x509.Certificate) bool { return len(c.DNSNames)+len(c.IPAddresses) > 0 }

// BelongsToUser reports whether a certificate would log in as a user on the client port, while this node's own
// would not. Only joins are checked for that: adding a user must not disconnect a member of the same name.
func (ts *Trusts) BelongsToUser(cert *x509.Certificate, users *auth.Copy) bool {
	identity := ts.cfg.ClientCertIdentity
	if !users.Enabled() || users.User(identity.UserOf(cert)) == nil || !ts.mayBeClient(cert) {
		return false
	}
	dial, err := tlsserve.ClientConfig(*ts.cfg.PeerTLS)
	if err != nil {
		return true
	}
	own := presented(dial)
	return own == nil || users.User(identity.UserOf(own)) == nil
}

// SetUpPeers sets up TLS for outgoing connections, and for the listener if it is secure.
func (ts *Trusts) SetUpPeers(cfg *grpcnet.Config, secure bool, rejected func(net.Addr, error)) error {
	dial, trust, err := ts.cfg.PeerDial(ts.log)
	if err != nil {
		return err
	}
	ts.Peer = trust
	cfg.ClientTLS = dial
	cfg.PrepareDial = trust.Client
	if !secure {
		return nil
	}
	server, err := tlsserve.ServerConfig(*ts.cfg.PeerTLS)
	if err != nil {
		return err
	}
	cfg.ServerTLS = trust.Server(server, ts.admitPeer(dial))
	cfg.Listener = tlsserve.Tracked(cfg.Listener)
	cfg.OnHandshakeError = rejected
	return nil
}
