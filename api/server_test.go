package api

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// running is a server on a real port.
type running struct {
	node *fakeNode
	s    *Server
	addr string
	tls  string // the same with TLS
	ops  string
	both string // with TLS and without
	log  *observer.ObservedLogs
	reg  *prometheus.Registry
	stop func()
}

// grpcGo has the servers of tests use gRPC's own for clients that speak only gRPC. Only overBoth sets it, and
// no tests run in parallel.
var grpcGo bool

// overBoth runs a test with each of the two servers for such clients.
func overBoth(t *testing.T, test func(*testing.T)) {
	for _, grpcGo = range []bool{true, false} {
		t.Run(map[bool]string{true: "grpc-go", false: "pontoon"}[grpcGo], test)
	}
}

func run(t *testing.T) *running { return runWith(t, func(*fakeNode, *ServerConfig) {}) }

// runWhen is run for a node that serves no clients until ready is closed.
func runWhen(t *testing.T, ready <-chan struct{}) *running {
	return runWith(t, func(_ *fakeNode, c *ServerConfig) { c.Ready = ready })
}

// runWith is run with another configuration.
func runWith(t *testing.T, change func(*fakeNode, *ServerConfig)) *running {
	t.Helper()
	c := newFakeCluster(t, 1, "m")
	core, log := observer.New(zap.WarnLevel)
	r := &running{node: c.nodes[1], log: log, reg: prometheus.NewRegistry()}
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	cfg := ServerConfig{
		Stuck: func() error {
			if r.node.stuck.Load() {
				return errors.New("the log writer has stood still for 1m0s")
			}
			return nil
		},
		Origins: []string{"https://tool.example"}, Logger: zap.New(core), GRPCGo: grpcGo,
		Registerer: r.reg, KeepAliveMinTime: time.Second, TLS: &tls.Config{Certificates: certified.TLS.Certificates},
		Handlers: map[string]http.Handler{"/metrics": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, "some metrics")
		})},
	}
	change(r.node, &cfg)
	var err error
	if r.s, err = NewServer(serving(cfg), r.node.services); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	listen := func(serve func(net.Listener) error) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			// The listener may be closed before Serve begins.
			if err := serve(l); err != nil && !errors.Is(err, net.ErrClosed) {
				t.Errorf("serve: %v", err)
			}
		})
		return l.Addr().String()
	}
	r.both = listen(r.s.ServeBoth)
	r.addr, r.tls, r.ops = listen(r.s.Serve), listen(r.s.ServeTLS), listen(func(l net.Listener) error { return r.s.ServeHTTP(l, false) })
	r.stop = func() {
		http.DefaultClient.CloseIdleConnections()
		if err := r.s.Close(); err != nil {
			t.Error(err)
		}
		if err := r.s.Close(); err != nil {
			t.Errorf("second close: %v", err)
		}
		wg.Wait()
		c.close()
	}
	return r
}

func (r *running) http(t *testing.T, addr, path, body string) (int, string) {
	t.Helper()
	var resp *http.Response
	var err error
	if body == "" {
		resp, err = http.Get("http://" + addr + path)
	} else {
		resp, err = http.Post("http://"+addr+path, "application/json", strings.NewReader(body))
	}
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(b)
}

func TestServer(t *testing.T) { overBoth(t, testServer) }

