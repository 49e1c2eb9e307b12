package listener

import "net/url"

// SocketPrefix begins an address that is a Unix socket.
const SocketPrefix = "unix:"

// Address returns the host:port of a URL, or SocketPrefix and the path of its Unix socket.
func Address(u url.URL) string {
	if u.Scheme == "unix" || u.Scheme == "unixs" {
		return SocketPrefix + u.Host + u.Path
	}
	return u.Host
}

// Secure reports whether a URL uses TLS.
func Secure(u url.URL) bool { return u.Scheme == "https" || u.Scheme == "unixs" }
