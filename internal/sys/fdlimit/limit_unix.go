//go:build unix

package fdlimit

import "golang.org/x/sys/unix"

// limit returns how many files this process may open.
func limit() uint64 {
	var r unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &r); err != nil {
		return limitMax
	}
	return uint64(r.Cur)
}
