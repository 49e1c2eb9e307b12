package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	cgroupMount = "/sys/fs/cgroup"
	// A short period keeps a throttled node's pauses far below the Raft timeouts.
	quotaPeriod = 10 * time.Millisecond
	quotaMin    = time.Millisecond // the kernel accepts no less per period
)

// cgroups is the hierarchy that has the CPU controller.
type cgroups struct {
	dir string
	v2  bool
}

// findCgroups returns the hierarchy below a mount point, if this process may create groups in it.
func findCgroups(mount string) (cgroups, error) {
	h := cgroups{dir: filepath.Join(mount, "cpu")}
	if enabled, err := os.ReadFile(filepath.Join(mount, "cgroup.subtree_control")); err == nil {
		if h = (cgroups{mount, true}); !slices.Contains(strings.Fields(string(enabled)), "cpu") {
			return h, fmt.Errorf("the cpu controller of cgroup v2 is disabled: "+
				"as root, run `echo +cpu > %s/cgroup.subtree_control`", mount)
		}
	} else if _, err := os.Stat(filepath.Join(h.dir, "cpu.cfs_quota_us")); err != nil {
		return h, fmt.Errorf("failed to find cgroup v2, or the cpu controller of cgroup v1, in %s: %w", mount, err)
	}
	probe, err := os.MkdirTemp(h.dir, "pontoon-speed-")
	if err != nil {
		return h, fmt.Errorf("failed to create a cgroup: %w; this mode limits the CPU of each node, "+
			"so it needs root and a writable %s", err, mount)
	}
	return h, os.Remove(probe)
}

func (h cgroups) group(pid int) string {
	return filepath.Join(h.dir, fmt.Sprint("pontoon-speed-", pid))
}

func (h cgroups) write(pid int, file, text string) error {
	return os.WriteFile(filepath.Join(h.group(pid), file), []byte(text), 0o600)
}

// limit moves a process into a group of its own, which may use a percentage of one core.
func (h cgroups) limit(pid int, percent float64) error {
	period := max(quotaPeriod, time.Duration(float64(quotaMin)*100/percent)).Microseconds()
	quota := max(quotaMin.Microseconds(), int64(float64(period)*percent/100))
	err := os.MkdirAll(h.group(pid), 0o755)
	if h.v2 {
		err = errors.Join(err, h.write(pid, "cpu.max", fmt.Sprint(quota, " ", period)))
	} else {
		err = errors.Join(err,
			h.write(pid, "cpu.cfs_period_us", fmt.Sprint(period)), h.write(pid, "cpu.cfs_quota_us", fmt.Sprint(quota)))
	}
	if err = errors.Join(err, h.write(pid, "cgroup.procs", strconv.Itoa(pid))); err != nil {
		return fmt.Errorf("failed to limit the CPU of process %d: %w", pid, err)
	}
	return nil
}

// lift removes the limit of a process, if it has one. A throttled process takes long to exit.
func (h cgroups) lift(pid int) {
	if h.v2 {
		_ = h.write(pid, "cpu.max", "max")
	} else {
		_ = h.write(pid, "cpu.cfs_quota_us", "-1")
	}
}

// remove deletes the group of a process that has exited. The group stays busy for a moment after that.
func (h cgroups) remove(pid int) {
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if err := os.Remove(h.group(pid)); err == nil || errors.Is(err, os.ErrNotExist) {
			return
		}
	}
}
