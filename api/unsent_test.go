package api

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const mib = 1 << 20

// served is a node with a broker, whose clients have connections in memory. So they run in virtual time.
type served struct {
	*fakeNode
	t    *testing.T
	s    *Server
	pipe *gateway.PipeListener
	wg   sync.WaitGroup
}

// withMemory runs f with a node that has some memory for requests. At the end everything must be given back.
func withMemory(t *testing.T, limit int64, f func(n *served)) {
	t.Helper()
	withConfig(t, Config{}, limit, f)
}

// withConfig is withMemory with another configuration of the services.
func withConfig(t *testing.T, cfg Config, limit int64, f func(n *served)) {
	t.Helper()
	overBoth(t, func(t *testing.T) { withMemoryOnce(t, cfg, limit, f) })
}

func withMemoryOnce(t *testing.T, cfg Config, limit int64, f func(n *served)) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, 1, "m")
		n := &served{fakeNode: c.nodes[1], t: t, pipe: gateway.NewPipeListener(nil)}
		n.deps.Memory = budget.New(limit)
		svc := n.open(t, cfg)
		var err error
		if n.s, err = NewServer(serving(ServerConfig{GRPCGo: grpcGo}), svc); err != nil {
			t.Fatal(err)
		}
		n.wg.Go(func() { n.s.serveGRPC(n.pipe) })
		f(n)
		time.Sleep(time.Second) // Go's HTTP server closes a connection late if it has not read all of a request
		synctest.Wait()
		n.atRest()
		_ = n.pipe.Close()
		if err := n.s.Close(); err != nil {
			t.Error(err)
		}
		n.wg.Wait()
		c.close()
	})
}

func (n *served) atRest() {
	n.t.Helper()
	all, _ := n.deps.Memory.Usage()
	for _, u := range all {
		if u.Granted != 0 || u.Waiting != 0 {
			n.t.Errorf("at rest %v has %d bytes and %d that wait", u.Class, u.Granted, u.Waiting)
		}
	}
}

// held returns what all requests hold.
func (n *served) held() (bytes int64) {
	synctest.Wait()
	all, _ := n.deps.Memory.Usage()
	for _, u := range all {
		bytes += u.Granted
	}
	return bytes
}

func (n *served) dial() *grpc.ClientConn {
	c, err := grpc.NewClient("passthrough:///node",
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithStaticConnWindowSize(1<<30), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)),
		grpc.WithContextDialer(
			func(ctx context.Context, _ string) (net.Conn, error) { return n.pipe.Dial(ctx) },
		))
	if err != nil {
		n.t.Fatal(err)
	}
	return c
}

// fill writes keys with large values.
func (n *served) fill(prefix string, keys, size int) *pb.RangeRequest {
	value := strings.Repeat("v", size)
	for i := range keys {
		n.put(n.t, fmt.Sprintf("%s%05d", prefix, i), value)
	}
	return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(prefix + "\xff")}
}

// unread sends a request and reads nothing of the answer, until it is read or the context ends.
func (n *served) unread(
	ctx context.Context, c *grpc.ClientConn, r *pb.RangeRequest,
) (read func() (*pb.RangeResponse, error)) {
	n.t.Helper()
	s, err := c.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName)
	if err == nil {
		err = errors.Join(s.SendMsg(r), s.CloseSend())
	}
	if err != nil {
		n.t.Fatal(err)
	}
	return func() (*pb.RangeResponse, error) {
		resp := &pb.RangeResponse{}
		return resp, s.RecvMsg(resp)
	}
}

// TestBytesCountUntilSent: the answer of a client that does not read stays counted, until the client has read
// it, has canceled the call, or is gone.
func TestBytesCountUntilSent(t *testing.T) {
	longtest.Skip(t)
	for _, r := range []struct {
		name string
		keys int
		req  func(*pb.RangeRequest)
	}{
		{"in pieces", 40, func(*pb.RangeRequest) {}},
		{"whole", 40, func(r *pb.RangeRequest) { r.SortTarget = pb.RangeRequest_VALUE }},
		{"few keys", 5, func(r *pb.RangeRequest) { r.Limit = 10 }},
		{"one key", 1, func(r *pb.RangeRequest) { r.Key, r.RangeEnd = []byte("a00000"), nil }},
	} {
		t.Run(r.name, func(t *testing.T) {
			withMemory(t, 160*mib, func(n *served) {
				req, size := n.fill("a", r.keys, mib/2), int64(r.keys)*mib/2
				r.req(req)
				for _, how := range []string{"read", "cancel", "close"} {
					c := n.dial()
					ctx, cancel := context.WithCancel(context.Background())
					read := n.unread(ctx, c, req)
					if held := n.held(); held < size-mib/2 || held > size+2*mib {
						t.Errorf("%s: %d bytes are counted for an unread answer of %d", how, held, size)
					}
					switch how {
					case "read":
						if resp, err := read(); err != nil || len(resp.Kvs) != r.keys {
							t.Errorf("%d keys, %v", len(resp.GetKvs()), err)
						}
					case "cancel":
						cancel()
					}
					if how != "close" {
						if held := n.held(); held != 0 {
							t.Errorf("%s: %d bytes are still counted", how, held)
						}
					}
					_ = c.Close()
					cancel()
					if held := n.held(); held != 0 {
						t.Errorf("%s: %d bytes are still counted after the connection was closed", how, held)
					}
				}
			})
		})
	}
}

