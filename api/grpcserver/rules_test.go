package grpcserver_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"
)

// rawClient speaks HTTP/2 frame by frame.
type rawClient struct {
	t    testing.TB
	nc   net.Conn
	fr   *http2.Framer
	enc  *hpack.Encoder
	head bytes.Buffer
	dec  *hpack.Decoder
}

// connect begins a connection with some settings.
func connect(t *testing.T, addr string, settings ...http2.Setting) *rawClient {
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nc.Close() })
	_ = nc.SetDeadline(time.Now().Add(time.Minute))
	c := &rawClient{t: t, nc: nc, fr: http2.NewFramer(nc, nc)}
	c.enc, c.dec = hpack.NewEncoder(&c.head), hpack.NewDecoder(4096, nil)
	for _, s := range settings {
		if s.ID == http2.SettingHeaderTableSize {
			c.dec.SetAllowedMaxDynamicTableSize(s.Val)
		}
	}
	c.must(io.WriteString(nc, http2.ClientPreface))
	c.ok(c.fr.WriteSettings(settings...))
	return c
}

func (c *rawClient) ok(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *rawClient) must(_ int, err error) { c.t.Helper(); c.ok(err) }

// fields are the headers of a call, with others in their place.
func (c *rawClient) fields(path string, others ...string) []byte {
	c.head.Reset()
	all := []string{":method", "POST", ":scheme", "http", ":path", path, ":authority", "x",
		"content-type", "application/grpc", "te", "trailers"}
	for i := 0; i < len(others); i += 2 {
		replaced := false
		for j := 0; j < len(all); j += 2 {
			if all[j] == others[i] {
				all[j+1], replaced = others[i+1], true
			}
		}
		if !replaced {
			all = append(all, others[i], others[i+1])
		}
	}
	for i := 0; i < len(all); i += 2 {
		if all[i+1] != "-" {
			c.ok(c.enc.WriteField(hpack.HeaderField{Name: all[i], Value: all[i+1]}))
		}
	}
	return c.head.Bytes()
}

const rangePath = "/etcdserverpb.KV/Range"

func message(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	return append([]byte{0, byte(len(b) >> 24), byte(len(b) >> 16), byte(len(b) >> 8), byte(len(b))}, b...)
}

// call sends a whole call.
func (c *rawClient) call(stream uint32, key string) {
	c.t.Helper()
	c.ok(c.fr.WriteHeaders(
		http2.HeadersFrameParam{StreamID: stream, BlockFragment: c.fields(rangePath), EndHeaders: true},
	))
	c.ok(c.fr.WriteData(stream, true, message(&pb.RangeRequest{Key: []byte(key)})))
}

// answer is what came for a stream.
type answer struct {
	headers []hpack.HeaderField
	data    int
	largest int // frame
	reset   http2.ErrCode
	ended   bool
}

func (a *answer) get(name string) string {
	for _, f := range a.headers {
		if f.Name == name {
			return f.Value
		}
	}
	return ""
}

// read reads until a stream has ended. An error is that of the connection.
func (c *rawClient) read(stream uint32) (*answer, error) {
	a := &answer{}
	for {
		f, err := c.fr.ReadFrame()
		if err != nil {
			return a, err
		}
		a.largest = max(a.largest, int(f.Header().Length))
		if g, ok := f.(*http2.GoAwayFrame); ok && g.ErrCode != http2.ErrCodeNo {
			return a, http2.ConnectionError(g.ErrCode)
		}
		if h, ok := f.(*http2.HeadersFrame); ok {
			fields, err := c.dec.DecodeFull(h.HeaderBlockFragment())
			c.ok(err)
			if h.StreamID == stream {
				a.headers, a.ended = append(a.headers, fields...), h.StreamEnded()
			}
		}
		if f.Header().StreamID != stream || stream == 0 {
			continue
		}
		switch f := f.(type) {
		case *http2.DataFrame:
			a.data += len(f.Data())
		case *http2.RSTStreamFrame:
			a.reset = f.ErrCode
			return a, nil
		}
		if a.ended {
			return a, nil
		}
	}
}

