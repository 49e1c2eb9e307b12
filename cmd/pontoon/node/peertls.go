package node

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/nodetls"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
)

func (c *Config) tls() nodetls.Config {
	return nodetls.Config{
		ClientTLS: &c.ClientTLS, PeerTLS: &c.PeerTLS, ClientAutoTLS: c.ClientAutoTLS, PeerAutoTLS: c.PeerAutoTLS,
		ListenPeerURLs: c.ListenPeerURLs, ClientCertIdentity: c.ClientCertIdentity,
	}
}

// clientsNeedCertificate reports whether the client listeners with TLS ask for a certificate.
func (c *Config) clientsNeedCertificate() bool {
	return c.ClientTLS.ClientCertAuth || c.ClientTLS.TrustedCAFile != ""
}

// openPeerPort reports whether the peer listener accepts callers without a certificate.
func (c *Config) openPeerPort() bool {
	overTLS := len(c.ListenPeerURLs) > 0 && listener.Secure(c.ListenPeerURLs[0])
	if len(c.PeerListeners) > 0 {
		l, ok := c.PeerListeners[0].(*Listener)
		overTLS = ok && l.Secure()
	}
	return !overTLS || !c.PeerTLS.ClientCertAuth && c.PeerTLS.TrustedCAFile == ""
}

// openPeerPortRemedy ends the warnings about such a listener.
const openPeerPortRemedy = "use https:// peer URLs, and set --peer-client-cert-auth and --peer-trusted-ca-file"

// warnUnsafeTLS logs a setup in which the peer port bypasses the protection of the client port. The warning
// for enabled auth is in users.fetch.
func (n *Node) warnUnsafeTLS() {
	c := &n.cfg
	switch {
	case c.Transport != nil: // there is no peer listener
	case c.openPeerPort() && c.clientsNeedCertificate():
		n.log.Warn("clients need a certificate, but anyone who reaches the peer port can read and write all data: " +
			openPeerPortRemedy)
	case !c.openPeerPort() && !c.tls().NamesPeers() && n.trust.SharesCA():
		n.log.Warn("clients and peers share a CA, so a client certificate that resembles a node's can join the " +
			"cluster: use a separate --peer-trusted-ca-file, or set --peer-cert-allowed-cn")
	}
}
