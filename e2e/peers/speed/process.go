package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"
)

// processCost is what a command has taken.
type processCost struct {
	elapsed, cpu time.Duration
	peakMiB      float64
	messages     string
}

// runProcess runs a command to its end. Its messages include its output, unless cmd.Stdout is set.
func runProcess(cmd *exec.Cmd) (cost processCost) {
	cmd.Env = append(os.Environ(), "GOGC=") // its default decides the memory
	var messages strings.Builder
	cmd.Stderr = &messages
	if cmd.Stdout == nil {
		cmd.Stdout = &messages
	}
	began := time.Now()
	check(cmd.Start())
	running, exited := context.WithCancel(context.Background())
	var peakMiB float64
	var sampler sync.WaitGroup
	sampler.Go(func() { // the maximum in the child's rusage would include the memory of this process
		for ; running.Err() == nil; time.Sleep(10 * time.Millisecond) {
			peakMiB = max(peakMiB, highWaterMiB(cmd.Process.Pid))
		}
	})
	err := cmd.Wait()
	cost.elapsed = time.Since(began)
	exited()
	sampler.Wait()
	if err != nil {
		abort(fmt.Errorf("%s: %w\n%s", cmd, err, &messages))
	}
	cost.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	cost.peakMiB, cost.messages = peakMiB, messages.String()
	return cost
}

// highWaterMiB returns the peak resident memory of a process, or 0 once it has exited.
func highWaterMiB(pid int) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "\nVmHWM:")
	var kib float64
	_, _ = fmt.Sscan(rest, &kib)
	return kib / 1024
}
