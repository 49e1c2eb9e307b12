package cgroup

import (
	"strings"
	"testing"
)

func TestDirs(t *testing.T) {
	const hybrid = "0::/two\n4:cpu,cpuacct:/one\n"
	for _, tc := range []struct{ self, controller, want string }{
		{"", "cpu", "@"},
		{"0::/\n", "memory", "@"},
		{"0::/a/b\n", "memory", "@/a/b @/a @"},
		{"0::/../../outside\n", "cpu", "@/outside @"},
		{hybrid, "cpu", "@/cpu/one @/cpu"},
		{hybrid, "memory", "@/two @"},
		{hybrid, "", "@/two @"},
	} {
		dirs := Dirs(func(string) ([]byte, error) { return []byte(tc.self), nil }, tc.controller)
		if got := strings.ReplaceAll(strings.Join(dirs, " "), "/sys/fs/cgroup", "@"); got != tc.want {
			t.Errorf("%q for %q: %s, want %s", tc.self, tc.controller, got, tc.want)
		}
	}
}
