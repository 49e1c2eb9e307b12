package grpcserver_test

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// peakDuring returns the most that a server buffers while f runs.
func peakDuring(s *grpcserver.Server, f func()) (peak int) {
	done := make(chan struct{})
	go func() { f(); close(done) }()
	for {
		select {
		case <-done:
			return peak
		case <-time.After(5 * time.Millisecond):
			synctest.Wait()
			bytes, _ := s.Buffered()
			peak = max(peak, bytes)
		}
	}
}

// raw returns a client that speaks frames over a link.
func (n *network) raw(l link, settings ...http2.Setting) *rawClient {
	nc, err := n.connect(l)
	c := &rawClient{t: n.t, nc: nc, fr: http2.NewFramer(nc, nc), dec: hpack.NewDecoder(4096, nil)}
	c.ok(err)
	c.enc = hpack.NewEncoder(&c.head)
	c.must(io.WriteString(nc, http2.ClientPreface))
	c.ok(c.fr.WriteSettings(settings...))
	return c
}

// TestCancelledListsFreeTheirLane: lists that wait behind unsent ones run once those are cancelled, although
// the server has nothing to write then. A small call never waits for them.
func TestCancelledListsFreeTheirLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := limited()
		c := serveNetwork(t, s).raw(link{}, http2.Setting{ID: http2.SettingInitialWindowSize, Val: 100})
		for i := range uint32(40) {
			c.call(2*i+1, "bytes:200000")
			synctest.Wait()
		}
		if bytes, _ := s.Buffered(); bytes > 17*200000 {
			t.Errorf("%d bytes wait for a client that takes none", bytes)
		}
		c.call(101, "small")
		c.call(103, "bytes:10")
		if a, err := c.read(101); err != nil || a.get("grpc-status") != "0" {
			t.Fatalf("a small call behind the lists: %+v, %v", a, err)
		}
		for i := range uint32(40) {
			c.ok(c.fr.WriteRSTStream(2*i+1, http2.ErrCodeCancel))
		}
		if a, err := c.read(103); err != nil || a.get("grpc-status") != "0" {
			t.Fatalf("a list behind the cancelled ones: %+v, %v", a, err)
		}
	})
}

// TestWideWindows: streams wait for a stalled link, even if the client's windows would allow more.
func TestWideWindows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := limited()
		c := serveNetwork(t, s).dial(link{rate: 100e6, stalls: []period{{time.Millisecond, 5 * time.Second}}},
			windows(256*mib)...)
		peak := peakDuring(s, func() {
			var wg sync.WaitGroup
			for range 50 {
				wg.Go(func() { wantCode(t, "a stream", feed(t.Context(), c, 100, 0), codes.OK) })
			}
			wg.Wait()
		})
		if peak > mib {
			t.Errorf("the server buffered %d KiB", peak>>10)
		}
	})
}

// TestUnreadErrors: the server stops reading from a client that does not even read its trailers.
func TestUnreadErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writer sync.WaitGroup
		t.Cleanup(writer.Wait) // runs last: the writer is blocked until the connection closes
		s, _ := limited()
		c := serveNetwork(t, s).raw(link{})
		writer.Go(func() {
			for i := uint32(1); i < 40000; i += 2 {
				block := c.fields("/" + strings.Repeat("x", 1000)) // the error repeats it
				if c.fr.WriteHeaders(http2.HeadersFrameParam{
					StreamID: i, BlockFragment: block, EndHeaders: true, EndStream: true,
				}) != nil {
					return
				}
				time.Sleep(time.Microsecond)
			}
		})
		time.Sleep(time.Second)
		synctest.Wait()
		if bytes, _ := s.Buffered(); bytes > 2*mib {
			t.Errorf("the server buffered %d KiB", bytes>>10)
		}
	})
}

// TestStreamBesideBulk: the handler of a stream is not kept busy with writing the data of other calls.
func TestStreamBesideBulk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := limited()
		c := serveNetwork(t, s).dial(link{rate: 1e6}, windows(256*mib)...)
		ss, err := pb.NewWatchClient(c).Watch(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		for i := range 5 {
			begun := time.Now()
			// Each direction takes 200 ms. The list is requested while the first response is being written.
			create := &pb.WatchCreateRequest{Key: make([]byte, 200000)}
			if err := ss.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
				t.Fatal(err)
			}
			if i == 0 {
				wg.Go(func() {
					time.Sleep(250 * time.Millisecond)
					wantCode(t, "the list", transfer(t.Context(), c, "bytes:5000000"), codes.OK)
				})
			}
			if _, err := ss.Recv(); err != nil || time.Since(begun) > 2*time.Second {
				t.Errorf("echo %d: %v after %v", i, err, time.Since(begun))
			}
		}
	})
}

