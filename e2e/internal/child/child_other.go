//go:build !linux

package child

import "syscall"

// Attributes returns the default attributes. macOS has no parent-death signal, so only the test's cleanup stops a child.
func Attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{} }
