//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package etcdfile

import (
	"errors"
	"os"
	"syscall"
)

// InUse reports whether an etcd has locked its database. Otherwise no etcd can start on it until the file is
// closed.
func InUse(f *os.File) bool {
	return errors.Is(syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
}