func testServer(t *testing.T) {
	before := runtime.NumGoroutine()
	r := run(t)
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{r.addr}, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	ctx := context.Background()
	if _, err := cli.Put(ctx, "a", "1"); err != nil {
		t.Fatal(err)
	}
	if _, err := cli.Put(ctx, "z", "2"); err != nil {
		t.Fatal(err)
	}
	got, err := cli.Get(clientv3.WithRequireLeader(ctx), "", clientv3.WithPrefix())
	if err != nil || got.Count != 2 || got.Header.Revision != 3 {
		t.Errorf("get over two ranges: %v, %v", got, err)
	}
	if _, err := pb.NewKVClient(cli.ActiveConnection()).Put(ctx, put("a", "1"), grpc.UseCompressor("gzip")); err != nil {
		t.Errorf("put of a client that compresses: %v", err)
	}
	if _, err := cli.Put(ctx, "", "x"); err != rpctypes.ErrEmptyKey {
		t.Errorf("put without a key: %v", err)
	}
	_, err = cli.Put(ctx, "big", string(make([]byte, 1600<<10)))
	if err != rpctypes.ErrRequestTooLarge {
		t.Errorf("put of 1.6 MiB: %v", err)
	}
	_, err = pb.NewKVClient(cli.ActiveConnection()).Put(ctx, put("big", string(make([]byte, 2200<<10))))
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("put of 2.2 MiB: %v", err)
	}
	st, err := cli.Status(ctx, r.addr)
	if err != nil || st.Version == "" || st.Header.Revision != 4 {
		t.Errorf("status: %v, %v", st, err)
	}
	if as, err := cli.AuthStatus(ctx); err != nil || as.Enabled {
		t.Errorf("auth status: %v, %v", as, err)
	}
	r.node.OnWrite = func(rangegroup.Request) error { panic("a bug") }
	if _, err := cli.Put(ctx, "a", "1"); status.Code(err) != codes.Internal {
		t.Errorf("after a panic: %v", err)
	}
	r.node.OnWrite = nil
	if _, err := cli.Put(ctx, "a", "1"); err != nil {
		t.Errorf("the server did not survive a panic: %v", err)
	}
	mfs, err := r.reg.Gather()
	if err != nil || len(mfs) == 0 {
		t.Errorf("metrics: %v, %v", mfs, err)
	}
	for _, name := range []string{"etcd_server_has_leader", "etcd_server_is_leader", "etcd_mvcc_db_total_size_in_bytes"} {
		i := slices.IndexFunc(mfs, func(m *dto.MetricFamily) bool { return m.GetName() == name })
		if i < 0 || mfs[i].Metric[0].Gauge.GetValue() == 0 {
			t.Errorf("etcd's dashboards miss %s", name)
		}
	}
	checkCallMetrics(t, mfs)
	cli.Close()
	r.stop()
	for range 100 {
		if runtime.NumGoroutine() <= before {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
	buf := make([]byte, 1<<20)
	t.Errorf("%d goroutines before, %d after:\n%s", before, runtime.NumGoroutine(), buf[:runtime.Stack(buf, true)])
}

func TestHTTP(t *testing.T) { overBoth(t, testHTTP) }

func testHTTP(t *testing.T) {
	r := run(t)
	defer r.stop()
	for _, tc := range []struct{ addr, path, body, want string }{
		{r.addr, "/health", "", `{"health":"true","reason":""}`},
		{r.addr, "/health?serializable=true", "", `{"health":"true"`},
		{r.addr, "/livez", "", "ok\n"},
		{r.addr, "/readyz?verbose", "", "[+]linearizable_read ok"},
		{r.addr, "/readyz/serializable_read", "", "ok\n"},
		{r.addr, "/metrics", "", "some metrics"},
		{r.addr, "/debug/vars", "", `"memstats": {`},
		{r.addr, "/v3/kv/put", `{"key":"Zm9v","value":"YmFy"}`, `"revision":"2"`},
		{r.addr, "/v3/kv/range", `{"key":"Zm9v"}`, `"value":"YmFy"`},
		{r.addr, "/v3beta/kv/range", `{"key":"Zm9v"}`, `"value":"YmFy"`},
		{r.addr, "/v3/maintenance/status", `{}`, `"raft_term":"6"`},
		{r.addr, "/pontoon/v1/range/list", `{}`, `"ranges":`},
		{r.ops, "/health", "", `{"health":"true"`},
		{r.ops, "/metrics", "", "some metrics"},
	} {
		code, body := r.http(t, tc.addr, tc.path, tc.body)
		if code != http.StatusOK || !strings.Contains(body, tc.want) {
			t.Errorf("%s: %d %q, want %q", tc.path, code, body, tc.want)
		}
	}
	if code, body := r.http(t, r.addr, "/v3/kv/put", `{"value":"YmFy"}`); code != http.StatusBadRequest || !strings.Contains(body, "key is not provided") {
		t.Errorf("bad put: %d %q", code, body)
	}
	if code, _ := r.http(t, r.ops, "/v3/kv/range", `{"key":"Zm9v"}`); code != http.StatusNotFound {
		t.Errorf("the API on a port that is not for clients: %d", code)
	}
	if code, _ := r.http(t, r.addr, "/health", "x"); code != http.StatusMethodNotAllowed {
		t.Errorf("POST /health: %d", code)
	}
	var v map[string]string
	if code, body := r.http(t, r.addr, "/version", ""); code != 200 || json.Unmarshal([]byte(body), &v) != nil ||
		!strings.HasPrefix(v["etcdserver"], "3.7.") || v["etcdcluster"] != "3.7.0" {
		t.Errorf("version: %q", body)
	}
}

// TestSilentConnections: browsers open connections that they use much later, or never.
func TestSilentConnections(t *testing.T) { overBoth(t, testSilentConnections) }

func testSilentConnections(t *testing.T) {
	const timeout = 50 * time.Millisecond
	r := runWith(t, func(_ *fakeNode, c *ServerConfig) { c.SniffTimeout = timeout })
	defer r.stop()
	for _, addr := range []string{r.addr, r.both, r.ops} {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		time.Sleep(4 * timeout)
		if _, err := io.WriteString(c, "GET /health HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatalf("%s: %v", addr, err)
		}
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", addr, resp.Status)
		}
	}
}