// TestWrongFrames: whatever a client sends, the connection or the stream ends with the right code.
func TestWrongFrames(t *testing.T) {
	addr := start(t, config())
	headers := func(c *rawClient, stream uint32, end bool, block []byte) {
		c.ok(c.fr.WriteHeaders(
			http2.HeadersFrameParam{StreamID: stream, BlockFragment: block, EndHeaders: true, EndStream: end},
		))
	}
	for _, tc := range []struct {
		name string
		send func(c *rawClient)
		conn http2.ErrCode // 0: only the stream ends
		code http2.ErrCode
	}{
		{"an even stream", func(c *rawClient) {
			headers(c, 2, false, c.fields(rangePath))
		}, http2.ErrCodeProtocol, 0},
		{"a stream again", func(c *rawClient) {
			c.call(3, "")
			headers(c, 1, false, c.fields(rangePath))
		}, http2.ErrCodeStreamClosed, 0},
		{"data without a stream", func(c *rawClient) {
			c.ok(c.fr.WriteData(1, true, nil))
		}, http2.ErrCodeProtocol, 0},
		{"data after the end", func(c *rawClient) {
			c.call(1, "wait")
			c.ok(c.fr.WriteData(1, true, []byte("x")))
		}, 0, http2.ErrCodeStreamClosed},
		{"bad indices", func(c *rawClient) {
			headers(c, 1, false, []byte{0xff, 0xff, 0x01})
		}, http2.ErrCodeCompression, 0},
		{"a block that is cut off", func(c *rawClient) {
			c.ok(c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(rangePath)}))
			c.ok(c.fr.WritePing(false, [8]byte{}))
		}, http2.ErrCodeProtocol, 0},
		{"a continuation of nothing", func(c *rawClient) {
			c.ok(c.fr.WriteContinuation(1, true, nil))
		}, http2.ErrCodeProtocol, 0},
		{"a large name", func(c *rawClient) {
			headers(
				c, 1, false, c.fields(rangePath, "Upper", "x"),
			)
		}, 0, http2.ErrCodeProtocol},
		{"no path", func(c *rawClient) { headers(c, 1, false, c.fields("-")) }, 0, http2.ErrCodeProtocol},
		{"connection", func(c *rawClient) {
			headers(
				c, 1, false, c.fields(rangePath, "connection", "close"),
			)
		}, 0, http2.ErrCodeProtocol},
		{"another length", func(c *rawClient) {
			headers(c, 1, false, c.fields(rangePath, "content-length", "3"))
			c.ok(c.fr.WriteData(1, true, []byte("four")))
		}, 0, http2.ErrCodeProtocol},
		{"a push", func(c *rawClient) {
			c.ok(c.fr.WritePushPromise(http2.PushPromiseParam{
				StreamID: 1, PromiseID: 2, BlockFragment: c.fields("/"), EndHeaders: true,
			}))
		}, http2.ErrCodeProtocol, 0},
		{"a large frame", func(c *rawClient) {
			c.ok(c.fr.WriteRawFrame(http2.FrameData, 0, 1, make([]byte, 16385)))
		}, http2.ErrCodeFrameSize, 0},
		{"a short ping", func(c *rawClient) {
			c.ok(c.fr.WriteRawFrame(http2.FramePing, 0, 0, make([]byte, 7)))
		}, http2.ErrCodeFrameSize, 0},
		{"a ping of a stream", func(c *rawClient) {
			c.ok(c.fr.WriteRawFrame(http2.FramePing, 0, 1, make([]byte, 8)))
		}, http2.ErrCodeProtocol, 0},
		{"a window that grows by nothing", func(c *rawClient) {
			c.ok(c.fr.WriteRawFrame(http2.FrameWindowUpdate, 0, 0, make([]byte, 4)))
		}, http2.ErrCodeProtocol, 0},
		{"a window that is too large", func(c *rawClient) {
			c.ok(c.fr.WriteWindowUpdate(0, 1<<31-1))
		}, http2.ErrCodeFlowControl, 0},
		{"a stream's window that is too large", func(c *rawClient) {
			c.call(1, "wait")
			c.ok(c.fr.WriteWindowUpdate(1, 1<<31-1))
		}, 0, http2.ErrCodeFlowControl},
		{"the window of a stream that has ended grows by nothing", func(c *rawClient) {
			headers(c, 1, true, c.fields("/unknown"))
			if a, err := c.read(1); err != nil || !a.ended {
				c.t.Errorf("an unknown method: %+v, %v", a, err)
			}
			c.ok(c.fr.WriteRawFrame(http2.FrameWindowUpdate, 0, 1, make([]byte, 4)))
		}, 0, http2.ErrCodeProtocol},
		{"a reset without a stream", func(c *rawClient) {
			c.ok(c.fr.WriteRSTStream(1, 0))
		}, http2.ErrCodeProtocol, 0},
		{"settings of a stream", func(c *rawClient) {
			c.ok(c.fr.WriteRawFrame(http2.FrameSettings, 0, 1, nil))
		}, http2.ErrCodeProtocol, 0},
		{"a setting out of range", func(c *rawClient) {
			c.ok(c.fr.WriteSettings(http2.Setting{ID: http2.SettingMaxFrameSize, Val: 1}))
		}, http2.ErrCodeProtocol, 0},
		{"more padding than data", func(c *rawClient) {
			c.call(1, "wait")
			headers(c, 3, false, c.fields(rangePath))
			c.ok(c.fr.WriteRawFrame(http2.FrameData, http2.FlagDataPadded, 3, []byte{5, 1}))
		}, http2.ErrCodeProtocol, 0},
		{"endless headers", func(c *rawClient) {
			c.ok(c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(rangePath)}))
			for range 10000 {
				if c.fr.WriteContinuation(1, false, nil) != nil {
					return
				}
			}
		}, http2.ErrCodeEnhanceYourCalm, 0},
		{"frames that do nothing", func(c *rawClient) {
			c.ok(c.fr.WriteHeaders(
				http2.HeadersFrameParam{StreamID: 1, BlockFragment: c.fields(rangePath), EndHeaders: true},
			))
			for range 100000 {
				if c.fr.WriteData(1, false, nil) != nil {
					return
				}
			}
		}, http2.ErrCodeEnhanceYourCalm, 0},
		{"many pings", func(c *rawClient) {
			for range 10 {
				_ = c.fr.WritePing(false, [8]byte{})
			}
		}, http2.ErrCodeEnhanceYourCalm, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := connect(t, addr)
			tc.send(c)
			a, err := c.read(1)
			var broken http2.ConnectionError
			errors.As(err, &broken)
			if http2.ErrCode(broken) != tc.conn || a.reset != tc.code {
				t.Errorf("the connection ends with %v (%v), and the stream with %v", broken, err, a.reset)
			}
			if tc.conn == 0 { // others go on
				c.call(99, "abc")
				if a, err := c.read(99); err != nil || a.get("grpc-status") != "0" {
					t.Errorf("the next call: %+v, %v", a, err)
				}
			}
		})
	}
}

