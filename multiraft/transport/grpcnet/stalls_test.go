package grpcnet

import (
	"io"
	"net"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
)

// narrowListener accepts connections that deliver nothing from their first large packet on.
type narrowListener struct{ net.Listener }

func (l narrowListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return narrowConn{conn}, err
}

type narrowConn struct{ net.Conn }

func (c narrowConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 1400 {
		_, _ = io.Copy(io.Discard, c.Conn)
		return 0, io.EOF
	}
	return n, err
}

// TestStalling: a link that drops large packets is reported, but not after a single stall.
func TestStalling(t *testing.T) {
	longtest.Skip(t)
	n := newNetwork(transporttest.Limits{})
	cfg := n.config(t, 2, 1)
	cfg.Listener = narrowListener{cfg.Listener}
	a, b := join(t, n.config(t, 1, 1)), join(t, cfg)
	b.Handle(transport.MethodNode, echo)
	startAll(t, a, b)
	stall := func() bool {
		until(t, "the peer is alive", func() bool { return a.Alive(2) })
		callUntil(t, a, 2, transport.MethodNode)
		if _, err := transport.Call(t.Context(), a, 2, transport.MethodNode, make([]byte, 8<<10)); err == nil {
			t.Fatal("a large call succeeded")
		}
		return len(a.Stalling()) > 0
	}
	if stall() {
		t.Error("reported after one stall")
	}
	until(t, "the link is reported", stall)
}