// TestCloseDespiteSilence: clients that have sent nothing yet do not delay the end of the server.
func TestCloseDespiteSilence(t *testing.T) {
	r := runWith(t, func(_ *fakeNode, c *ServerConfig) { c.SniffTimeout = time.Hour })
	for _, addr := range []string{r.addr, r.tls, r.both} {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	time.Sleep(20 * time.Millisecond) // they are accepted
	r.stop()
	if n := r.log.Len(); n > 0 {
		t.Errorf("the log has %v", r.log.All())
	}
}

// TestCloseAsksAll: when the server is closed, clients of gRPC go elsewhere at once, even if an answer over
// HTTP still takes its time.
func TestCloseAsksAll(t *testing.T) { overBoth(t, testCloseAsksAll) }

func testCloseAsksAll(t *testing.T) {
	begun, left := make(chan struct{}), make(chan struct{})
	r := runWith(t, func(_ *fakeNode, c *ServerConfig) {
		c.Handlers["/slow"] = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			close(begun)
			<-left
		})
	})
	conn, err := grpc.NewClient(r.addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := pb.NewKVClient(conn).Put(t.Context(), put("a", "1")); err != nil {
		t.Fatal(err)
	}
	var slow sync.WaitGroup
	slow.Go(func() {
		if resp, err := http.Get("http://" + r.addr + "/slow"); err != nil {
			t.Errorf("the answer that takes its time: %v", err)
		} else {
			_ = resp.Body.Close()
		}
	})
	<-begun
	slow.Go(r.stop)
	conn.WaitForStateChange(t.Context(), connectivity.Ready)
	close(left)
	slow.Wait()
}

// TestCloseHealthWatch: clients that watch the health of their connection do not delay the end of the server.
func TestCloseHealthWatch(t *testing.T) { overBoth(t, testCloseHealthWatch) }