// TestRefusedRequests: requests that are not gRPC get an answer that others than gRPC's clients understand.
func TestRefusedRequests(t *testing.T) {
	addr := start(t, config())
	for _, tc := range []struct {
		others       []string
		http, status string
	}{
		{[]string{"content-type", "text/plain"}, "415", "3"},
		{[]string{":method", "GET"}, "405", "13"},
		{[]string{":authority", "-"}, "400", "13"},
		{[]string{"grpc-timeout", "5 hours"}, "400", "13"},
		{[]string{"x-bin", "%"}, "400", "13"},
		{[]string{"grpc-encoding", "lzw"}, "200", "12"},
		{[]string{":authority", "-", "host", "x"}, "", ""},
		{[]string{"content-type", "application/grpc+proto"}, "", ""},
	} {
		c := connect(t, addr)
		c.ok(c.fr.WriteHeaders(http2.HeadersFrameParam{
			StreamID: 1, BlockFragment: c.fields(rangePath, tc.others...), EndHeaders: true,
		}))
		if tc.http == "" {
			tc.http, tc.status = "200", "0"
			c.ok(c.fr.WriteData(1, true, message(&pb.RangeRequest{})))
		}
		a, err := c.read(1)
		if err != nil || a.get(":status") != tc.http || a.get("grpc-status") != tc.status {
			t.Errorf("%v: %+v, %v", tc.others, a, err)
		}
	}
}