// TestUnreadLists: ten clients ask for lists and read nothing. The node holds what it may, and still serves
// others, lists included. When the ten read at last, they get what they asked for.
func TestUnreadLists(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("moves hundreds of megabytes, which is slow under the race detector")
	}
	withMemory(t, 160*mib, func(n *served) {
		req := n.fill("a", 60, mib/2)
		var answers []func() (*pb.RangeResponse, error)
		for range 10 {
			c := n.dial()
			defer c.Close()
			answers = append(answers, n.unread(context.Background(), c, req))
		}
		if held := n.held(); held > 160*mib {
			t.Errorf("%d MiB are held", held/mib)
		}
		other := n.dial()
		defer other.Close()
		kv := pb.NewKVClient(other)
		for range 20 {
			begun := time.Now()
			_, err := kv.Put(context.Background(), put("b", strings.Repeat("w", mib)))
			if err != nil || time.Since(begun) > 0 {
				t.Fatalf("a put beside them: %v after %v", err, time.Since(begun))
			}
		}
		time.Sleep(10 * time.Second)
		for range 5 {
			begun := time.Now()
			resp, err := kv.Range(context.Background(), req)
			if took := time.Since(begun); err != nil || len(resp.Kvs) != 60 || took > sendbuf.RelieveEvery {
				t.Errorf("a list beside them: %d keys, %v after %v", len(resp.GetKvs()), err, took)
			}
		}
		if held := n.held(); held > 40*mib {
			t.Errorf("%d MiB are held, which is more than one list", held/mib)
		}
		served := 0
		for i, read := range answers {
			resp, err := read()
			if errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
				continue // it has waited for too long
			}
			served++
			if err != nil || len(resp.Kvs) != 60 || resp.Count != 60 {
				t.Errorf("client %d gets %d keys: %v", i, len(resp.GetKvs()), err)
				continue
			}
			for _, kv := range resp.Kvs {
				if string(kv.Value) != strings.Repeat("v", mib/2) {
					t.Errorf("client %d: %s has another value", i, kv.Key)
				}
			}
		}
		if served < 5 {
			t.Errorf("only %d of the ten were served", served)
		}
	})
}

// TestStalledConnection: answers that cannot be read again are kept for a while. If others still need the
// memory then, the connection with most of it is closed.
func TestStalledConnection(t *testing.T) {
	withMemory(t, 160*mib, func(n *served) {
		req := n.fill("a", 30, mib/2)
		sorted := proto.CloneOf(req)
		sorted.SortTarget = pb.RangeRequest_VALUE
		c := n.dial()
		defer c.Close()
		var answers []func() (*pb.RangeResponse, error)
		for range 4 {
			answers = append(answers, n.unread(context.Background(), c, sorted))
			synctest.Wait()
		}
		if held := n.held(); held < 4*15*mib {
			t.Fatalf("only %d MiB are held", held/mib)
		}
		other := n.dial()
		defer other.Close()
		begun := time.Now()
		for {
			_, err := pb.NewKVClient(other).Range(context.Background(), sorted)
			if err == nil {
				break
			}
			if !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) || time.Since(begun) > 2*sendbuf.StalledAfter {
				t.Fatalf("a list after %v: %v", time.Since(begun), err)
			}
		}
		if took := time.Since(begun); took < sendbuf.StalledAfter-time.Second {
			t.Errorf("the connection was closed after %v", took)
		}
		if _, err := answers[0](); status.Code(err) != codes.Unavailable {
			t.Errorf("the stalled client hears %v", err)
		}
	})
}

// slowWriter is an HTTP client that reads when it is told to.
type slowWriter struct {
	*httptest.ResponseRecorder
	read chan struct{}
}

func (w slowWriter) Write(b []byte) (int, error) {
	<-w.read
	return w.ResponseRecorder.Write(b)
}

