package testport

import (
	"fmt"
	"sync"

	"golang.org/x/sys/unix"
)

// Reserve reserves a port on 127.0.0.1 until release is called or the process exits.
//
// It holds a socket that is bound but does not listen. Linux skips such a port when it assigns ephemeral
// ports, yet lets a server with SO_REUSEADDR (Go's default) bind it explicitly.
func Reserve() (port int, release func(), err error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, nil, fmt.Errorf("failed to reserve a port: %w", err)
	}
	release = sync.OnceFunc(func() { _ = unix.Close(fd) })
	if port, err = bind(fd); err != nil {
		release()
		return 0, nil, fmt.Errorf("failed to reserve a port: %w", err)
	}
	return port, release, nil
}

func bind(fd int) (port int, err error) {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return 0, err
	}
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		return 0, err
	}
	addr, err := unix.Getsockname(fd)
	if err != nil {
		return 0, err
	}
	return addr.(*unix.SockaddrInet4).Port, nil
}
