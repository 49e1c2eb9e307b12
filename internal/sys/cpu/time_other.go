//go:build !unix

package cpu

import "time"

// counted reports whether Time measures this process's CPU time.
const counted = false

var started = time.Now()

// Time returns real time, because the CPU time of the process is not available on this system.
func Time() time.Duration { return time.Since(started) }
