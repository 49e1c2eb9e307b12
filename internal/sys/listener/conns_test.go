package listener

import (
	"io"
	"net"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// TestTooManyConnections: the third client is refused until another one disconnects. Monitoring can still
// connect.
func TestTooManyConnections(t *testing.T) {
	core, log := observer.New(zap.WarnLevel)
	limit := NewLimit(2, zap.New(core))
	accepted := make(chan net.Conn, 10)
	open := func(extra int64) func() net.Conn {
		raw, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		l := limit.On(raw, extra)
		done := make(chan struct{})
		go func() {
			defer close(done)
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				accepted <- c
			}
		}()
		t.Cleanup(func() { _ = l.Close(); <-done })
		return func() net.Conn {
			c, err := net.Dial("tcp", raw.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = c.Close() })
			return c
		}
	}
	client, monitor := open(0), open(1)
	client()
	client()
	first := <-accepted
	<-accepted
	refused := client()
	_ = refused.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, err := refused.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("beyond the limit: %v", err)
	}
	if log.Len() != 1 {
		t.Errorf("%d lines in the log", log.Len())
	}
	monitor()
	extra := <-accepted
	_, _, _ = extra.Close(), first.Close(), first.Close() // closing twice counts once
	client()
	<-accepted
	if n := limit.open.Load(); n != 2 {
		t.Errorf("%d are counted", n)
	}
}
