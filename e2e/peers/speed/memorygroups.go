package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cgroup"
)

// memoryGroups are the memory cgroups of the nodes n1, n2 and so on.
type memoryGroups struct {
	prefix string // of their directories
	dirs   []string
	v2     bool
}

// newMemoryGroups creates groups without a limit, below the nearest cgroup of this process that allows it.
func newMemoryGroups(nodes int) (*memoryGroups, error) {
	for _, parent := range cgroup.Dirs(os.ReadFile, "memory") {
		enabled, _ := os.ReadFile(filepath.Join(parent, "cgroup.subtree_control"))
		g := &memoryGroups{
			prefix: filepath.Join(parent, fmt.Sprintf("pontoon-speed-%d-", os.Getpid())),
			v2:     slices.Contains(strings.Fields(string(enabled)), "memory"),
		}
		if _, err := os.Stat(filepath.Join(parent, "memory.limit_in_bytes")); err != nil && !g.v2 {
			continue
		}
		for i := range nodes {
			dir := fmt.Sprint(g.prefix, "n", i+1)
			if err := os.Mkdir(dir, 0o755); err != nil {
				g.remove()
				return nil, fmt.Errorf("failed to create a cgroup: %w; this mode limits the memory of each node, so it needs root", err)
			}
			g.dirs = append(g.dirs, dir)
		}
		return g, nil
	}
	return nil, errors.New("failed to find a cgroup with the memory controller, which this mode needs")
}

// launcher writes a script into dir that runs bin. A node enters its group first, because it derives its
// --memory-limit from it at startup.
func (g *memoryGroups) launcher(dir, bin string) (string, error) {
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	script := filepath.Join(dir, "confined")
	return script, os.WriteFile(script, fmt.Appendf(nil, `#!/bin/sh -e
if [ "$1" = --name ]; then echo $$ > %s"$2/cgroup.procs"; fi
exec %s "$@"
`, quote(g.prefix), quote(bin)), 0o700)
}

// limit limits the memory of each group, and evicts its page cache beyond that.
func (g *memoryGroups) limit(bytes int64) (err error) {
	memory, swap := "memory.limit_in_bytes", "memory.swappiness"
	if g.v2 {
		memory, swap = "memory.max", "memory.swap.max"
	}
	for _, dir := range g.dirs {
		_ = os.WriteFile(filepath.Join(dir, swap), []byte("0"), 0o600) // a kernel without swap lacks the file
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, memory), fmt.Append(nil, bytes), 0o600))
	}
	return err
}

// remove deletes the groups. Each stays busy for a moment after its node has exited.
func (g *memoryGroups) remove() {
	for _, dir := range g.dirs {
		if !await(5*time.Second, func() bool { return os.Remove(dir) == nil }) {
			fmt.Fprintln(os.Stderr, "failed to remove the cgroup", dir)
		}
	}
}
