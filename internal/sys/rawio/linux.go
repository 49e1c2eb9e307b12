//go:build linux && !race

package rawio

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// bytesMax limits the bytes of one raw system call. The garbage collector cannot preempt a goroutine during one, so it
// must be short.
const bytesMax = 64 << 10

// Wrap returns a connection that uses raw calls, or conn itself if it is not a plain TCP connection.
func Wrap(conn net.Conn) net.Conn {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return conn
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return conn
	}
	c := &rawConn{Conn: conn, raw: raw}
	c.in.try, c.out.try = c.in.read, c.out.write
	return c
}

type rawConn struct {
	net.Conn
	raw     syscall.RawConn
	in, out transfer
}

// NetConn returns the wrapped connection.
func (c *rawConn) NetConn() net.Conn { return c.Conn }

// transfer is the call in progress in one direction. It is part of the connection so that a call allocates nothing.
type transfer struct {
	sync.Mutex // orders concurrent calls, as the lock inside a net.Conn does
	try        func(fd uintptr) (done bool)
	buf        []byte
	n          int
	errno      syscall.Errno
}

func (t *transfer) call(trap, fd uintptr) (n int) {
	for {
		rest := t.buf[t.n:]
		r, _, errno := syscall.RawSyscall(trap, fd, uintptr(unsafe.Pointer(&rest[0])), uintptr(len(rest)))
		if t.errno = errno; errno == 0 {
			return int(r)
		} else if errno != syscall.EINTR {
			return 0
		}
	}
}

func (t *transfer) read(fd uintptr) bool {
	t.n = t.call(syscall.SYS_READ, fd)
	return t.errno != syscall.EAGAIN
}

func (t *transfer) write(fd uintptr) bool {
	for t.errno = 0; t.n < len(t.buf) && t.errno == 0; {
		t.n += t.call(syscall.SYS_WRITE, fd)
	}
	return t.errno != syscall.EAGAIN
}

// do runs a transfer. wait is the method of the RawConn that retries it when the socket is ready.
func (c *rawConn) do(t *transfer, op string, wait func(func(uintptr) bool) error, b []byte) (int, error) {
	t.buf, t.n, t.errno = b, 0, 0
	err := wait(t.try)
	t.buf = nil
	if e, ok := err.(*net.OpError); ok {
		e.Op = op
	} else if err == nil && t.errno != 0 {
		err = &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, t.errno)}
	}
	return t.n, err
}

func (c *rawConn) Read(b []byte) (int, error) {
	if len(b) == 0 || len(b) > bytesMax {
		return c.Conn.Read(b)
	}
	c.in.Lock()
	defer c.in.Unlock()
	n, err := c.do(&c.in, "read", c.raw.Read, b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

func (c *rawConn) Write(b []byte) (int, error) {
	if len(b) == 0 || len(b) > bytesMax {
		return c.Conn.Write(b)
	}
	c.out.Lock()
	defer c.out.Unlock()
	return c.do(&c.out, "write", c.raw.Write, b)
}
