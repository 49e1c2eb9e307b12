package grpcnet

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
)

// network is a set of nodes on the loopback interface. A restarted node keeps its port.
type network struct {
	limits transporttest.Limits
	gRPC   bool // the nodes never dial with plain frames
	mu     sync.Mutex
	addrs  map[ids.NodeID]string
	held   chan struct{} // closed when the network goes on; nil while it does
}

func newNetwork(l transporttest.Limits) *network {
	return &network{limits: l, addrs: map[ids.NodeID]string{}}
}

func (n *network) resolve(id ids.NodeID) (string, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	addr, ok := n.addrs[id]
	return addr, ok
}

func (n *network) listen(t testing.TB, id ids.NodeID) net.Listener {
	t.Helper()
	addr, ok := n.resolve(id)
	if !ok {
		addr = testport.Addr(t)
	}
	lis, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	n.mu.Lock()
	n.addrs[id] = lis.Addr().String()
	n.mu.Unlock()
	return holdable{lis, n}
}

// Hold implements transporttest.Network.
func (n *network) Hold(on bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case on && n.held == nil:
		n.held = make(chan struct{})
	case !on && n.held != nil:
		close(n.held)
		n.held = nil
	}
}

// holdable accepts connections that stop while the network is held.
type holdable struct {
	net.Listener
	n *network
}

func (l holdable) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &holdableConn{Conn: c, n: l.n, closed: make(chan struct{})}, nil
}

type holdableConn struct {
	net.Conn
	n      *network
	closed chan struct{}
	once   sync.Once
}

func (c *holdableConn) wait() {
	c.n.mu.Lock()
	held := c.n.held
	c.n.mu.Unlock()
	if held != nil {
		select {
		case <-held:
		case <-c.closed:
		}
	}
}

func (c *holdableConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.wait()
	return n, err
}

func (c *holdableConn) Write(b []byte) (int, error) {
	c.wait()
	return c.Conn.Write(b)
}

func (c *holdableConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (n *network) config(t testing.TB, id ids.NodeID, incarnation uint64) Config {
	return Config{
		ClusterID: 99, Self: id, Incarnation: incarnation, Version: "test",
		Listener: n.listen(t, id), Resolve: n.resolve,
		Handshake: anyProcess{}, CheckPeer: func(ids.NodeID, uint64) error { return nil }, OnRejected: func(ids.NodeID, error) {},
		LivenessTimeout:   transporttest.LivenessTimeout,
		RefusedBackoff:    50 * time.Millisecond,
		RaftQueueMessages: n.limits.RaftQueueMessages, CallsInFlight: n.limits.CallsInFlight,
		Registerer: prometheus.NewRegistry(),
	}
}

// anyProcess is a handshake that accepts every peer.
type anyProcess struct{}

func (anyProcess) Greeting(ids.NodeID) []byte                   { return nil }
func (anyProcess) Check(ids.NodeID, []byte, bool) error         { return nil }
func (anyProcess) CheckDialed(ids.NodeID, []byte, string) error { return nil }

func (n *network) Join(t *testing.T, c transporttest.Config) transporttest.Node {
	t.Helper()
	cfg := n.config(t, c.ID, c.Incarnation)
	cfg.DiskID = c.Disk
	if c.CheckPeer != nil {
		cfg.CheckPeer = c.CheckPeer
	}
	return n.join(t, cfg)
}

// join makes a node that dials with the network's protocol.
func (n *network) join(t testing.TB, cfg Config) *Transport {
	t.Helper()
	d := join(t, cfg)
	if n.gRPC {
		d.plainTriesMax = 0
	}
	return d
}

func join(t testing.TB, cfg Config) *Transport {
	t.Helper()
	d, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() })
	return d
}

func TestConformance(t *testing.T) {
	longtest.Skip(t)
	withoutLeaks := func(t *testing.T, body func(*testing.T)) {
		t.Cleanup(func() { noLeaks(t) }) // runs last
		body(t)
	}
	for name, gRPC := range protocols {
		made := func(_ *testing.T, l transporttest.Limits) transporttest.Network {
			n := newNetwork(l)
			n.gRPC = gRPC
			return n
		}
		t.Run(name, func(t *testing.T) { transporttest.Run(t, withoutLeaks, made) })
	}
}

// protocols are the values of network.gRPC, by name.
var protocols = map[string]bool{"plain": false, "gRPC": true}

// noLeaks fails the test if goroutines of the transport or of gRPC are left.
func noLeaks(t *testing.T) {
	var left string
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		buf := make([]byte, 4<<20)
		left = ""
		for g := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
			if strings.Contains(g, "noLeaks") || strings.Contains(g, "testing.(*T).Run") {
				continue
			}
			if strings.Contains(g, "multiraft/transport") || strings.Contains(g, "google.golang.org/grpc") {
				left += g + "\n\n"
			}
		}
		if left == "" {
			return
		}
	}
	t.Errorf("goroutines left:\n%s", left)
}