// TestHeaderTable: the server uses the client's table of headers only as far as the client allows, whenever
// it changes its mind.
func TestHeaderTable(t *testing.T) {
	addr := start(t, config())
	for _, size := range []uint32{0, 1, 103, 104, 4096, 1 << 20} {
		c := connect(t, addr, http2.Setting{ID: http2.SettingHeaderTableSize, Val: size})
		for i := range uint32(20) {
			if i%5 == 4 {
				next := []uint32{0, 4096, 50, 104}[i/5]
				c.ok(c.fr.WriteSettings(http2.Setting{ID: http2.SettingHeaderTableSize, Val: next}))
				c.dec.SetAllowedMaxDynamicTableSize(max(size, next))
				size = next
			}
			key := ""
			if i%3 == 1 {
				key = "status:5"
			}
			c.call(2*i+1, key)
			a, err := c.read(2*i + 1)
			want := map[string]string{"": "0", "status:5": "5"}[key]
			if err != nil || a.get("content-type") != "application/grpc" || a.get("grpc-status") != want {
				t.Fatalf("table of %d, call %d: %+v, %v", size, i, a, err)
			}
		}
	}
}

// TestWindows: data leaves only within the windows of the client, in frames that it takes.
func TestWindows(t *testing.T) {
	c := connect(t, start(t, config()), http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1000})
	c.call(1, "bytes:200000")
	total := 0
	read := func(want int) {
		t.Helper()
		for total < want {
			f, err := c.fr.ReadFrame()
			c.ok(err)
			if d, ok := f.(*http2.DataFrame); ok {
				if total += len(d.Data()); len(d.Data()) > 16384 {
					t.Errorf("a frame of %d bytes", len(d.Data()))
				}
			}
		}
		if total != want {
			t.Fatalf("%d bytes came, and the window was %d", total, want)
		}
	}
	silent := func() {
		t.Helper()
		c.ok(c.fr.WritePing(false, [8]byte{1}))
		for {
			f, err := c.fr.ReadFrame()
			c.ok(err)
			if _, ok := f.(*http2.PingFrame); ok {
				return
			}
			if _, ok := f.(*http2.DataFrame); ok {
				t.Fatal("data beyond the window")
			}
		}
	}
	read(1000)
	silent()
	c.ok(c.fr.WriteWindowUpdate(1, 500))
	read(1500)
	c.ok(c.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20}))
	read(65535) // the window of the connection
	silent()
	c.ok(c.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0}))
	c.ok(c.fr.WriteWindowUpdate(0, 1<<20))
	silent()
	c.ok(c.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20}))
	for total < 200000 {
		f, err := c.fr.ReadFrame()
		c.ok(err)
		if d, ok := f.(*http2.DataFrame); ok {
			total += len(d.Data())
		}
	}
}

