// Package cgroup finds the control groups of this process.
package cgroup

import (
	"path"
	"slices"
	"strings"
)

// Dirs returns the directories of the groups that limit this process for a controller such as "cpu": its own
// group first, then all groups above it. Without a controller it returns those of cgroup v2. read is
// os.ReadFile, except in tests.
//
// In a container the path may be that of the host, whose groups are not visible. The container's own group
// is then the last directory, and the others do not exist.
func Dirs(read func(string) ([]byte, error), controller string) (dirs []string) {
	mount, group := "/sys/fs/cgroup", ""
	text, _ := read("/proc/self/cgroup") // if it is unreadable, only the root is returned
	for line := range strings.Lines(string(text)) {
		// A line has a number, the controllers, and the path of the group. Version 2 names no controllers. If
		// both versions are in use, the one that names the controller has it.
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) < 3 {
			continue
		}
		if f[1] == "" {
			group = f[2]
		} else if slices.Contains(strings.Split(f[1], ","), controller) {
			mount, group = path.Join(mount, controller), f[2]
			break
		}
	}
	for at := path.Clean("/" + group); at != "/"; at = path.Dir(at) {
		dirs = append(dirs, path.Join(mount, at))
	}
	return append(dirs, mount)
}
