package grpcnet

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/framenet"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// until fails the test if a condition does not become true.
func until(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(20 * time.Second); !cond(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not so: %s", what)
		}
	}
}

// plain reports whether a node's stream to another one has plain frames.
func plain(d *Transport, to ids.NodeID, c calls.Class) bool {
	return d.peer(to).link(c).protocol() == "frames"
}

// secure gives a configuration TLS, with certificates that both sides check.
func secure(t *testing.T, cfg Config) Config {
	cert, pool := certificate(t)
	cfg.ServerTLS = &tls.Config{Certificates: []tls.Certificate{cert}, ClientCAs: pool,
		ClientAuth: tls.RequireAndVerifyClientCert, NextProtos: []string{"h2"}}
	cfg.ClientTLS = &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: pool}
	return cfg
}

// TestSomeWithTLS: the nodes of a cluster can get TLS one after the other, or all at once. Then they know
// addresses that were without it.
func TestSomeWithTLS(t *testing.T) {
	for name, c := range map[string]struct {
		bothTLS bool
		known   map[ids.NodeID]bool
	}{
		"one after the other": {known: map[ids.NodeID]bool{1: true}},
		"all at once":         {bothTLS: true},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNetwork(transporttest.Limits{})
			a, b := secure(t, n.config(t, 1, 1)), n.config(t, 2, 1)
			b.ClientTLS = a.ClientTLS
			if c.bothTLS {
				b.ServerTLS = a.ServerTLS
			}
			a.Secure = func(id ids.NodeID) bool { return c.known[id] }
			b.Secure = a.Secure
			first, second := join(t, a), join(t, b)
			first.Handle(transport.MethodRange, echo)
			second.Handle(transport.MethodRange, echo)
			startAll(t, first, second)
			callUntil(t, first, 2, transport.MethodRange)
			callUntil(t, second, 1, transport.MethodRange)
		})
	}
}

// TestProtocols: nodes connect with plain frames and with gRPC, with and without TLS.
func TestProtocols(t *testing.T) {
	for name, gRPC := range protocols {
		for _, withTLS := range []bool{false, true} {
			n := newNetwork(transporttest.Limits{})
			n.gRPC = gRPC
			a, b := n.config(t, 1, 1), n.config(t, 2, 1)
			if withTLS {
				a = secure(t, a)
				b.ServerTLS, b.ClientTLS = a.ServerTLS, a.ClientTLS
			}
			d, e := n.join(t, a), n.join(t, b)
			e.Handle(transport.MethodRange, echo)
			startAll(t, d, e)
			callUntil(t, d, 2, transport.MethodRange)
			if got := plain(d, 2, calls.Calls); got == gRPC {
				t.Errorf("%s, TLS %v: plain frames: %v", name, withTLS, got)
			}
		}
	}
}

// TestProxyForHTTP: if a proxy between the nodes refuses all but HTTP/2, gRPC is used, and the log says so.
func TestProxyForHTTP(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	e := join(t, n.config(t, 2, 1))
	e.Handle(transport.MethodRange, echo)
	target := n.addrs[2]
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	forward := func(in net.Conn) {
		defer func() { _ = in.Close() }()
		first := make([]byte, 3)
		if _, err := io.ReadFull(in, first); err != nil || string(first) != "PRI" {
			return
		}
		out, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer func() { _ = out.Close() }()
		wg.Go(func() { _, _ = io.Copy(in, out); _ = in.Close() })
		if _, err := out.Write(first); err == nil {
			_, _ = io.Copy(out, in)
		}
	}
	wg.Go(func() {
		for {
			in, err := lis.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { forward(in) })
		}
	})
	n.addrs[2] = lis.Addr().String()
	core, log := observer.New(zap.WarnLevel)
	cfg := n.config(t, 1, 1)
	cfg.Logger = zap.New(core)
	d := join(t, cfg)
	t.Cleanup(func() { _, _ = d.Close(), lis.Close(); wg.Wait() })
	startAll(t, d, e)
	callUntil(t, d, 2, transport.MethodRange)
	if plain(d, 2, calls.Calls) {
		t.Error("plain frames went through")
	}
	if log.FilterMessageSnippet("plain frames do not reach").Len() == 0 {
		t.Error("the log does not say that gRPC is used")
	}
}

// TestForgottenConnection: a firewall forgets an idle connection. The link notices that before the next call.
func TestForgottenConnection(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	a, b := n.config(t, 1, 1), n.config(t, 2, 1)
	a.LivenessTimeout, b.LivenessTimeout = 100*time.Millisecond, 100*time.Millisecond
	d, e := join(t, a), join(t, b)
	e.Handle(transport.MethodFeed, echo)
	startAll(t, d, e)
	callUntil(t, d, 2, transport.MethodFeed)
	n.Hold(true)
	defer n.Hold(false)
	until(t, "the idle stream ends", func() bool { return !d.peer(2).link(calls.Bulk).connected() })
}

// hello sends the first frame of node 1 over a connection of its own, and receives the answer.
func hello(t *testing.T, n *network, to ids.NodeID, like *Transport) (net.Conn, *framenet.Conn) {
	t.Helper()
	raw, err := net.Dial("tcp", n.addrs[to])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = raw.Close() })
	conn := framenet.New(raw)
	f, err := helloFrame(like.hello(to, calls.Bulk, nil))
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.Send(*f.buf); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Receive(helloMax); err != nil {
		t.Fatal(err)
	}
	return raw, conn
}

