package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCgroups(t *testing.T) {
	for _, tc := range []struct {
		file, text string // that the kernel provides
		percent    float64
		want       map[string]string // nil: an error
	}{
		{"cgroup.subtree_control", "cpuset cpu io", 10, map[string]string{"pontoon-speed-7/cpu.max": "1000 10000"}},
		{"cgroup.subtree_control", "cpu", 8, map[string]string{"pontoon-speed-7/cpu.max": "1000 12500"}},
		{"cgroup.subtree_control", "cpuset io", 10, nil},
		{"cpu/cpu.cfs_quota_us", "-1", 25, map[string]string{
			"cpu/pontoon-speed-7/cpu.cfs_quota_us": "2500", "cpu/pontoon-speed-7/cpu.cfs_period_us": "10000",
			"cpu/pontoon-speed-7/cgroup.procs": "7",
		}},
		{"memory/tasks", "", 10, nil},
	} {
		mount := t.TempDir()
		noError(t, os.MkdirAll(filepath.Dir(filepath.Join(mount, tc.file)), 0o700))
		noError(t, os.WriteFile(filepath.Join(mount, tc.file), []byte(tc.text), 0o600))
		h, err := findCgroups(mount)
		if err == nil {
			err = h.limit(7, tc.percent)
		}
		if (err != nil) != (tc.want == nil) {
			t.Errorf("%s with %q: %v", tc.file, tc.text, err)
		}
		for file, want := range tc.want {
			if got, _ := os.ReadFile(filepath.Join(mount, file)); string(got) != want {
				t.Errorf("%s is %q, want %q", file, got, want)
			}
		}
	}
}
