//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package etcdfile

import "os"

// InUse reports whether an etcd has locked its database. Here it is not known.
func InUse(*os.File) bool { return false }
