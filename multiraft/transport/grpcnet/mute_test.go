package grpcnet

import (
	"crypto/tls"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/framenet"
	"github.com/pontoon-kv/pontoon/multiraft/transport/transporttest"
	"google.golang.org/grpc/test/bufconn"
)

// TestMuteConnection: a program that goes silent before its hello does not keep one of the port's connections.
func TestMuteConnection(t *testing.T) {
	for _, stage := range []string{"TCP", "TLS", "h2", framenet.Protocol} {
		synctest.Test(t, func(t *testing.T) {
			cfg, l := newNetwork(transporttest.Limits{}).config(t, 1, 1), bufconn.Listen(64<<10)
			_ = cfg.Listener.Close()
			if cfg.Listener = l; stage != "TCP" {
				cfg = secure(t, cfg)
			}
			startAll(t, join(t, cfg))
			conn, err := l.Dial()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if stage != "TCP" && stage != "TLS" {
				c := plainTLS(cfg.ClientTLS, net.JoinHostPort("127.0.0.1", "1"))
				c.NextProtos = []string{stage}
				if err := tls.Client(conn, c).Handshake(); err != nil {
					t.Fatal(err)
				}
			}
			_ = conn.SetReadDeadline(time.Now().Add(max(greetingTimeout, cfg.DialTimeout) + time.Second))
			if _, err := io.Copy(io.Discard, conn); err != nil {
				t.Errorf("silent at %s: %v", stage, err)
			}
		})
	}
}
