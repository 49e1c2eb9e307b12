//go:build unix

package listener

import "golang.org/x/sys/unix"

// ReusePort lets other processes listen on the address of a socket.
func ReusePort(fd uintptr) error {
	return unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
}
