// Package replay lets a seed determine every step of a synctest bubble, and pauses groups of its goroutines. Both
// need the Go runtime that e2e/internal/simulate builds. With the stock runtime, this package has no effect.
package replay

import (
	"hash/crc32"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"unsafe"
)

// Result identifies a run.
type Result struct {
	Hash  uint64 // of the time of every turn, and of everything passed to Record
	Turns uint64 // how often a goroutine was scheduled: an exact measure of cost
	Leaks uint64 // events that the seed did not control
}

// Begin seeds the next bubble that the calling goroutine starts. If the process crashes before End, it prints the hash
// so far and crashNote. With GOREPLAYTRACE=1, it prints each turn.
func Begin(seed uint64, crashNote string) {
	rng := rand.New(rand.NewPCG(seed, 40))
	shuffle := []uint64{10, 100, 1000}[rng.IntN(3)] // turns out of 1000 that go to a random goroutine
	preempt := []uint64{0, 2, 20, 100}[rng.IntN(4)] // lock acquisitions out of 1000 that yield first
	_, self, _, _ := runtime.Caller(0)
	module := strings.TrimSuffix(self, "internal/testing/replay/replay.go")
	begin(rng.Uint64(), shuffle, preempt, module, crashNote, os.Getenv("GOREPLAYTRACE") != "")
}

// End must follow the end of the bubble.
func End() (r Result) {
	r.Hash, r.Turns, r.Leaks = end()
	return r
}

// Active reports whether the caller is in a seeded bubble. Time passes there even while a goroutine waits for a mutex.
func Active() bool { return active() }

// Record adds an event to the hash of the run.
func Record(payload []byte, fields ...uint64) {
	if !active() {
		return
	}
	mix(uint64(crc32.ChecksumIEEE(payload)))
	for _, f := range fields {
		mix(f)
	}
}

// Group is a set of goroutines that pause together, like the threads of a process. New goroutines, including those of
// time.AfterFunc, inherit the group of their creator. The zero Group never pauses.
type Group struct{ p unsafe.Pointer }

// NewGroup returns an empty group, or the zero Group outside a seeded bubble.
func NewGroup() Group {
	if !active() {
		return Group{}
	}
	return Group{newGroup()}
}

// CurrentGroup returns the group of the calling goroutine.
func CurrentGroup() Group {
	g := Group{}.Enter()
	g.Enter()
	return g
}

// Enter moves the calling goroutine into g, and returns its previous group.
func (g Group) Enter() (previous Group) { return Group{swapGroup(g.p)} }

// Do calls f as a member of g.
func (g Group) Do(f func()) {
	previous := g.Enter()
	defer previous.Enter()
	f()
}

// SetPaused pauses or resumes the group. Goroutines that are runnable continue until they block, which takes no
// virtual time. After that, none runs until the group resumes. Timers keep expiring, as they do under SIGSTOP.
func (g Group) SetPaused(paused bool) {
	if g.p != nil {
		setPaused(g.p, paused)
	}
}
