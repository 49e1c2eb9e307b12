package rawio

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"testing"
	"time"
)

func pair(t *testing.T) (a, b net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if a, err = net.Dial("tcp", l.Addr().String()); err == nil {
		b, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return Wrap(a), Wrap(b)
}

// TestStream: bytes arrive whole and in order, in pieces of any size, also when the socket's buffer fills.
func TestStream(t *testing.T) {
	a, b := pair(t)
	sent := make([]byte, 32<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	go func() {
		defer a.Close()
		for rest := sent; len(rest) > 0; {
			want := min(len(rest), rand.IntN(80<<10))
			if n, err := a.Write(rest[:want]); n != want || err != nil {
				t.Errorf("wrote %d of %d bytes: %v", n, want, err)
				return
			}
			rest = rest[want:]
		}
	}()
	time.Sleep(50 * time.Millisecond)
	var got []byte
	for buf, err := make([]byte, 80<<10), error(nil); err != io.EOF; {
		var n int
		if n, err = b.Read(buf[:rand.IntN(len(buf))]); err != nil && err != io.EOF {
			t.Fatal(err)
		}
		got = append(got, buf[:n]...)
	}
	if !bytes.Equal(got, sent) {
		t.Errorf("got %d bytes that differ from the %d sent", len(got), len(sent))
	}
}

// TestErrors: deadlines, Close and a peer that has left give the errors of package net.
func TestErrors(t *testing.T) {
	a, b := pair(t)
	buf := make([]byte, 1<<10)
	_ = a.SetDeadline(time.Now().Add(50 * time.Millisecond))
	var err error
	for err == nil {
		_, err = a.Write(buf)
	}
	if _, readErr := a.Read(buf); !errors.Is(err, os.ErrDeadlineExceeded) || !errors.Is(readErr, os.ErrDeadlineExceeded) {
		t.Errorf("after the deadline: %v, and %v", err, readErr)
	}
	_ = a.SetDeadline(time.Time{})
	_ = b.Close()
	for err = nil; err == nil; {
		_, err = a.Write(buf)
	}
	if e, ok := errors.AsType[*net.OpError](err); !ok || e.Op != "write" {
		t.Errorf("after the peer has left: %v", err)
	}
	a, _ = pair(t)
	time.AfterFunc(10*time.Millisecond, func() { _ = a.Close() })
	if _, err := a.Read(buf); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}
