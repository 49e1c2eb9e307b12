package grpcserver

import (
	"io"
	"sync"
)

const (
	idleBuffer = 2 << 10
	busyBuffer = 32 << 10 // more than the largest frame
)

var busyBuffers = sync.Pool{New: func() any { return new([busyBuffer]byte) }}

// reader buffers the input of a connection. Most connections are idle, so it waits for a frame with a small buffer,
// and borrows a large one only when a frame is incomplete.
type reader struct {
	from   io.Reader
	unread []byte // part of idle or busy
	busy   *[busyBuffer]byte
	idle   [idleBuffer]byte
}

// peek returns the next n bytes, at most busyBuffer. They are valid until the next call.
func (r *reader) peek(n int) ([]byte, error) {
	if len(r.unread) >= n {
		return r.unread[:n], nil
	}
	buf := r.idle[:]
	if len(r.unread) > 0 || n > idleBuffer {
		if r.busy == nil {
			r.busy = busyBuffers.Get().(*[busyBuffer]byte)
		}
		buf = r.busy[:]
	} else if r.busy != nil {
		busyBuffers.Put(r.busy)
		r.busy, r.unread = nil, nil
	}
	have := copy(buf, r.unread)
	read, err := io.ReadAtLeast(r.from, buf[have:], n-have)
	if r.unread = buf[:have+read]; err != nil {
		return nil, err
	}
	return r.unread[:n], nil
}

// discard skips bytes that peek has returned.
func (r *reader) discard(n int) { r.unread = r.unread[n:] }
