package bundle

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/sys/cgroup"
)

// partMax limits one part of a node's debug bundle, so that it fits into one message between nodes.
const partMax = 8 << 20

// Goroutines returns where the goroutines of this process are, and how many are at each place.
func Goroutines() ([]byte, error) { return profile("goroutine", 1) }

// Heap returns a profile of the memory in use.
func Heap() ([]byte, error) { return profile("heap", 0) }

func profile(name string, debug int) ([]byte, error) {
	var out bytes.Buffer
	err := pprof.Lookup(name).WriteTo(&out, debug)
	return out.Bytes()[:min(out.Len(), partMax)], err
}

// cpuFor is how long CPU measures.
const cpuFor = 5 * time.Second

// CPU returns a profile of what the CPUs do for the next seconds. Only one can be made at a time.
func CPU(ctx context.Context) ([]byte, error) {
	var out bytes.Buffer
	if err := pprof.StartCPUProfile(&out); err != nil {
		return nil, err
	}
	clock.Sleep(ctx, cpuFor)
	pprof.StopCPUProfile()
	return out.Bytes(), nil
}

// limits are files in which the kernel says what it lets this process do, and what it is short of. Those of
// the control group are below its directory.
var (
	limits = []string{
		"/proc/version", "/proc/loadavg", "/proc/self/limits", "/proc/self/status", "/proc/self/io",
		"/proc/meminfo",
		"/proc/pressure/cpu", "/proc/pressure/io", "/proc/pressure/memory", "/proc/sys/fs/file-nr",
		"/proc/sys/net/core/somaxconn", "/proc/sys/vm/dirty_background_ratio", "/proc/sys/vm/dirty_ratio",
		"/proc/sys/vm/max_map_count", "/proc/sys/vm/overcommit_memory", "/proc/sys/vm/swappiness",
		"/sys/kernel/mm/transparent_hugepage/enabled",
	}
	groupLimits = []string{
		"cpu.max", "cpu.stat", "io.stat", "memory.current", "memory.events", "memory.high", "memory.max",
		"memory.peak", "memory.pressure", "memory.swap.max", "pids.max",
	}
)

// Limits returns what the machine and the control group let this process do. dir is its data directory.
func Limits(dir string) []byte {
	var out bytes.Buffer
	show := func(path string) {
		text, err := os.ReadFile(path)
		if err != nil {
			return // the kernel, or the container, does not have it
		}
		fmt.Fprintf(&out, "== %s\n%s\n", path, bytes.TrimRight(text, "\n"))
	}
	for _, path := range limits {
		show(path)
	}
	group := cgroup.Dirs(os.ReadFile, "")[0]
	for _, name := range groupLimits {
		show(filepath.Join(group, name))
	}
	if mount := mountOf(dir); mount != "" {
		fmt.Fprintf(&out, "== the disk of the data directory\n%s\n", mount)
	}
	return out.Bytes()
}

// mountOf returns the line about the file system that has a directory.
func mountOf(dir string) (best string) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return ""
	}
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	longest := 0
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		if len(fields) < 5 {
			continue
		}
		at := strings.TrimSuffix(fields[4], "/")
		if len(at) >= longest && (dir == at || strings.HasPrefix(dir, at+"/")) {
			best, longest = strings.TrimSpace(line), len(at)
		}
	}
	return best
}
