package grpcserver

import (
	"runtime"
	"time"
)

const (
	// spareMax bounds the buffer that a connection keeps while it writes.
	spareMax = 128 << 10
	// restMax bounds each of the two that it keeps afterwards: most connections are at rest.
	restMax = 8 << 10
)

// flush writes until nothing can be written. If another goroutine writes already, it leaves the rest to that.
func (c *conn) flush() { c.write(false) }

// flushOnce is flush for the handler of a stream, which has its own work to do. It writes at most once, and
// leaves the data of other calls to a worker: a lease must not expire because its handler writes lists.
func (c *conn) flushOnce() { c.write(true) }

func (c *conn) write(once bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if once && len(c.ready) > 0 {
		c.startWriter()
		return
	}
	c.due = false
	if c.writing {
		return
	}
	c.writing = true
	c.mu.Unlock()
	runtime.Gosched() // others may have an answer, too
	c.mu.Lock()
	for first := true; c.failed == nil; first = false {
		if once && (len(c.ready) > 0 || !first && len(c.out) > 0) {
			c.writing = false
			c.startWriter()
			return
		}
		pieces := c.take()
		if len(c.out) == 0 && len(pieces) == 0 {
			break
		}
		b := c.bandwidth.join(c.out, pieces)
		if len(c.out) > outStop {
			c.changed.Broadcast()
		}
		c.out, c.spare, c.replies = c.spare[:0], nil, 0
		c.mu.Unlock()
		for i := range pieces {
			b = pieces[i].appendTo(b)
		}
		_, err := c.nc.Write(b)
		c.mu.Lock()
		if cap(b) <= spareMax {
			c.spare = b
		}
		if err != nil && c.failed == nil {
			c.failed = err
			c.changed.Broadcast()
			_ = c.nc.Close() // the reader ends, and clears up
		}
	}
	c.writing = false
	if cap(c.spare) > restMax {
		c.spare = nil
	}
	if len(c.out) == 0 && cap(c.out) > restMax {
		c.out = nil
	}
	if c.draining && len(c.calls) == 0 && !c.left {
		// The client closes the connection. If this side did so, anything that the client sends would make it
		// lose the end of its last answer.
		c.left = true
		_ = c.nc.SetReadDeadline(time.Now().Add(leaveTimeout))
	}
}

// flushLater has another goroutine write what there is, because the caller may not wait for the client.
func (c *conn) flushLater() {
	c.mu.Lock()
	begins := !c.due && !c.writing
	c.due = c.due || begins
	c.mu.Unlock()
	if begins {
		c.srv.run(c.flush)
	}
}

// startWriter is flushLater with conn.mu held.
func (c *conn) startWriter() {
	if !c.due && !c.writing {
		c.due = true
		c.srv.run(c.flush)
	}
}
