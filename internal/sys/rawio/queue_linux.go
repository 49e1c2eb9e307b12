package rawio

import "golang.org/x/sys/unix"

func sendQueue(fd uintptr) int {
	bytes, err := unix.IoctlGetUint32(int(fd), unix.SIOCOUTQ)
	if err != nil {
		return 0
	}
	return int(bytes)
}
