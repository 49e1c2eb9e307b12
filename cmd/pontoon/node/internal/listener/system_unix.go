//go:build unix

package listener

import "golang.org/x/sys/unix"

// fileLimit returns how many files this process may open.
func fileLimit() uint64 {
	var r unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &r); err != nil {
		return connsMax
	}
	return uint64(r.Cur)
}

// ReusePort lets other processes listen on the address of a socket.
func ReusePort(fd uintptr) error {
	return unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
}
