//go:build unix

package cpu

import (
	"syscall"
	"time"
)

// counted reports whether Time measures this process's CPU time.
const counted = true

// Time returns the CPU time that this process has used. Unlike a clock it does not count other processes on
// the machine.
func Time() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
