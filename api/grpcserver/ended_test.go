package grpcserver_test

import (
	"slices"
	"strconv"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
)

// TestRequestsForgivePings: a client with PermitWithoutStream makes a request between every two keepalive pings. gRPC's
// client follows each response with a bandwidth ping, which must not use up the forgiveness.
func TestRequestsForgivePings(t *testing.T) {
	c := connect(t, start(t, config()))
	for stream := uint32(1); stream < 20; stream += 2 {
		c.call(stream, "bytes:10")
		if _, err := c.read(stream); err != nil {
			t.Fatalf("call %d: %v", stream/2+1, err)
		}
		c.ok(c.fr.WritePing(false, [8]byte{2, 4, 16, 16, 9, 14, 7, 7}))
		c.ok(c.fr.WritePing(false, [8]byte{}))
	}
}

// begin sends the headers of a call, and the start of its request.
func (c *rawClient) begin(stream uint32, data []byte, headers ...string) {
	c.ok(c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: c.fields(rangePath, headers...), EndHeaders: true}))
	c.ok(c.fr.WriteData(stream, false, data))
}

// TestLateFramesAreDiscarded: a call is rejected by its announced length while more of its frames are in flight. Frames
// after the client's own last one remain an error.
func TestLateFramesAreDiscarded(t *testing.T) {
	for name, last := range map[string]func(*rawClient){
		"data":  func(c *rawClient) { c.ok(c.fr.WriteData(1, true, nil)) },
		"reset": func(c *rawClient) { c.ok(c.fr.WriteRSTStream(1, http2.ErrCodeCancel)) },
		"trailers": func(c *rawClient) {
			c.ok(c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true, EndStream: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := connect(t, start(t, config()))
			resetsUntilPing := func() (resets []http2.ErrCode) {
				c.ok(c.fr.WritePing(false, [8]byte{}))
				for {
					f, err := c.fr.ReadFrame()
					c.ok(err)
					switch f := f.(type) {
					case *http2.RSTStreamFrame:
						resets = append(resets, f.ErrCode)
					case *http2.GoAwayFrame:
						t.Fatalf("the connection ends with %v", f.ErrCode)
					case *http2.PingFrame:
						return resets
					}
				}
			}
			c.begin(1, []byte{0, 0x7f, 0, 0, 0})
			for range 3 {
				c.ok(c.fr.WriteData(1, false, make([]byte, 1000)))
			}
			last(c)
			if resets := resetsUntilPing(); !slices.Equal(resets, []http2.ErrCode{http2.ErrCodeNo}) {
				t.Errorf("the stream is reset with %v, want one NO_ERROR", resets)
			}
			c.ok(c.fr.WriteData(1, false, []byte("x")))
			if resets := resetsUntilPing(); !slices.Equal(resets, []http2.ErrCode{http2.ErrCodeStreamClosed}) {
				t.Errorf("after its end, the stream is reset with %v, want STREAM_CLOSED", resets)
			}
		})
	}
}

// TestDeadlineOfUnfinishedRequest: a request that stalls within its message ends at its deadline, and no other one does.
func TestDeadlineOfUnfinishedRequest(t *testing.T) {
	c := connect(t, start(t, config()))
	request := message(&pb.RangeRequest{Key: []byte("bytes:10")})
	c.begin(1, request[:2], "grpc-timeout", "1H")
	c.begin(3, request[:2], "grpc-timeout", "50m")
	stalled, err := c.read(3)
	c.ok(err)
	if got := stalled.get("grpc-status"); got != strconv.Itoa(int(codes.DeadlineExceeded)) {
		t.Errorf("the stalled call has the status %q", got)
	}
	c.ok(c.fr.WriteData(1, true, request[2:]))
	slow, err := c.read(1)
	c.ok(err)
	if got := slow.get("grpc-status"); got != "0" {
		t.Errorf("the slow call has the status %q", got)
	}
}