// TestStalledClient: a client that reads nothing holds little memory, and others notice nothing.
func TestStalledClient(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("it moves hundreds of megabytes")
	}
	s := grpcserver.New(config())
	addr := serveLoopback(t, s)
	c := connect(t, addr)
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	for i := range uint32(1000) {
		for end := time.Now().Add(time.Minute); i == 30 && !s.Congested(); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("30 MB of unread responses do not congest their lane")
			}
		}
		c.call(2*i+1, "bytes:1000000")
	}
	other := dial(t, addr)
	for range 100 {
		if s := unary(t.Context(), other, "bytes:1000"); s.code != codes.OK {
			t.Fatal(s)
		}
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapAlloc) - int64(before.HeapAlloc); grown > 100<<20 {
		t.Errorf("%d MiB are held", grown>>20)
	}
	c.ok(c.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}))
	c.ok(c.fr.WriteWindowUpdate(0, 1<<31-1-65535))
	ended := 0
	for ended < 1000 { // then it gets all of them
		f, err := c.fr.ReadFrame()
		c.ok(err)
		if h, ok := f.(*http2.HeadersFrame); ok && h.StreamEnded() {
			ended++
		}
	}
}

// TestMemoryAtRest: a connection that has carried large answers keeps little memory.
func TestMemoryAtRest(t *testing.T) {
	longtest.Skip(t)
	const conns = 100
	addr := start(t, config())
	heap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // what was pooled
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	before := heap()
	for range conns {
		c := connect(t, addr, http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20})
		c.ok(c.fr.WriteWindowUpdate(0, 1<<20))
		for stream := uint32(1); stream < 6; stream += 2 {
			c.call(stream, "bytes:300000")
			if a, err := c.read(stream); err != nil || a.data < 300000 {
				t.Fatalf("%d bytes, %v", a.data, err)
			}
		}
		c.fr = nil
	}
	// The largest part is the buffer for reading.
	if each := (heap() - before) / conns; each > 80<<10 {
		t.Errorf("each connection holds %d KiB", each>>10)
	}
}

// TestSendWaits: a stream whose client takes nothing does not fill the memory.
func TestSendWaits(t *testing.T) {
	addr := start(t, config())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ss, err := pb.NewMaintenanceClient(dial(t, addr)).Snapshot(ctx, &pb.SnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(50 * time.Millisecond) // the server sends as much as it can
	n := 0
	for {
		if _, err := ss.Recv(); err != nil {
			break
		}
		n++
	}
	if n != 96 {
		t.Errorf("%d messages came", n)
	}
}

// TestGivenUpCalls: a call that its client has given up ends, and leaves nothing behind.
func TestGivenUpCalls(t *testing.T) {
	cfg := config()
	var mu sync.Mutex
	running, most := 0, 0
	cfg.Unary = func(
		ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler,
	) (any, error) {
		mu.Lock()
		running++
		most = max(most, running)
		mu.Unlock()
		defer func() {
			mu.Lock()
			defer mu.Unlock()
			running--
		}()
		return h(ctx, req)
	}
	c := dial(t, start(t, cfg))
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			for i := range 20 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+i%10)*time.Millisecond)
				if s := unary(ctx, c, "wait"); s.code != codes.DeadlineExceeded {
					t.Errorf("a call that waits ends with %v", s)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	for end := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		mu.Lock()
		n := running
		mu.Unlock()
		if n == 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("%d of at most %d handlers still run", n, most)
		}
	}
}

// TestManyResets: a client cannot have many handlers run by giving up its calls at once.
func TestManyResets(t *testing.T) {
	cfg := config()
	free := make(chan struct{})
	var mu sync.Mutex
	running := 0
	cfg.Unary = func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		mu.Lock()
		running++
		mu.Unlock()
		<-free // although the call was given up
		return &pb.RangeResponse{}, nil
	}
	c := connect(t, start(t, cfg))
	go func() {
		for i := range uint32(5000) {
			block := c.fields(rangePath)
			if c.fr.WriteHeaders(
				http2.HeadersFrameParam{StreamID: 2*i + 1, BlockFragment: block, EndHeaders: true},
			) != nil ||
				c.fr.WriteData(
					2*i+1, true, message(&pb.RangeRequest{}),
				) != nil || c.fr.WriteRSTStream(2*i+1, http2.ErrCodeCancel) != nil {
				return
			}
		}
	}()
	defer close(free)
	count := func() int {
		mu.Lock()
		defer mu.Unlock()
		return running
	}
	for end := time.Now().Add(time.Minute); count() < 1000; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("only %d handlers run", count())
		}
	}
	time.Sleep(100 * time.Millisecond)
	if n := count(); n > 1100 {
		t.Errorf("%d handlers run", n)
	}
}

