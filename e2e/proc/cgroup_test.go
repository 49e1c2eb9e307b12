package proc

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cgroup"
)

// memoryParent returns the nearest cgroup of this process whose children can have a memory limit.
func memoryParent() (dir string, v2 bool, err error) {
	for _, dir := range cgroup.Dirs(os.ReadFile, "memory") {
		if _, err := os.Stat(filepath.Join(dir, "memory.limit_in_bytes")); err == nil {
			return dir, false, nil
		}
		// In version 2, a group that has processes cannot pass a controller on.
		enabled, _ := os.ReadFile(filepath.Join(dir, "cgroup.subtree_control"))
		if slices.Contains(strings.Fields(string(enabled)), "memory") {
			return dir, true, nil
		}
	}
	return "", false, errors.New("no cgroup of this process has the memory controller")
}

// confine has a node start in a new cgroup with a memory limit and no swap, as in a container. It skips the test
// if it may not create the group. The node is killed and the group removed when the test ends.
func confine(t *testing.T, n *Node, limit int64) {
	t.Helper()
	parent, v2, err := memoryParent()
	if err != nil {
		t.Skipf("needs a cgroup with a memory limit: %v", err)
	}
	dir, err := os.MkdirTemp(parent, "pontoon-test-")
	if err != nil {
		t.Skipf("needs the right to create a cgroup, which root has: %v", err)
	}
	t.Cleanup(func() {
		_ = n.Kill()
		for end := time.Now().Add(5 * time.Second); os.Remove(dir) != nil; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) { // the group stays busy for a moment after its process has exited
				t.Errorf("failed to remove the cgroup %s", dir)
				return
			}
		}
	})
	memory, swap := "memory.limit_in_bytes", "memory.swappiness"
	if v2 {
		memory, swap = "memory.max", "memory.swap.max"
	}
	if err := os.WriteFile(filepath.Join(dir, memory), fmt.Append(nil, limit), 0o600); err != nil {
		t.Fatal(err)
	}
	_ = os.WriteFile(filepath.Join(dir, swap), []byte("0"), 0o600) // a kernel without swap lacks the file
	// The node must be in the group before it starts, because it derives its own limit from the group's.
	enter := []string{"-c", `echo $$ > "$0" && exec "$@"`, filepath.Join(dir, "cgroup.procs"), n.bin}
	n.bin, n.args = "sh", append(enter, n.args...)
}

// takePeak returns the peak resident memory of a node since the last call, or false if the node has exited.
func takePeak(n *Node) (bytes int64, running bool) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PID()))
	_, rest, running := strings.Cut(string(text), "\nVmHWM:")
	if !running {
		return 0, false
	}
	kib, _ := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.PID()), []byte("5"), 0o600) // otherwise the peak only grows
	return kib << 10, true
}
