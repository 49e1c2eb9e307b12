package sniff

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// script is a listener that accepts what a test sends it: connections and errors.
type script struct {
	net.Listener
	next chan any
}

func (s script) Accept() (net.Conn, error) {
	v := <-s.next
	if err, ok := v.(error); ok {
		return nil, err
	}
	return v.(net.Conn), nil
}

func (s script) dial() net.Conn {
	client, server := net.Pipe()
	s.next <- server
	return client
}

const timeout = 10 * time.Second

func TestRouting(t *testing.T) {
	for _, tc := range []struct {
		name   string
		writes []string // "": a pause that exceeds the timeout
		route  int
		waits  bool
	}{
		{name: "first", writes: []string{"alpha and more"}},
		{name: "byte by byte", writes: []string{"a", "l", "p", "h", "a", "!"}},
		{name: "second, after bytes of the first", writes: []string{"al", "to"}, route: 1},
		{name: "other prefix", writes: []string{"b"}, route: 1},
		{name: "short and different", writes: []string{"x"}, route: 2},
		{name: "silent", writes: []string{"", "alpha"}, route: 2, waits: true},
		{name: "stalls within a prefix", writes: []string{"alp", "", "ha"}, route: 2, waits: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := script{next: make(chan any)}
				m := New(l, timeout)
				routes := []net.Listener{
					m.Match(func(c *Conn) bool { return c.HasPrefix("alpha") }),
					m.Match(func(c *Conn) bool { return c.HasPrefix("alto", "b") }),
					m.Match(Any),
				}
				go func() { _ = m.Serve(t.Context(), nil) }()
				defer func() { l.next <- net.ErrClosed }()
				client, begun, want := l.dial(), time.Now(), ""
				for _, w := range tc.writes {
					want += w
				}
				go func() {
					defer client.Close()
					for _, w := range tc.writes {
						if w == "" {
							time.Sleep(2 * timeout)
						} else if _, err := io.WriteString(client, w); err != nil {
							t.Error(err)
						}
					}
					time.Sleep(2 * timeout) // the deadline must be gone by now
				}()
				c, err := routes[tc.route].Accept()
				if waited := time.Since(begun); err != nil || (waited > 0) != tc.waits {
					t.Fatalf("accepted after %v: %v", waited, err)
				}
				if got, err := io.ReadAll(c); string(got) != want || err != nil {
					t.Errorf("read %q, %v; want %q", got, err, want)
				}
			})
		})
	}
}

// TestEnd: Serve survives a temporary error. At a permanent one it closes what was not accepted, without
// waiting for silent clients.
func TestEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := script{next: make(chan any)}
		m := New(l, timeout)
		route := m.Match(func(c *Conn) bool { return c.HasPrefix("a") })
		ended, pauses := make(chan error), 0
		go func() { ended <- m.Serve(t.Context(), func(error) { pauses++ }) }()
		l.next <- &net.OpError{Op: "accept", Err: syscall.EMFILE}
		silent, matched, unmatched, begun := l.dial(), l.dial(), l.dial(), time.Now()
		_, _ = io.WriteString(matched, "a")
		_, _ = io.WriteString(unmatched, "b")
		synctest.Wait()
		broken := errors.New("broken")
		l.next <- broken
		if err := <-ended; err != broken || pauses != 1 || time.Since(begun) > 0 {
			t.Errorf("Serve returned %v after %v and %d pauses", err, time.Since(begun), pauses)
		}
		for i, c := range []net.Conn{silent, matched, unmatched} {
			if _, err := c.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("connection %d: %v, want EOF", i, err)
			}
		}
		if _, err := route.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after the end: %v", err)
		}
	})
}
