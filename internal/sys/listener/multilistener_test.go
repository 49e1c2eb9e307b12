package listener

import (
	"errors"
	"net"
	"testing"
)

// TestJoinedListeners: connections to each listener are accepted, and Close closes both.
func TestJoinedListeners(t *testing.T) {
	var lns []net.Listener
	for range 2 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		lns = append(lns, l)
	}
	j := Join(lns)
	for _, l := range lns {
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		got, err := j.Accept()
		if err != nil || got.RemoteAddr().String() != c.LocalAddr().String() {
			t.Fatalf("%v, %v", got, err)
		}
		_, _ = got.Close(), c.Close()
	}
	if err := j.Close(); err != nil {
		t.Error(err)
	}
	if _, err := j.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}
