package storage

import "golang.org/x/sys/unix"

// readCached fills p if all of it is in the page cache. It does not wait for the device.
func readCached(fd uintptr, p []byte, off int64) (hit, supported bool) {
	n, err := unix.Preadv2(int(fd), [][]byte{p}, off, unix.RWF_NOWAIT)
	return err == nil && n == len(p), err == nil || err == unix.EAGAIN || err == unix.EINTR
}
