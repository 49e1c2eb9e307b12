//go:build replay

package replay

import "unsafe"

// Enabled reports whether this binary was built with the runtime overlay.
const Enabled = true

// These functions are in e2e/internal/simulate/testdata/runtime.go.

//go:linkname begin runtime.replayBegin
func begin(seed, shuffle, preempt uint64, module, crashNote string, trace bool)

//go:linkname end runtime.replayEnd
func end() (hash, turns, leaks uint64)

//go:linkname active runtime.replayActive
func active() bool

//go:linkname mix runtime.replayMix
func mix(uint64)

//go:linkname newGroup runtime.replayNewGroup
func newGroup() unsafe.Pointer

//go:linkname swapGroup runtime.replaySwapGroup
func swapGroup(unsafe.Pointer) unsafe.Pointer

//go:linkname setPaused runtime.replaySetPaused
func setPaused(unsafe.Pointer, bool)