func testCloseHealthWatch(t *testing.T) {
	r := run(t)
	conn, err := grpc.NewClient(r.addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ss, err := healthpb.NewHealthClient(conn).Watch(t.Context(), &healthpb.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if h, err := ss.Recv(); err != nil || h.Status != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("at first: %v, %v", h, err)
	}
	r.stop()
	for err == nil { // it may say that it does not serve any more
		_, err = ss.Recv()
	}
	if !strings.Contains(err.Error(), "the node is shutting down") {
		t.Errorf("at the end: %v", err)
	}
}

// TestCloseKeepAlive: busy clients of HTTP/1 lose no request when the server is closed.
func TestCloseKeepAlive(t *testing.T) { overBoth(t, testCloseKeepAlive) }

func testCloseKeepAlive(t *testing.T) {
	r := run(t)
	r.s.partFor = time.Second / 2 // the machine may be busy
	var clients, connected sync.WaitGroup
	for range 20 {
		connected.Add(1)
		clients.Go(func() {
			web := &http.Client{Transport: &http.Transport{}} // which uses one connection
			for first, told := true, false; !told; first = false {
				body := io.NopCloser(strings.NewReader(`{"key":"YQ=="}`)) // which cannot be sent again
				resp, err := web.Post("http://"+r.addr+"/v3/kv/put", "application/json", body)
				if first {
					connected.Done()
				}
				if err != nil {
					t.Error(err)
					return
				}
				_, _ = io.Copy(io.Discard, resp.Body)
				_ = resp.Body.Close()
				if told = resp.Close; resp.StatusCode != http.StatusOK {
					t.Error(resp.Status)
				}
			}
		})
	}
	connected.Wait()
	r.stop()
	clients.Wait()
}

// TestProbeThatSendsNoMore: nc and socat end their side of the connection before they read the answer.
func TestProbeThatSendsNoMore(t *testing.T) {
	r := runWith(t, func(_ *fakeNode, c *ServerConfig) {
		c.Stuck = func() error {
			time.Sleep(20 * time.Millisecond) // the server notices the end
			return nil
		}
	})
	defer r.stop()
	for _, path := range []string{"/health", "/readyz"} {
		c, err := net.Dial("tcp", r.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_, err = io.WriteString(c, "GET "+path+" HTTP/1.0\r\n\r\n")
		if err = errors.Join(err, c.(*net.TCPConn).CloseWrite()); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(c); err != nil || !strings.Contains(string(got), "200 OK") {
			t.Errorf("%s: %s, %v", path, got, err)
		}
	}
}

// TestProbes: /livez fails only for a problem of this process, and /readyz only if no range can be served
// here.
func TestProbes(t *testing.T) {
	longtest.Skip(t)
	overBoth(t, testProbes)
}

func testProbes(t *testing.T) {
	r := run(t)
	defer r.stop()
	expect := func(when string, want map[string]int) {
		t.Helper()
		for path, code := range want {
			began := time.Now()
			if got, body := r.http(t, r.addr, path, ""); got != code || time.Since(began) > 4*time.Second {
				t.Errorf("%s: %s is %d after %v, want %d: %s", when, path, got, time.Since(began), code, body)
			}
		}
	}
	r.node.OnConfirm = func() (<-chan struct{}, error) { return nil, io.ErrUnexpectedEOF }
	expect("a range without majority", map[string]int{"/livez": 200, "/readyz": 200, "/health": 200})
	r.node.NoSequencer.Store(true)
	expect("no sequencer", map[string]int{"/livez": 200, "/health?serializable=true": 200, "/readyz": 503, "/readyz/linearizable_read": 503,
		"/readyz?exclude=linearizable_read": 200, "/health": 503})
	r.node.NoSequencer.Store(false)
	r.node.stuck.Store(true)
	expect("a disk that hangs", map[string]int{"/livez": 503, "/readyz": 503, "/health?serializable=true": 503})
}

// TestOneSecurePort: a port with TLS answers clients that can speak HTTP/2, such as curl, browsers and
// Prometheus. It also serves clients that offer the same protocols and use gRPC.
func TestOneSecurePort(t *testing.T) { overBoth(t, testOneSecurePort) }

func testOneSecurePort(t *testing.T) {
	r := run(t)
	defer r.stop()
	both := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2", "http/1.1"}}
	web := http.Client{Transport: &http.Transport{TLSClientConfig: both.Clone(), ForceAttemptHTTP2: true}}
	defer web.CloseIdleConnections()
	resp, err := web.Get("https://" + r.tls + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("metrics over %s: %s", resp.Proto, resp.Status)
	}
	// A reverse proxy offers both, and sends gRPC over its existing connection.
	ask := append([]byte{0, 0, 0, 0, 3}, "\x0a\x01a"...) // RangeRequest{Key: "a"}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+r.tls+"/etcdserverpb.KV/Range", bytes.NewReader(ask))
	if err != nil {
		t.Fatal(err)
	}
	req.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	if resp, err = web.Do(req); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		t.Error(err)
	}
	_ = resp.Body.Close()
	if resp.Proto != "HTTP/2.0" || resp.StatusCode != http.StatusOK || resp.Trailer.Get("Grpc-Status") != "0" {
		t.Errorf("gRPC through a proxy: %s %s, trailer %v", resp.Proto, resp.Status, resp.Trailer)
	}
	for _, url := range []string{"https://" + r.both, "http://" + r.both} {
		resp, err := web.Get(url + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", url, resp.Status)
		}
	}
	for _, offers := range [][]string{nil, both.NextProtos} {
		c := both.Clone()
		c.NextProtos = offers
		cli, err := clientv3.New(clientv3.Config{Endpoints: []string{r.tls}, TLS: c, Logger: zap.NewNop()})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		if _, err := cli.Put(ctx, "a", "1"); err != nil {
			t.Errorf("put of a client that offers %q: %v", offers, err)
		}
		cancel()
		cli.Close()
	}
}

// TestHTTP2Alone: clients that offer nothing but HTTP/2 get the same pages. Among them are Node's http2 and
// the health checks of some load balancers.
func TestHTTP2Alone(t *testing.T) {
	r := runWith(t, func(_ *fakeNode, c *ServerConfig) {
		c.Hosts = []string{"of.requests.without.tls"}
		c.Handlers["/panic"] = http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("a bug") })
	})
	defer r.stop()
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, Protocols: new(http.Protocols),
	}
	transport.Protocols.SetHTTP2(true)
	defer transport.CloseIdleConnections()
	value := strings.Repeat("MTIz", 300_000)
	for _, tc := range []struct {
		method, path, body string
		code               int
		want               string
	}{
		{"GET", "/health", "", 200, `{"health":"true","reason":""}`},
		{"GET", "/nothing", "", 404, "404 page not found"},
		{"HEAD", "/health", "", 405, ""},
		{"OPTIONS", "/", "", 200, ""},
		{"POST", "/v3/kv/put", `{"key":"YQ==","value":"` + value + `"}`, 200, `"revision":"2"`},
		{"POST", "/v3/kv/range", `{"key":"YQ=="}`, 200, value},
		{"POST", "/v3/kv/put", `{"key":"YQ==","value":"` + strings.Repeat(value, 4) + `"}`, 413, ""},
		{"GET", "/panic", "", 500, ""},
	} {
		url, body := "https://"+r.tls+tc.path, strings.NewReader(tc.body)
		req, err := http.NewRequestWithContext(t.Context(), tc.method, url, body)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := transport.RoundTrip(req)
		if err != nil {
			t.Errorf("%s %s: %v", tc.method, tc.path, err)
			continue
		}
		got, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != tc.code || !strings.Contains(string(got), tc.want) {
			t.Errorf("%s %s: %s with %d bytes, %.99s, %v", tc.method, url, resp.Status, len(got), got, err)
		}
	}
}

