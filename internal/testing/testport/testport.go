// Package testport reserves TCP ports for tests that must know an address before its server listens, or
// while the server is down.
//
// Listening on port 0 and closing the listener is not enough: until the server binds the port, the kernel may
// hand it to any other listener or outgoing connection on the machine.
package testport

import (
	"net"
	"strconv"
	"testing"
)

// Addr returns a loopback address that stays reserved until the test ends. Servers can listen on it any
// number of times. While none does, connections to it are refused.
func Addr(t testing.TB) string {
	t.Helper()
	port, release, err := Reserve()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
}
