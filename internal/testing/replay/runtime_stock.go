//go:build !replay

package replay

import "unsafe"

// Enabled reports whether this binary was built with the runtime overlay.
const Enabled = false

func begin(_, _, _ uint64, _, _ string, _ bool) {}
func end() (hash, turns, leaks uint64)          { return 0, 0, 0 }
func active() bool                              { return false }
func mix(uint64)                                {}
func newGroup() unsafe.Pointer                  { return nil }
func swapGroup(unsafe.Pointer) unsafe.Pointer   { return nil }
func setPaused(unsafe.Pointer, bool)            {}
