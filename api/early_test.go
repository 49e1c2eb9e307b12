package api

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"sync"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// TestEarly: a node that waits for its cluster answers probes and no requests. It serves clients that have
// connected meanwhile as soon as it is ready. If there are too many, it closes the oldest connections first.
func TestEarly(t *testing.T) { overBoth(t, testEarly) }

func testEarly(t *testing.T) {
	ready := make(chan struct{})
	r := runWhen(t, ready)
	defer r.stop()
	for path, want := range map[string]int{
		"/livez": http.StatusOK, "/health?serializable=true": http.StatusOK,
		"/version": http.StatusOK, "/metrics": http.StatusOK,
		"/readyz": http.StatusServiceUnavailable, "/health": http.StatusServiceUnavailable,
	} {
		if got, body := r.http(t, r.addr, path, ""); got != want {
			t.Errorf("%s: %d %s, want %d", path, got, body, want)
		}
	}
	got, body := r.http(t, r.addr, "/v3/kv/put", `{"key": "YQ==", "value": "MQ=="}`)
	if got != http.StatusServiceUnavailable || !isUnavailable(body) {
		t.Errorf("a put over HTTP: %d %s", got, body)
	}
	testEarlyProtocols(t, r)

	var first net.Conn
	for i := range earlyMax + 10 {
		c, err := net.Dial("tcp", r.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := io.WriteString(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			first = c
			time.Sleep(50 * time.Millisecond) // otherwise another connection may be accepted before this one
		}
	}
	_ = first.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := first.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the oldest of too many connections: %v, want its end", err)
	}

	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{r.addr}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := cli.Put(ctx, "a", "1")
		done <- err
	}()
	select {
	case err := <-done:
		t.Fatalf("a put before the node is ready: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	close(ready)
	if err := <-done; err != nil {
		t.Errorf("a put that came early: %v", err)
	}
}

// isUnavailable reports whether a response in JSON is an error that clients retry.
func isUnavailable(body string) bool {
	var e struct{ Code codes.Code }
	return json.Unmarshal([]byte(body), &e) == nil && e.Code == codes.Unavailable
}

// testEarlyProtocols: WebSockets, and gRPC calls from a reverse proxy, are rejected in their own protocols.
func testEarlyProtocols(t *testing.T, r *running) {
	_, resp, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+r.addr+"/v3/watch", nil)
	if resp == nil {
		t.Fatal(err)
	}
	if body, _ := io.ReadAll(resp.Body); !isUnavailable(string(body)) {
		t.Errorf("a WebSocket: %s %s", resp.Status, body)
	}
	proxy := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
	defer proxy.CloseIdleConnections()
	resp, err = (&http.Client{Transport: proxy}).Post("https://"+r.tls+"/etcdserverpb.KV/Put", "application/grpc", nil)
	if err != nil {
		t.Fatal(err)
	}
	if _ = resp.Body.Close(); resp.StatusCode != http.StatusOK || resp.Header.Get("Grpc-Status") != "14" {
		t.Errorf("a gRPC call: %s %v", resp.Status, resp.Header)
	}
}

// TestCloseInFlight: requests in flight are answered, even if they take as long as an election. A client that
// waits for a lock gets an error that it retries.
func TestCloseInFlight(t *testing.T) {
	longtest.Skip(t)
	arrived := make(chan struct{})
	r := runWith(t, func(n *fakeNode, c *ServerConfig) {
		c.TraceStream = func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
			return h(srv, ss)
		}
		c.Trace = func(ctx context.Context, req any, info *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			if method := path.Base(info.FullMethod); method == "Put" || method == "Unlock" || method == "Lock" {
				arrived <- struct{}{}
				<-n.services.shutdown.Done()
				time.Sleep(2200 * time.Millisecond)
			}
			return h(ctx, req)
		}
	})
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{r.addr}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	var clients sync.WaitGroup
	for _, request := range []func(){
		func() {
			if _, err := cli.Put(t.Context(), "a", "1"); err != nil {
				t.Errorf("a put over gRPC: %v", err)
			}
		},
		func() { ask(t, dialSocket(t, r.addr, "/v3/kv/put", nil), `{"key":"YQ=="}`, `"revision"`) },
		func() {
			if got, body := r.http(t, r.addr, "/v3/lock/unlock", `{"key":"YQ=="}`); got != http.StatusOK {
				t.Errorf("an unlock: %d %s", got, body)
			}
		},
		func() {
			if got, body := r.http(t, r.addr, "/v3/lock/lock", `{"name":"YQ=="}`); !isUnavailable(body) {
				t.Errorf("a lock: %d %s", got, body)
			}
		},
	} {
		clients.Go(request)
		<-arrived
	}
	r.stop()
	clients.Wait()
}

// TestEarlyClose: a server can be closed before its node is ready.
func TestEarlyClose(t *testing.T) { overBoth(t, testEarlyClose) }

func testEarlyClose(t *testing.T) {
	r := runWhen(t, make(chan struct{}))
	c, err := net.Dial("tcp", r.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := io.WriteString(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	r.stop()
}