// TestKeepAlive: a client that has lost its network is noticed.
func TestKeepAlive(t *testing.T) {
	cfg := config()
	cfg.Keepalive = keepalive.ServerParameters{Time: 20 * time.Millisecond, Timeout: 50 * time.Millisecond}
	addr := start(t, cfg)
	c := connect(t, addr)
	for { // it reads, and answers nothing
		f, err := c.fr.ReadFrame()
		if err != nil {
			break
		}
		if _, ok := f.(*http2.PingFrame); !ok && f.Header().Type != http2.FrameSettings &&
			f.Header().Type != http2.FrameWindowUpdate {
			t.Errorf("%v", f)
		}
	}
	cfg.Keepalive.Timeout = time.Minute
	other := dial(t, start(t, cfg)) // it answers
	for range 5 {
		time.Sleep(50 * time.Millisecond)
		if s := unary(t.Context(), other, ""); s.code != codes.OK {
			t.Error(s)
		}
	}
}

// TestGracefulStop: calls under way get their answer, and clients make their next ones elsewhere.
func TestGracefulStop(t *testing.T) {
	cfg := config()
	free, begun := make(chan struct{}), make(chan struct{})
	cfg.Unary = func(
		ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler,
	) (any, error) {
		if len(req.(*pb.RangeRequest).Key) > 0 {
			close(begun)
			<-free
		}
		return h(ctx, req)
	}
	s, l := grpcserver.New(cfg), listen(t)
	register(s)
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	c := dial(t, l.Addr().String())
	if s := unary(t.Context(), c, ""); s.code != codes.OK {
		t.Fatal(s)
	}
	got := make(chan seen, 1)
	go func() { got <- unary(t.Context(), c, "abc") }()
	<-begun
	stopped := make(chan struct{})
	go func() {
		s.GracefulStop()
		close(stopped)
	}()
	time.Sleep(20 * time.Millisecond)
	select {
	case <-stopped:
		t.Error("it stopped while a call was under way")
	default:
	}
	close(free)
	if s := <-got; s.code != codes.OK || len(s.answers) != 1 {
		t.Errorf("the call under way: %+v", s)
	}
	<-stopped
	if err := <-served; err != nil {
		t.Error(err)
	}
	s.Stop() // again
}

// TestBandwidthPings: gRPC's client gets its answers although its bandwidth pings are answered late. Other
// pings are answered at once.
func TestBandwidthPings(t *testing.T) {
	c := connect(t, start(t, config()))
	c.ok(c.fr.WritePing(false, [8]byte{2, 4, 16, 16, 9, 14, 7, 7}))
	c.ok(c.fr.WritePing(false, [8]byte{1}))
	c.call(1, "bytes:10")
	pings := []byte{}
	for stream := uint32(1); len(pings) < 2; {
		f, err := c.fr.ReadFrame()
		c.ok(err)
		switch f := f.(type) {
		case *http2.PingFrame:
			pings = append(pings, f.Data[0])
		case *http2.HeadersFrame:
			if f.StreamEnded() { // the acknowledgement comes after 16 KiB
				stream += 2
				c.call(stream, "bytes:10000")
			}
		}
	}
	if !bytes.Equal(pings, []byte{1, 2}) {
		t.Errorf("acknowledged pings: %v", pings)
	}
}

