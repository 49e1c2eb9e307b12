package api

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gorilla/websocket"
	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// meteredConn counts what the server reads from a client that is not the node itself.
type meteredConn struct {
	net.Conn
	read *atomic.Int64
}

func (c meteredConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.read.Add(int64(n))
	return n, err
}

// listenMetered serves all protocols to the clients that dial from now on. Each write takes 100 ms.
func (n *served) listenMetered() (read *atomic.Int64) {
	read = &atomic.Int64{}
	_ = n.pipe.Close()
	n.wg.Wait()
	pipe := gateway.NewPipeListener(func(c net.Conn) net.Conn { return meteredConn{c, read} })
	n.pipe = pipe
	n.wg.Go(func() { _ = n.s.Serve(pipe) })
	n.OnSubmit = func(done func(proto.Message, error)) {
		time.AfterFunc(100*time.Millisecond, func() { done(&pb.PutResponse{Header: &pb.ResponseHeader{Revision: 5}}, nil) })
	}
	return read
}

func (n *served) dialNet(ctx context.Context, _, _ string) (net.Conn, error) { return n.pipe.Dial(ctx) }

func putJSON(size int) string {
	return fmt.Sprintf(`{"key":"YQ==","value":"%s"}`, base64.StdEncoding.EncodeToString(make([]byte, size)))
}

func (n *served) post(body io.Reader) error { return n.postTo("/v3/kv/put", body) }

func (n *served) postTo(path string, body io.Reader) error {
	client := http.Client{Transport: &http.Transport{DialContext: n.dialNet, DisableKeepAlives: true}}
	resp, err := client.Post("http://node"+path, "application/json", body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", resp.Status, text)
	}
	return nil
}

func (n *served) postOverSocket(body string) error {
	c, _, err := (&websocket.Dialer{NetDialContext: n.dialNet}).Dial("ws://node/v3/kv/put", nil)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.WriteMessage(websocket.TextMessage, []byte(body)); err != nil {
		return err
	}
	_, text, err := c.ReadMessage()
	if err == nil && !strings.Contains(string(text), "revision") {
		err = fmt.Errorf("response %s", text)
	}
	return err
}

// carryAll sends a put many times over one stream, and returns the first error.
func carryAll(ctx context.Context, c *grpc.ClientConn, r *pb.PutRequest, times int) error {
	ss, err := callspb.NewCallsClient(c).Carry(ctx)
	if err != nil {
		return err
	}
	message, _ := proto.Marshal(r)
	go func() {
		for id := range uint64(times) {
			_ = ss.Send(&callspb.Requests{ // Recv returns the error
				Requests: []*callspb.Request{{Id: id + 1, Method: pb.KV_Put_FullMethodName, Message: message}},
			})
		}
	}()
	for left := times; left > 0; {
		m, err := ss.Recv()
		if err != nil {
			return err
		}
		for _, a := range m.Answers {
			if left--; len(a.Status) > 0 {
				return fmt.Errorf("status %q", a.Status)
			}
		}
	}
	return nil
}

// TestBurstOfPuts: whatever the protocol, a node reads only as much of a burst as it has memory for, and
// serves all of it in the end.
func TestBurstOfPuts(t *testing.T) {
	longtest.Skip(t)
	const limit, puts, size = 16 * mib, 40, mib / 2
	req, text := put("a", strings.Repeat("v", size)), putJSON(size)
	for _, way := range []struct {
		name  string
		calls int
		send  func(context.Context, *served, *grpc.ClientConn) error
	}{
		{"gRPC", puts, func(ctx context.Context, _ *served, c *grpc.ClientConn) error {
			_, err := pb.NewKVClient(c).Put(ctx, req)
			return err
		}},
		{"carried", 1, func(ctx context.Context, _ *served, c *grpc.ClientConn) error { return carryAll(ctx, c, req, puts) }},
		{"JSON", puts, func(_ context.Context, n *served, _ *grpc.ClientConn) error { return n.post(strings.NewReader(text)) }},
		{"WebSocket", puts, func(_ context.Context, n *served, _ *grpc.ClientConn) error { return n.postOverSocket(text) }},
	} {
		t.Run(way.name, func(t *testing.T) {
			withMemory(t, limit, func(n *served) {
				if grpcGo && way.name == "gRPC" {
					return // grpc-go reads a unary request before it is admitted
				}
				read, c := n.listenMetered(), n.dial()
				defer c.Close()
				kv := pb.NewKVClient(c)
				if _, err := kv.Put(n.t.Context(), put("a", "first")); err != nil {
					n.t.Fatal(err)
				}
				var wg sync.WaitGroup
				for range way.calls {
					wg.Go(func() {
						if err := way.send(n.t.Context(), n, c); err != nil {
							n.t.Error(err)
						}
					})
				}
				if synctest.Wait(); read.Load() > limit/2 {
					n.t.Errorf("the node has read %d MiB before it has served anything", read.Load()/mib)
				}
				begun := time.Now()
				if _, err := kv.Put(n.t.Context(), put("a", "small")); err != nil || time.Since(begun) > 100*time.Millisecond {
					n.t.Errorf("a small put beside the burst: %v after %v", err, time.Since(begun))
				}
				wg.Wait()
			})
		})
	}
}