// TestBurstOfRequests: a burst of three times the memory limit is served in full, a part at a time.
func TestBurstOfRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, memory := limited()
		c := serveNetwork(t, s).dial(link{rate: 100e6, delay: time.Millisecond})
		wantCode(t, "the first call", transfer(t.Context(), c, "k"), codes.OK)
		key := strings.Repeat("k", 640<<10)
		peak := peakDuring(s, func() {
			var wg sync.WaitGroup
			for range 150 {
				wg.Go(func() { wantCode(t, "a large request", transfer(t.Context(), c, key), codes.OK) })
			}
			wg.Wait()
		})
		if synctest.Wait(); peak > memoryLimit/2 || granted(memory) != 0 {
			t.Errorf("the server buffered %d MiB, and %d bytes are still counted", peak/mib, granted(memory))
		}
	})
}

// TestStalledSenders: clients that announce requests and then stall delay large requests of others for
// seconds, and small ones not at all. Those that ignore their windows get no more memory.
func TestStalledSenders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := limited()
		n := serveNetwork(t, s)
		request := message(&pb.RangeRequest{Key: make([]byte, mib)})
		var first *rawClient
		for range 4 {
			c := n.raw(link{})
			for id := uint32(1); id < 40; id += 2 {
				c.ok(c.fr.WriteHeaders(
					http2.HeadersFrameParam{StreamID: id, BlockFragment: c.fields(rangePath), EndHeaders: true}))
				c.ok(c.fr.WriteData(id, false, request[:16000]))
			}
			if synctest.Wait(); first == nil {
				first = c
			}
		}
		for range 20 {
			first.ok(first.fr.WriteData(39, false, request[:16000]))
		}
		if a, err := first.read(39); err != nil || a.reset != http2.ErrCodeFlowControl {
			t.Errorf("data beyond the window: %+v, %v", a, err)
		}
		c, begun := n.dial(link{}), time.Now()
		if wantCode(t, "a small request", transfer(t.Context(), c, "k"), codes.OK); time.Since(begun) > 0 {
			t.Errorf("a small request took %v", time.Since(begun))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		wantCode(t, "a large request", transfer(ctx, c, strings.Repeat("k", mib)), codes.OK)
		time.Sleep(time.Minute)
		if a, err := first.read(1); err != nil || a.get("grpc-message") != "etcdserver: too many requests" {
			t.Errorf("a stalled request: %+v, %v", a, err)
		}
	})
}

// hugeCodec encodes any response as 5 GiB, without the memory for it.
type hugeCodec struct{ encoding.CodecV2 }

func (hugeCodec) Marshal(any) (data mem.BufferSlice, _ error) {
	for block := make(mem.SliceBuffer, mib); len(data) < 5<<10; {
		data = append(data, block)
	}
	return data, nil
}

// TestHugeResponse: a response whose length does not fit into its prefix is an error, not a wrong length.
func TestHugeResponse(t *testing.T) {
	cfg := config()
	cfg.Codec = hugeCodec{cfg.Codec}
	cfg.Unary = func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return "no proto.Message, so the codec gets it", nil
	}
	s := unary(t.Context(), dial(t, start(t, cfg)), "k")
	if s.code != codes.ResourceExhausted || !strings.Contains(s.text, "trying to send message larger than max") {
		t.Error(s)
	}
}

// likeTLS are credentials that only say that a connection has TLS.
type likeTLS struct {
	credentials.TransportCredentials
}

func (likeTLS) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c, credentials.TLSInfo{}, nil
}

// TestIdlePings: as with etcd, a client without calls may ping over TLS, and is disconnected without TLS.
func TestIdlePings(t *testing.T) {
	for _, secure := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			cfg := config()
			if cfg.MinPing = 5 * time.Second; secure {
				cfg.Credentials = likeTLS{}
			}
			c := serveNetwork(t, grpcserver.New(cfg)).raw(link{})
			for range 10 {
				_ = c.fr.WritePing(false, [8]byte{}) // read reports a closed connection
				time.Sleep(6 * time.Second)
			}
			if secure {
				c.call(1, "k")
			}
			if _, err := c.read(1); (err == nil) != secure {
				t.Errorf("TLS %v: %v", secure, err)
			}
		})
	}
}