func startAll(t testing.TB, nodes ...*Transport) {
	t.Helper()
	for _, d := range nodes {
		if err := d.Start(); err != nil {
			t.Fatal(err)
		}
	}
}

func echo(_ ids.NodeID, p []byte, reply func([]byte, error)) { reply(p, nil) }

// callUntil repeats a call until it gets an answer.
func callUntil(t testing.TB, d *Transport, to ids.NodeID, m transport.Method) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for {
		_, err := transport.Call(ctx, d, to, m, []byte("hello"))
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func TestRefusalsAreLoggedOnBothSides(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(cfg *Config)
		remedy string
	}{
		{"another cluster", func(cfg *Config) { cfg.ClusterID = 5 }, "--initial-cluster"},
		{"another node at the address", func(cfg *Config) { cfg.Self = 3 }, "--initial-advertise-peer-urls"},
		{"another cluster, in a library", func(cfg *Config) { cfg.ClusterID, cfg.ClusterRemedy = 5, "set the ID" }, "set the ID"},
		{"another node, in a library", func(cfg *Config) { cfg.Self, cfg.AddressSetting = 3, "DNS name" }, "DNS name"},
		{"the dialled disk", func(cfg *Config) { cfg.DiskID = 66 }, "add the node again"},
		{"the dialling disk", func(cfg *Config) {
			cfg.CheckPeer = func(ids.NodeID, uint64) error { return errors.New("add the node again") }
		}, "add the node again"},
	} {
		t.Run(c.name, func(t *testing.T) {
			n := newNetwork(transporttest.Limits{})
			cores := [2]*observer.ObservedLogs{}
			var nodes [2]*Transport
			for i := range nodes {
				var core zapcore.Core
				core, cores[i] = observer.New(zapcore.ErrorLevel)
				cfg := n.config(t, ids.NodeID(i+1), 1)
				cfg.Logger = zap.New(core)
				if i == 0 {
					cfg.CheckPeer = func(_ ids.NodeID, disk uint64) error {
						if disk == 66 {
							return errors.New("add the node again")
						}
						return nil
					}
				} else {
					c.change(&cfg)
				}
				nodes[i] = join(t, cfg)
			}
			startAll(t, nodes[:]...)
			_, err := transport.Call(t.Context(), nodes[0], 2, transport.MethodRange, nil)
			if !errors.Is(err, transport.ErrNotSent) || !strings.Contains(err.Error(), c.remedy) {
				t.Errorf("the call's error: %v", err)
			}
			for i, logs := range cores {
				end := time.Now().Add(5 * time.Second)
				found := false
				for !found && time.Now().Before(end) {
					for _, e := range logs.All() {
						reason, _ := e.ContextMap()["reason"].(string)
						found = found || strings.Contains(reason, c.remedy)
					}
					time.Sleep(5 * time.Millisecond)
				}
				if !found {
					t.Errorf("node %d logged %v", i+1, logs.All())
				}
			}
		})
	}
}

// breaking is an accepted stream that breaks after the hello has arrived.
type breaking struct {
	grpc.BidiStreamingServer[pontoonpb.Frame, pontoonpb.Frame]
	ctx   context.Context
	hello *pontoonpb.Hello
}

func (s breaking) Context() context.Context { return s.ctx }
func (s breaking) RecvMsg(m any) error      { m.(*inFrame).hello = s.hello; return nil }
func (s breaking) SendMsg(any) error        { return errors.New("the stream broke") }

// TestStreamThatBreaksInHandshake: such a stream must not make the node count as alive forever.
func TestStreamThatBreaksInHandshake(t *testing.T) {
	d := join(t, newNetwork(transporttest.Limits{}).config(t, 1, 1))
	startAll(t, d)
	_ = acceptor{t: d}.Connect(breaking{ctx: t.Context(), hello: &pontoonpb.Hello{ClusterId: 99, NodeId: 2, ToNodeId: 1, Incarnation: 1, PlainFrames: true}})
	p := d.peer(2)
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(time.Millisecond) {
		p.mu.Lock()
		left := p.mu.inbound[0]
		p.mu.Unlock()
		if left == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatal("the broken stream is still the node's")
		}
	}
}