// TestOversizedJSON: a request that can never succeed is not told to retry, even if it exceeds the memory for
// bodies.
func TestOversizedJSON(t *testing.T) {
	withMemory(t, 16*mib, func(n *served) {
		n.listenMetered()
		c, err := n.pipe.Dial(n.t.Context())
		if err != nil {
			n.t.Fatal(err)
		}
		defer c.Close()
		text := putJSON(8 * mib)
		go fmt.Fprintf(c, "POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: %d\r\n\r\n%s", len(text), text)
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			n.t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		if resp.StatusCode != http.StatusBadRequest || !strings.Contains(string(body), "request is too large") {
			n.t.Errorf("%s: %s", resp.Status, body)
		}
	})
}

// TestStalledUpload: a client that stops in the middle of a body loses its memory to others, and is told so.
func TestStalledUpload(t *testing.T) {
	withMemory(t, 16*mib, func(n *served) {
		n.listenMetered()
		text := putJSON(mib)
		stalled, err := n.pipe.Dial(n.t.Context())
		if err != nil {
			n.t.Fatal(err)
		}
		defer stalled.Close()
		fmt.Fprintf(stalled, "POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: %d\r\n\r\n%s", len(text), text[:100000])
		time.Sleep(time.Hour) // it may wait as long as nobody needs the memory
		if held := n.held(); held < mib {
			n.t.Errorf("%d bytes are counted", held)
		}
		c, begun := n.dial(), time.Now()
		defer c.Close()
		if grpcGo { // its requests do not compete for this memory
			err = n.post(strings.NewReader(text))
		} else {
			_, err = pb.NewKVClient(c).Put(n.t.Context(), put("a", strings.Repeat("v", mib)))
		}
		if err != nil || time.Since(begun) > time.Second {
			n.t.Errorf("another client: %v after %v", err, time.Since(begun))
		}
		resp, err := http.ReadResponse(bufio.NewReader(stalled), nil)
		if err != nil || resp.StatusCode != http.StatusTooManyRequests {
			n.t.Errorf("the stalled client: %v, %v", resp, err)
		}
	})
}

// TestBodiesThroughProxies: gRPC over Go's HTTP/2 server cannot wait for memory. What exceeds it is rejected.
func TestBodiesThroughProxies(t *testing.T) {
	const limit = 16 * mib
	withMemoryOnce(t, Config{}, limit, func(n *served) {
		ctx := gateway.ConnContext(n.s.intake)(n.t.Context(), nil)
		part := append(binary.BigEndian.AppendUint32([]byte{0}, mib), make([]byte, mib/2)...)
		var reading atomic.Int64
		var wg sync.WaitGroup
		for range 60 {
			body, client := io.Pipe()
			r := httptest.NewRequestWithContext(ctx, http.MethodPost, pb.KV_Put_FullMethodName, body)
			r.ProtoMajor = 2
			r.Header.Set("Content-Type", "application/grpc")
			wg.Go(func() {
				reading.Add(1)
				defer reading.Add(-1)
				w := httptest.NewRecorder()
				n.s.withGRPC(nil).ServeHTTP(w, r)
				if code := w.Header().Get("Grpc-Status"); client.Close() == nil && code == "0" {
					n.t.Error("half of a request was served")
				}
			})
			go func() { _, _ = client.Write(part) }()
			time.AfterFunc(time.Millisecond, func() { _ = client.Close() })
			synctest.Wait()
		}
		if bytes := reading.Load() * mib / 2; bytes == 0 || bytes > limit/2 {
			n.t.Errorf("the node holds %d bytes of incomplete requests", bytes)
		}
		wg.Wait()
	})
}
