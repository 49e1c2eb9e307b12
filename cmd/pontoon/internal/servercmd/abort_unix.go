//go:build unix

package servercmd

import (
	"os"
	"runtime/debug"
	"syscall"
)

// abortOnCrash makes a panic or a fatal runtime error end the process with SIGABRT. By default, Go exits with status
// 2, which is also that of invalid settings, so systemd would not restart the node.
func abortOnCrash() {
	if os.Getpid() == 1 { // the kernel does not deliver the signal to a container's first process
		return
	}
	// A core dump would have the keys in it, and delay the restart. GOTRACEBACK=crash asks for one.
	var limit syscall.Rlimit
	if os.Getenv("GOTRACEBACK") != "crash" && syscall.Getrlimit(syscall.RLIMIT_CORE, &limit) == nil {
		limit.Cur = 0
		_ = syscall.Setrlimit(syscall.RLIMIT_CORE, &limit) // lowering a limit is always allowed
	}
	debug.SetTraceback("crash")
}
