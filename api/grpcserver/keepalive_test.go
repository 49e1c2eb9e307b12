package grpcserver

import (
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/keepalive"
)

// TestPingsFollowTheLastFrame: operators set the interval just below the idle timeout of a load balancer.
func TestPingsFollowTheLastFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval, timeout = 3 * time.Second, 20 * time.Second
		s := New(Config{Keepalive: keepalive.ServerParameters{Time: interval, Timeout: timeout}})
		defer s.Stop()
		client, server := net.Pipe()
		go newConn(s, server, nil).serve()
		var last time.Time
		sent := func(err error) {
			if last = time.Now(); err != nil {
				t.Fatal(err)
			}
		}
		_, err := io.WriteString(client, http2.ClientPreface)
		sent(err)
		fr := http2.NewFramer(client, client)
		sent(fr.WriteSettings())
		var silences []time.Duration
		delays := []time.Duration{0, time.Second, timeout - time.Second} // the fourth ping gets no response
		for f, err := fr.ReadFrame(); err == nil; f, err = fr.ReadFrame() {
			if ping, ok := f.(*http2.PingFrame); ok {
				if silences = append(silences, time.Since(last)); len(silences) <= len(delays) {
					time.Sleep(delays[len(silences)-1])
					sent(fr.WritePing(true, ping.Data))
				}
			}
		}
		if !slices.Equal(silences, slices.Repeat([]time.Duration{interval}, 4)) || time.Since(last) != interval+timeout {
			t.Errorf("pings after %v of silence, and closed after %v", silences, time.Since(last))
		}
	})
}
