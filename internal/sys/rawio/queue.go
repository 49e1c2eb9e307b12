package rawio

import (
	"net"
	"syscall"
)

// Wrapper is something that stands for a connection, as a tls.Conn does.
type Wrapper interface{ NetConn() net.Conn }

// SendQueue returns the bytes that were written to a socket and that its peer has not acknowledged, or 0 if that is
// unknown. It looks through any Wrapper. conn may be nil.
func SendQueue(conn net.Conn) (bytes int) {
	for {
		wrapper, ok := conn.(Wrapper)
		if !ok {
			break
		}
		conn = wrapper.NetConn()
	}
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { bytes = sendQueue(fd) }) // fails only if the socket is closed
	return bytes
}