// TestStrangersLeaveNothingBehind: any program that reaches the port can send any node id. A record for each
// would stay forever, so there must be none.
func TestStrangersLeaveNothingBehind(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	home := join(t, n.config(t, 1, 1))
	cfg := n.config(t, 7, 1)
	cfg.ClusterID = 5
	stranger := join(t, cfg)
	startAll(t, home, stranger)
	if _, err := transport.Call(t.Context(), stranger, 1, transport.MethodRange, nil); !errors.Is(err, transport.ErrNotSent) {
		t.Errorf("the call's error: %v", err)
	}
	if left := home.peers(); len(left) > 0 {
		t.Errorf("node %v is remembered", left[0].id)
	}
}

// TestBlackHole: calls must not hang if a connection becomes silent without breaking.
func TestBlackHole(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	e := join(t, n.config(t, 2, 1))
	e.Handle(transport.MethodRange, echo)
	proxy := newProxy(t, n.addrs[2])
	n.addrs[2] = proxy.addr()
	d := join(t, n.config(t, 1, 1))
	startAll(t, d, e)
	callUntil(t, d, 2, transport.MethodRange)
	proxy.stall(true)
	began := time.Now()
	_, err := transport.Call(t.Context(), d, 2, transport.MethodRange, nil)
	if took := time.Since(began); !errors.Is(err, transport.ErrLost) || took > 4*time.Second {
		t.Errorf("after %v: %v", took, err)
	}
	if d.Alive(2) {
		t.Error("alive in a black hole")
	}
	proxy.stall(false)
	callUntil(t, d, 2, transport.MethodRange)
}

// TestDeadProcess: a node without a process counts as down long before the liveness timeout.
func TestDeadProcess(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	d, e := n.config(t, 1, 1), n.config(t, 2, 1)
	d.LivenessTimeout, e.LivenessTimeout = time.Minute, time.Minute
	here, there := join(t, d), join(t, e)
	there.Handle(transport.MethodRange, echo)
	startAll(t, here, there)
	callUntil(t, here, 2, transport.MethodRange)
	if !here.Alive(2) {
		t.Fatal("not alive after an answer")
	}
	time.Sleep(100 * time.Millisecond)
	if !here.Alive(2) {
		t.Fatal("down without a reason")
	}
	_ = there.Close()
	for began := time.Now(); here.Alive(2); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > 10*time.Second {
			t.Fatal("still alive ten seconds after its end")
		}
	}
}

// TestSlowTakerOfAnswers: if a node does not read its answers, they must not pile up without bound.
func TestSlowTakerOfAnswers(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	cfg := n.config(t, 2, 1)
	cfg.ReplyQueueBytes = 1 << 20
	e := join(t, cfg)
	e.Handle(transport.MethodRange, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
		reply(make([]byte, 1<<20), nil)
	})
	d := join(t, n.config(t, 1, 1))
	startAll(t, d, e)
	callUntil(t, d, 2, transport.MethodRange)
	ended := make(chan error, 200)
	release := make(chan struct{})
	for range cap(ended) {
		d.Go(t.Context(), 2, transport.MethodRange, nil, func(_ []byte, err error) {
			<-release // a done that blocks, against the rules, stops the reader
			ended <- err
		})
	}
	time.Sleep(500 * time.Millisecond)
	close(release)
	lost := 0
	for range cap(ended) {
		if err := <-ended; errors.Is(err, transport.ErrLost) {
			lost++
		}
	}
	if lost == 0 {
		t.Error("no stream was broken")
	}
}

// TestLargeAnswersLetOthersPass: large answers to a client must not delay the answers to the sequencer's
// exchanges.
func TestLargeAnswersLetOthersPass(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	const large = 30
	replies := make(chan func([]byte, error), large)
	d, e := join(t, n.config(t, 1, 1)), join(t, n.config(t, 2, 1))
	e.Handle(transport.MethodRange, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) { replies <- reply })
	e.Handle(transport.MethodExchange, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
		for range large {
			(<-replies)(make([]byte, 8<<20), nil)
		}
		reply([]byte("small"), nil)
	})
	startAll(t, d, e)
	order := make(chan int, large+1)
	done := func(b []byte, err error) {
		if err != nil {
			t.Error(err)
		}
		order <- len(b)
	}
	for range large {
		d.Go(t.Context(), 2, transport.MethodRange, nil, done)
	}
	d.Go(t.Context(), 2, transport.MethodExchange, nil, done)
	before := 0
	for <-order > 100 {
		before++
	}
	if before > large/2 {
		t.Errorf("%d of %d large answers came before a small one", before, large)
	}
	for range large - before {
		<-order
	}
}