// TestRefusedTLS: a client that does not trust the node causes a line in the log. Many such clients cause
// only a few lines.
func TestRefusedTLS(t *testing.T) { overBoth(t, testRefusedTLS) }

func testRefusedTLS(t *testing.T) {
	r := run(t)
	defer r.stop()
	for range 30 { // ten of them are logged
		if c, err := tls.Dial("tcp", r.tls, &tls.Config{ServerName: "example.com"}); err == nil {
			_ = c.Close()
			t.Fatal("the certificate is trusted")
		}
	}
	c, err := net.Dial("tcp", r.tls) // like a load balancer's probe
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
	if c, err := tls.Dial("tcp", r.addr, nil); err == nil {
		_ = c.Close()
		t.Error("TLS on a port without it")
	}
	lines := func() int { return r.log.FilterMessage("rejected connection on client endpoint").Len() }
	for range 100 {
		if lines() == 10 {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	if n := lines(); n != 10 {
		t.Errorf("%d lines for 30 refused connections, want 10", n)
	}
}

// TestPortProbes: load balancers connect only to see whether that is possible. Some then send RST.
func TestPortProbes(t *testing.T) {
	r := run(t)
	for _, linger := range []int{-1, 0} {
		for _, addr := range []string{r.addr, r.tls, r.both} {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Millisecond) // it is accepted
			_ = c.(*net.TCPConn).SetLinger(linger)
			_ = c.Close()
		}
	}
	time.Sleep(10 * time.Millisecond)
	r.stop()
	if n := r.log.Len(); n > 0 {
		t.Errorf("the log has %v", r.log.All())
	}
}

// TestRefusedProxy: the log says what to do if a proxy sends a header of the PROXY protocol.
func TestRefusedProxy(t *testing.T) {
	r := run(t)
	defer r.stop()
	addrs := []string{r.addr, r.tls, r.both}
	for _, header := range []string{
		"PROXY TCP4 127.0.0.1 127.0.0.1 5 6\r\n",
		"\r\n\r\n\x00\r\nQUIT\n!\x11\x00\f\x7f\x00\x00\x01\x7f\x00\x00\x01\x00\x05\x00\x06",
	} {
		for _, addr := range addrs {
			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			_, err = io.WriteString(c, header+"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
			if _, rerr := c.Read(make([]byte, 1)); err != nil || rerr == nil {
				t.Errorf("%q: %v, %v", header, err, rerr)
			}
		}
	}
	if n := r.log.FilterField(zap.Error(tlsserve.ErrProxy)).Len(); n != 2*len(addrs) {
		t.Errorf("%d lines say so: %v", n, r.log.All())
	}
}

// TestOtherSites: pages of other web sites can change nothing, unless the operator has allowed the site.
func TestOtherSites(t *testing.T) { overBoth(t, testOtherSites) }

func testOtherSites(t *testing.T) {
	r := run(t)
	defer r.stop()
	for _, tc := range []struct {
		what, method, origin, site string
		code                       int
		allowed                    string
	}{
		{"a program", "POST", "", "", 200, ""},
		{"a page of this node", "POST", "http://" + r.addr, "same-origin", 200, ""},
		{"a page of another site", "POST", "https://other.example", "cross-site", 403, ""},
		{"an old browser", "POST", "https://other.example", "", 403, ""},
		{"the same without an origin", "POST", "", "cross-site", 403, ""},
		{"a sandboxed page", "POST", "null", "cross-site", 403, ""},
		{"a site that is named", "POST", "https://tool.example", "cross-site", 200, "https://tool.example"},
		{"its question before", "OPTIONS", "https://tool.example", "cross-site", 200, "https://tool.example"},
		{"the question of another site", "OPTIONS", "https://other.example", "cross-site", 200, ""},
		{"its name with another port", "POST", "https://tool.example:8443", "cross-site", 403, ""},
	} {
		req, err := http.NewRequestWithContext(t.Context(), tc.method, "http://"+r.addr+"/v3/kv/put", strings.NewReader(`{"key":"YQ=="}`))
		if err != nil {
			t.Fatal(err)
		}
		for name, value := range map[string]string{"Origin": tc.origin, "Sec-Fetch-Site": tc.site} {
			if value != "" {
				req.Header.Set(name, value)
			}
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if got := resp.Header.Get("Access-Control-Allow-Origin"); resp.StatusCode != tc.code || got != tc.allowed {
			t.Errorf("%s: %s, allowed %q; want %d, %q", tc.what, resp.Status, got, tc.code, tc.allowed)
		}
	}
	named := runWith(t, func(_ *fakeNode, c *ServerConfig) { c.Hosts = []string{"localhost", "N1.example"} })
	defer named.stop()
	for host, want := range map[string]int{"n1.example:2379": 200, "localhost": 200, "other.example": 421, "127.0.0.1:1": 421} {
		req := httptest.NewRequest(http.MethodGet, "http://"+host+"/version", nil)
		w := httptest.NewRecorder()
		if named.s.api.ServeHTTP(w, req); w.Code != want {
			t.Errorf("a request to %s: %d, want %d", host, w.Code, want)
		}
	}
	for in, want := range map[string]string{"*": "*", "HTTPS://Tool.example/": "https://tool.example", "https://a:443": "https://a", "http://a:8080": "http://a:8080", "a": "", "http://a/x": ""} {
		if got, err := gateway.ParseOrigin(in); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", in, got, err)
		}
	}
}
