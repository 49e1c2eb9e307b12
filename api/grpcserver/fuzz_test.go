package grpcserver_test

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
)

// requests returns frames that a client may send, with requests of a content type.
func requests(kind string) []byte {
	var head, frames bytes.Buffer
	enc, fr := hpack.NewEncoder(&head), http2.NewFramer(&frames, nil)
	for _, h := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":path", rangePath}, {":authority", "x"},
		{"content-type", kind}, {"te", "trailers"}, {"grpc-timeout", "1S"},
	} {
		_ = enc.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	for i := range uint32(3) {
		stream := 2*i + 1
		_ = fr.WriteHeaders(
			http2.HeadersFrameParam{StreamID: stream, BlockFragment: head.Bytes(), EndHeaders: i > 0},
		)
		if i == 0 {
			_ = fr.WriteContinuation(stream, true, nil)
		}
		_ = fr.WriteData(stream, true, message(&pb.RangeRequest{Key: []byte("bytes:100")}))
		_ = fr.WriteWindowUpdate(0, 1000)
		_ = fr.WriteRSTStream(stream, http2.ErrCodeCancel)
		_ = fr.WritePing(false, [8]byte{})
		_ = fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 10})
	}
	return frames.Bytes()
}

// FuzzConn sends anything after the greeting of HTTP/2. The server must end the connection or go on, and
// still serve others.
func FuzzConn(f *testing.F) {
	f.Add(requests("application/grpc"))
	f.Add(requests("application/json"))
	f.Add([]byte{0, 0, 0, 0, 0, 0, 0, 0, 0})
	cfg := config()
	cfg.HTTP = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })
	addr := start(f, cfg)
	other := dial(f, addr)
	f.Fuzz(func(t *testing.T, data []byte) {
		nc, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		_ = nc.SetDeadline(time.Now().Add(10 * time.Second))
		settings := []byte{0, 0, 0, byte(http2.FrameSettings), 0, 0, 0, 0, 0}
		_, _ = nc.Write(append(append([]byte(http2.ClientPreface), settings...), data...))
		if c, ok := nc.(*net.TCPConn); ok {
			_ = c.CloseWrite()
		}
		if _, err := io.Copy(io.Discard, nc); err != nil && isTimeout(err) {
			t.Error("the connection stays open")
		}
		_ = nc.Close()
		if s := unary(t.Context(), other, "abc"); s.code != codes.OK {
			t.Errorf("another client: %v", s)
		}
	})
}

func isTimeout(err error) bool {
	e, ok := err.(net.Error)
	return ok && e.Timeout()
}