// TestSilentDialer: a machine that has lost its power closes no connection. The other nodes do, in the end.
func TestSilentDialer(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	cfg := n.config(t, 2, 1)
	cfg.LivenessTimeout = 50 * time.Millisecond
	e := join(t, cfg)
	startAll(t, e)
	_, conn := hello(t, n, 2, join(t, n.config(t, 1, 1)))
	if _, err := conn.Receive(helloMax); !errors.Is(err, framenet.ErrClosed) {
		t.Errorf("the connection ended with %v", err)
	}
}

// TestFrameTooLong: such a frame ends the connection at once, and the log says why.
func TestFrameTooLong(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	core, log := observer.New(zap.InfoLevel)
	cfg := n.config(t, 2, 1)
	cfg.Logger = zap.New(core)
	startAll(t, join(t, cfg))
	raw, conn := hello(t, n, 2, join(t, n.config(t, 1, 1)))
	if _, err := raw.Write(binary.BigEndian.AppendUint32(nil, frameRecvMax+1)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Receive(helloMax); !errors.Is(err, framenet.ErrClosed) {
		t.Errorf("the connection ended with %v", err)
	}
	until(t, "the log says why", func() bool {
		for _, l := range log.FilterMessage("closed a peer connection").All() {
			why, _ := l.ContextMap()["error"].(string)
			if strings.Contains(why, "frame of 16777217 bytes") {
				return true
			}
		}
		return false
	})
}

// TestSilentConnections: Close does not wait for programs that connect and say nothing.
func TestSilentConnections(t *testing.T) {
	for _, withTLS := range []bool{false, true} {
		n := newNetwork(transporttest.Limits{})
		a, b := n.config(t, 1, 1), n.config(t, 2, 1)
		if withTLS {
			a = secure(t, a)
			b.ServerTLS, b.ClientTLS = a.ServerTLS, a.ClientTLS
		}
		d, e := join(t, a), join(t, b)
		d.Handle(transport.MethodRange, echo)
		startAll(t, d, e)
		for range 3 {
			conn, err := net.Dial("tcp", n.addrs[1])
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
		}
		callUntil(t, e, 1, transport.MethodRange) // the listener has accepted them before
		began := time.Now()
		_ = d.Close()
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("TLS %v: Close took %v", withTLS, took)
		}
	}
}

// TestTLS: a node without TLS does not connect to one with it, and the log says why.
func TestTLS(t *testing.T) {
	for name, gRPC := range protocols {
		n := newNetwork(transporttest.Limits{})
		n.gRPC = gRPC
		core, log := observer.New(zap.WarnLevel)
		cfg := secure(t, n.config(t, 2, 1))
		cfg.Logger = zap.New(core)
		e, bare := n.join(t, cfg), n.join(t, n.config(t, 1, 1))
		e.Handle(transport.MethodRange, echo)
		startAll(t, e, bare)
		if _, err := transport.Call(t.Context(), bare, 2, transport.MethodRange, nil); !errors.Is(err, transport.ErrNotSent) {
			t.Errorf("%s: a node without TLS: %v", name, err)
		}
		until(t, "the log says why it was rejected", func() bool { // it may come after the rejection
			return log.FilterMessage("rejected connection on peer endpoint").Len() > 0
		})
	}
}

// TestCertificates: a node that dials with plain frames has to show the same certificate as one with gRPC,
// and checks that of the other node.
func TestCertificates(t *testing.T) {
	foreign := secure(t, Config{}).ClientTLS
	refuse := func([][]byte, [][]*x509.Certificate) error { return errors.New("another name is allowed") }
	for name, change := range map[string]func(dials, accepts *Config){
		"none":                     func(_, _ *Config) {},
		"no certificate":           func(d, _ *Config) { d.ClientTLS.Certificates = nil },
		"certificate of others":    func(d, _ *Config) { d.ClientTLS.Certificates = foreign.Certificates },
		"authority of others":      func(d, _ *Config) { d.ClientTLS.RootCAs = foreign.RootCAs },
		"name that is not allowed": func(_, a *Config) { a.ServerTLS.VerifyPeerCertificate = refuse },
		"server's name":            func(d, _ *Config) { d.ClientTLS.VerifyPeerCertificate = refuse },
	} {
		for _, gRPC := range []bool{false, true} {
			n := newNetwork(transporttest.Limits{})
			a := secure(t, n.config(t, 1, 1))
			b := n.config(t, 2, 1)
			b.ServerTLS, b.ClientTLS = a.ServerTLS.Clone(), a.ClientTLS.Clone()
			change(&a, &b)
			d, e := join(t, a), join(t, b)
			startAll(t, d, e)
			l := newLink(d.peer(2), calls.Calls)
			dial := l.dialPlain
			if gRPC {
				dial = l.dialGRPC
			}
			s, err := l.open(n.addrs[2], dial)
			if (err == nil) != (name == "none") {
				t.Errorf("%s, gRPC %v: %v", name, gRPC, err)
			}
			if err == nil {
				l.closeStream(s)
			}
		}
	}
}