// TestListInJSON: an answer in JSON takes several times the memory of its message, until the client has it.
func TestListInJSON(t *testing.T) {
	longtest.Skip(t)
	withMemory(t, 160*mib, func(n *served) {
		n.fill("a", 40, mib/4) // 10 MiB
		list := func() (slowWriter, <-chan struct{}) {
			w, done := slowWriter{httptest.NewRecorder(), make(chan struct{})}, make(chan struct{})
			body := strings.NewReader(`{"key":"YQ==","range_end":"Yg=="}`)
			go func() {
				n.s.api.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v3/kv/range", body))
				close(done)
			}()
			return w, done
		}
		first, served := list()
		if held := n.held(); held < 30*mib || held > 60*mib {
			t.Errorf("%d MiB are held for 10 MiB in JSON", held/mib)
		}
		second, last := list() // it exceeds the share
		synctest.Wait()
		refused, done := list()
		close(refused.read)
		<-done
		if refused.Code != http.StatusTooManyRequests || !strings.Contains(
			refused.Body.String(), "too many requests",
		) {
			t.Errorf("a third list: %d %s", refused.Code, refused.Body)
		}
		close(first.read)
		<-served
		close(second.read)
		<-last
		if first.Code != http.StatusOK || first.Body.Len() < 13*mib {
			t.Errorf("the first list: %d with %d bytes", first.Code, first.Body.Len())
		}
	})
}

// TestListsAreSame compares lists over gRPC with those of a plain store, for random requests.
func TestListsAreSame(t *testing.T) {
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	withConfig(t, Config{FirstReadBytes: 300}, 160*mib, func(n *served) {
		n.c.Load(rng, 300)
		c := n.dial()
		defer c.Close()
		kv := pb.NewKVClient(c)
		for i := range 1000 {
			req := clienttest.RandomRange(rng, int64(n.c.Current()))
			req.Serializable = false
			want := n.c.Do(proto.Clone(req))
			got, err := kv.Range(context.Background(), req)
			if err != nil || want.Err != nil {
				if status.Convert(err).Message() != status.Convert(want.Err).Message() {
					t.Fatalf("seed %d, list %d %v: %v, want %v", seed, i, req, err, want.Err)
				}
				continue
			}
			got.Header = &pb.ResponseHeader{Revision: got.Header.Revision}
			if !proto.Equal(got, want.Response) {
				t.Fatalf("seed %d, list %d %v\n got %v\nwant %v", seed, i, req, got, want.Response)
			}
		}
	})
}

// TestListTooLarge: a list that can never fit is refused with its size and the remedy.
func TestListTooLarge(t *testing.T) {
	longtest.Skip(t)
	withMemory(t, 32*mib, func(n *served) {
		req := n.fill("a", 80, mib/2)
		c := n.dial()
		defer c.Close()
		kv := pb.NewKVClient(c)
		_, err := kv.Range(context.Background(), req)
		if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "limit") {
			t.Errorf("a list of 40 MiB: %v", err)
		}
		req.Limit = 20
		if resp, err := kv.Range(
			context.Background(), req,
		); err != nil || len(resp.Kvs) != 20 || resp.Count != 80 {
			t.Errorf("a part of it: %v, %v", resp, err)
		}
	})
}

// TestSystemNeverWaits: with all memory in use, and writers that wait for it, probes are answered, and so are
// the steps that others wait for.
func TestSystemNeverWaits(t *testing.T) {
	withMemory(t, 32*mib, func(n *served) {
		all := n.deps.Memory.Hold(budget.Writes, budget.Flow{}, 1000*mib)
		c := n.dial()
		defer c.Close()
		begun := time.Now()
		if _, err := pb.NewKVClient(c).Put(
			context.Background(), put("k", "v"),
		); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) ||
			time.Since(begun) != time.Second {
			t.Errorf("a put without memory: %v after %v", err, time.Since(begun))
		}
		begun = time.Now()
		if why := n.s.unhealthy(newRequest("/health")); why != "" {
			t.Errorf("not healthy: %s", why)
		}
		if _, err := pb.NewMaintenanceClient(c).Status(
			context.Background(), &pb.StatusRequest{},
		); err != nil {
			t.Errorf("status: %v", err)
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		for range 2 { // two at once, because a class's only request may exceed its share
			grant, err := n.services.admit(ctx, budget.System, requestBytes)
			if err != nil {
				t.Error(err)
			}
			defer grant.Done()
		}
		if took := time.Since(begun); took > 0 {
			t.Errorf("they waited for %v", took)
		}
		all.Done()
	})
}

func newRequest(path string) *http.Request { return httptest.NewRequest(http.MethodGet, path, nil) }
