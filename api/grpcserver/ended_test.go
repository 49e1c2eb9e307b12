package grpcserver_test

import (
	"testing"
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