func TestConfigIsChecked(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	good := n.config(t, 1, 1)
	defer func() { _ = good.Listener.Close() }()
	for what, change := range map[string]func(c *Config){
		"Self":     func(c *Config) { c.Self = 0 },
		"Listener": func(c *Config) { c.Listener = nil },
		"Resolve":  func(c *Config) { c.Resolve = nil },
		"TLS":      func(c *Config) { c.ServerTLS = &tls.Config{} },
	} {
		cfg := good
		change(&cfg)
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), what) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestMetrics(t *testing.T) {
	n := newNetwork(transporttest.Limits{})
	reg := prometheus.NewPedanticRegistry()
	cfg := n.config(t, 1, 1)
	cfg.Registerer = reg
	d, e := join(t, cfg), join(t, n.config(t, 2, 1))
	e.Handle(transport.MethodRange, echo)
	startAll(t, d, e)
	callUntil(t, d, 2, transport.MethodRange)
	d.SendRaft(2, []*pontoonpb.RaftMessage{{RangeId: 1}})
	shown := func() (names []string, roundTrips uint64) {
		families, err := reg.Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range families {
			names = append(names, f.GetName())
			if f.GetName() == "etcd_network_peer_round_trip_time_seconds" {
				roundTrips = f.Metric[0].Histogram.GetSampleCount()
			}
		}
		return names, roundTrips
	}
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if _, n := shown(); n > 0 {
			break
		} else if time.Now().After(end) {
			t.Fatal("no round trip was measured")
		}
	}
	names, _ := shown()
	for _, name := range []string{
		"pontoon_transport_alive", "etcd_network_peer_sent_bytes_total",
		"etcd_network_peer_received_bytes_total", "etcd_network_peer_sent_failures_total",
	} {
		if !slices.Contains(names, name) {
			t.Errorf("%s is missing", name)
		}
	}
	n.mu.Lock()
	delete(n.addrs, 2) // it was removed from the cluster
	n.mu.Unlock()
	if names, _ := shown(); len(names) > 0 {
		t.Errorf("a node that was removed still has these metrics: %q", names)
	}
}

// proxy forwards connections to a target, or holds everything back.
type proxy struct {
	lis net.Listener

	mu      sync.Mutex
	cond    sync.Cond
	stalled bool
	closed  bool
	conns   []net.Conn
}

func newProxy(t *testing.T, target string) *proxy {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{lis: lis}
	p.cond.L = &p.mu
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			in, err := lis.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target)
			if err != nil {
				_ = in.Close()
				continue
			}
			p.mu.Lock()
			p.conns = append(p.conns, in, out)
			p.mu.Unlock()
			wg.Go(func() { p.copy(in, out) })
			wg.Go(func() { p.copy(out, in) })
		}
	})
	t.Cleanup(func() {
		_ = lis.Close()
		p.mu.Lock()
		p.closed = true
		for _, c := range p.conns {
			_ = c.Close()
		}
		p.cond.Broadcast()
		p.mu.Unlock()
		wg.Wait()
	})
	return p
}

func (p *proxy) addr() string { return p.lis.Addr().String() }

func (p *proxy) stall(on bool) {
	p.mu.Lock()
	p.stalled = on
	p.cond.Broadcast()
	p.mu.Unlock()
}

func (p *proxy) copy(dst, src net.Conn) {
	defer func() { _ = dst.Close(); _ = src.Close() }()
	buf := make([]byte, 32<<10)
	for {
		n, err := src.Read(buf)
		p.mu.Lock()
		for p.stalled && !p.closed {
			p.cond.Wait()
		}
		p.mu.Unlock()
		if err != nil {
			return
		}
		if _, err := dst.Write(buf[:n]); err != nil {
			return
		}
	}
}

func certificate(t *testing.T) (tls.Certificate, *x509.CertPool) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA:        true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, pool
}

// TestBusyStream: a Raft stream that always has messages to send leads to a live node. Raft messages have no
// answers, so only the pings show that it is alive.
func TestBusyStream(t *testing.T) {
	longtest.Skip(t)
	net := newNetwork(transporttest.Limits{})
	ca, cb := net.config(t, 1, 1), net.config(t, 2, 1)
	ca.LivenessTimeout, cb.LivenessTimeout = time.Second, time.Second
	a, b := join(t, ca), join(t, cb)
	a.HandleRaft(func(ids.NodeID, []*pontoonpb.RaftMessage) {})
	b.HandleRaft(func(ids.NodeID, []*pontoonpb.RaftMessage) {})
	startAll(t, a, b)
	m := []*pontoonpb.RaftMessage{{Message: make([]byte, 100<<10)}}
	for end := time.Now().Add(4 * time.Second); time.Now().Before(end); {
		if !a.SendRaft(2, m) {
			time.Sleep(time.Millisecond)
		}
	}
	if n := a.peer(2).stats[calls.Raft].breaks.Load(); n > 0 {
		t.Errorf("the Raft stream to a living node broke %d times", n)
	}
}
