package listener

import (
	"net/url"
	"strings"
)

// SocketPrefix begins an address that is a Unix socket.
const SocketPrefix = "unix:"

// Address returns the host:port of a URL, or SocketPrefix and the path of its Unix socket.
func Address(u url.URL) string {
	if u.Scheme == "unix" || u.Scheme == "unixs" {
		return SocketPrefix + u.Host + u.Path
	}
	return u.Host
}

// ParsePeer returns the Address of a peer URL, and whether it uses TLS. As in --join, the scheme is optional, and
// secureByDefault applies without one.
func ParsePeer(peer string, secureByDefault bool) (addr string, secure bool) {
	if u, err := url.Parse(peer); err == nil && u.Host+u.Path != "" && strings.Contains(peer, ":/") {
		return Address(*u), Secure(*u)
	}
	return peer, secureByDefault
}

// Secure reports whether a URL uses TLS.
func Secure(u url.URL) bool { return u.Scheme == "https" || u.Scheme == "unixs" }
