package testport

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

// TestServerRestarts checks that a server can use a reserved address repeatedly, and that it looks like a dead
// server in between.
func TestServerRestarts(t *testing.T) {
	addr := Addr(t)
	for range 3 {
		if _, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("dial without a server: %v, want connection refused", err)
		}
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = conn.Close(), l.Close()
	}
}

// TestNotAssignedToOthers draws enough ephemeral ports that dozens would hit one of the addresses if these
// were merely free.
func TestNotAssignedToOthers(t *testing.T) {
	reserved := map[string]bool{}
	for range 200 {
		reserved[Addr(t)] = true
	}
	for range 3000 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		_ = l.Close()
		if reserved[l.Addr().String()] {
			t.Fatalf("the kernel assigned the reserved address %s", l.Addr())
		}
	}
}