// TestPingsDuringAnswer: a client may ping as long as data comes. gRPC for Java does so to measure its
// bandwidth, with a ping of its own.
func TestPingsDuringAnswer(t *testing.T) {
	c := connect(t, start(t, config()))
	c.call(1, "bytes:1000000")
	for total, pings, waits := 0, 0, false; total < 1000000; {
		f, err := c.fr.ReadFrame()
		c.ok(err)
		switch f := f.(type) {
		case *http2.DataFrame:
			n := len(f.Data())
			if total += n; !waits {
				c.ok(c.fr.WritePing(false, [8]byte{6: 4, 7: 0xd2}))
				waits = true
			}
			c.ok(c.fr.WriteWindowUpdate(0, uint32(n)))
			c.ok(c.fr.WriteWindowUpdate(1, uint32(n)))
		case *http2.PingFrame:
			pings, waits = pings+1, false
		case *http2.GoAwayFrame:
			t.Fatalf("after %d pings: %v, %s", pings, f.ErrCode, f.DebugData())
		}
	}
}

// TestMaxStreams: calls beyond the limit are refused in such a way that the client repeats them.
func TestMaxStreams(t *testing.T) {
	cfg := config()
	cfg.MaxConcurrentStreams = 2
	c := connect(t, start(t, cfg))
	for i := range uint32(3) {
		c.call(2*i+1, "wait")
	}
	if a, err := c.read(5); err != nil || a.reset != http2.ErrCodeRefusedStream {
		t.Errorf("the third call: %+v, %v", a, err)
	}
}

// TestLargeAnswersBesideSmall: an answer that takes long does not delay others of the connection.
func TestLargeAnswersBesideSmall(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("it moves hundreds of megabytes")
	}
	c := dial(t, start(t, config()))
	done := make(chan seen)
	go func() { done <- unary(t.Context(), c, "bytes:100000000") }()
	var worst time.Duration
	for i := 0; ; i++ {
		select {
		case s := <-done:
			if s.code != codes.OK || i == 0 {
				t.Errorf("%v, after %d small calls", s, i)
			}
			t.Logf("%d small calls, the slowest took %v", i, worst)
			return
		default:
		}
		begun := time.Now()
		if s := unary(t.Context(), c, "abc"); s.code != codes.OK {
			t.Fatal(s)
		}
		worst = max(worst, time.Since(begun))
	}
}

// TestManyClients has many clients call at once, with answers of all sizes.
func TestManyClients(t *testing.T) {
	longtest.Skip(t)
	addr := start(t, config())
	var wg sync.WaitGroup
	for range 8 {
		c := dial(t, addr)
		for i := range 25 {
			wg.Go(func() {
				for j := range 40 {
					size := 1 << ((i + j) % 18)
					s := unary(t.Context(), c, fmt.Sprint("bytes:", size))
					if s.code != codes.OK || !strings.Contains(s.answers[0], "v") {
						t.Errorf("%d bytes: %v", size, s)
						return
					}
				}
			})
		}
	}
	wg.Wait()
}

// TestLastAnswer: a client that still reads its last answer when the server stops gets all of it.
func TestLastAnswer(t *testing.T) {
	s, l := grpcserver.New(config()), listen(t)
	register(s)
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	c := connect(t, l.Addr().String(), http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20})
	c.ok(c.nc.(*net.TCPConn).SetReadBuffer(64 << 10)) // most of the answer waits on the server's side
	c.ok(c.fr.WriteWindowUpdate(0, 1<<20))
	_, err := c.fr.ReadFrame() // so that the server knows the connection
	c.ok(err)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.GracefulStop()
	}()
	for asked := false; !asked; {
		f, err := c.fr.ReadFrame()
		c.ok(err)
		if p, ok := f.(*http2.PingFrame); ok {
			c.call(1, "bytes:1000000")
			c.ok(c.fr.WritePing(true, p.Data))
			asked = true
		}
	}
	time.Sleep(100 * time.Millisecond) // the server has nothing left to do
	c.ok(c.fr.WriteWindowUpdate(0, 1))
	if a, err := c.read(1); err != nil || !a.ended {
		t.Errorf("%d bytes of the answer came: %v", a.data, err)
	}
	_ = c.nc.Close()
	<-stopped
	if err := <-served; err != nil {
		t.Error(err)
	}
}
