package runtime

// The overlay adds this file to package runtime. It schedules the goroutines of one synctest bubble from a seed.
// Package internal/testing/replay is its interface.
//
// One goroutine of the bubble has the turn, and Go's scheduler sees only that one. The others wait in replay.queue.
// A goroutine keeps the turn through preemption, garbage collection and system calls, so their timing has no effect.
// It gives up the turn when it blocks on another goroutine, yields or exits. There is one P, so no lock is needed.

import (
	"internal/runtime/atomic"
	"internal/runtime/maps"
	"internal/stringslite"
	_ "unsafe" // for go:linkname
)

const replayQueueSize = 1 << 20

var replay struct {
	root   *g // its next bubble is replayed
	bubble *synctestBubble
	turn   guintptr

	head, tail uint64
	newestNext bool // the newest goroutine would be Go's runnext

	// Separate streams keep an extra draw of one kind from shifting the others.
	order, user      replayStream
	shuffle, preempt uint64 // odds out of 1000
	module           string
	trace            bool

	steps, foreign uint64
	hash           uint64
	crashNote      string
}

var (
	replayQueue    [replayQueueSize]guintptr
	replayChannels atomic.Uintptr
)

// replayStream is a SplitMix64 generator.
type replayStream uint64

func (s *replayStream) next() uint64 {
	*s += 0x9e3779b97f4a7c15
	x := uint64(*s)
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// replayBegin seeds the next bubble that the caller starts.
//
//go:linkname replayBegin
func replayBegin(seed, shuffle, preempt uint64, module, crashNote string, trace bool) {
	r := &replay
	if gomaxprocs != 1 || r.root != nil {
		panic("replay needs GOMAXPROCS=1 and one run at a time")
	}
	mp := acquirem()
	poolcleanup() // twice, because pools have two generations
	poolcleanup()
	r.root, r.order, r.shuffle, r.preempt = getg(), replayStream(seed), shuffle, preempt
	releasem(mp)
	r.module, r.crashNote, r.trace = module, crashNote, trace
	r.user, maps.Offset = replayStream(r.order.next()), 0
	r.steps, r.foreign, r.hash, maps.Unordered = 0, 0, 0, 0
}

// replayEnd returns the hash of the run, the number of turns, and the number of events that the seed did not control:
// wakeups from outside the bubble, and iterations over large maps with pointer keys.
//
//go:linkname replayEnd
func replayEnd() (hash, turns, leaks uint64) {
	r := &replay
	r.root, r.bubble = nil, nil
	return r.hash, r.steps, r.foreign + maps.Unordered
}

//go:linkname replayMix
func replayMix(x uint64) {
	s := replayStream(replay.hash ^ x)
	replay.hash = s.next()
}

// replayCrashed runs after the stack traces of a panic or a fatal error.
func replayCrashed() {
	if replay.root != nil {
		print("\nreplay: failed with hash ", hex(replay.hash), "\n", replay.crashNote, "\n")
	}
}

//go:linkname replayActive
func replayActive() bool { return replayed(getg()) }

func replayEnter(gp *g) {
	if gp == replay.root {
		replay.turn.set(gp)
		replay.bubble = gp.bubble
	}
}

// replayed is false while gp works for the garbage collector, which takes it out of its bubble.
//
//go:nosplit
func replayed(gp *g) bool { return gp.bubble != nil && gp.bubble == replay.bubble }

func replayStatus(gp *g, status uint32) {
	if !replayed(gp) || gp == getg().m.g0 {
		return
	}
	if status == _Grunning {
		replay.turn.set(gp)
	} else if gp == replay.turn.ptr() && (status == _Gdead || status == _Gwaiting && replayBlocks(gp.waitreason)) {
		replay.turn = 0
	}
}

func replayBlocks(w waitReason) bool {
	return w.isIdleInSynctest() || w.isMutexWait() || w == waitReasonSyncWaitGroupWait ||
		w == waitReasonSelect || w == waitReasonChanReceive || w == waitReasonChanSend
}

// replayIdle reports whether time may pass while gp waits. Unlike in other bubbles, it may during a wait for a mutex,
// whose holder can be paused.
func replayIdle(gp *g) bool {
	return gp.waitreason.isIdleInSynctest() || replayed(gp) && gp.waitreason.isMutexWait()
}

// replayPut queues a runnable goroutine, unless it is for Go's scheduler.
func replayPut(gp *g, next bool) bool {
	r := &replay
	if !replayed(gp) || gp == r.turn.ptr() {
		return false
	}
	if waker := getg().m.curg; waker != nil && !replayed(waker) {
		r.foreign++
	}
	// A goroutine that yields (next is false) or gets a mutex runs until it blocks for another reason, which takes no
	// time. Otherwise it would keep locks that its group shares with others.
	if group := gp.group; group != nil && group.paused && next && !gp.waitreason.isMutexWait() {
		group.held.pushBack(gp)
		replayAddRunning(-1)
	} else {
		replayPush(gp, next)
	}
	return true
}

func replayPush(gp *g, next bool) {
	r := &replay
	if r.tail-r.head == replayQueueSize {
		throw("replay: too many runnable goroutines")
	}
	replayQueue[r.tail%replayQueueSize].set(gp)
	r.tail++
	r.newestNext = next
}

// replayAddRunning adjusts the number of goroutines that keep time from passing. The caller is one of them, so the
// number does not reach zero.
func replayAddRunning(n int) {
	lock(&replay.bubble.mu)
	replay.bubble.running += n
	unlock(&replay.bubble.mu)
}

// replayGroup is a set of goroutines that pause together. Goroutines and timers inherit the group of their creator.
type replayGroup struct {
	paused bool
	held   gQueue // runnable, but paused
}

//go:linkname replayNewGroup
func replayNewGroup() *replayGroup { return new(replayGroup) }

//go:linkname replaySwapGroup
func replaySwapGroup(group *replayGroup) (old *replayGroup) {
	gp := getg()
	old, gp.group = gp.group, group
	return old
}

//go:linkname replaySetPaused
func replaySetPaused(group *replayGroup, paused bool) {
	mp := acquirem()
	group.paused = paused
	for !paused && !group.held.empty() {
		replayAddRunning(1)
		replayPush(group.held.pop(), false)
	}
	releasem(mp)
}

// replayPick gives a free turn to the goroutine that Go would choose, or to a random one.
func replayPick() *g {
	r := &replay
	if r.turn != 0 || r.head == r.tail {
		return nil
	}
	if random := r.order.next()%1000 < r.shuffle; r.newestNext && !random {
		r.tail--
		r.turn = replayQueue[r.tail%replayQueueSize]
	} else {
		i := r.head
		if random {
			i += r.order.next() % (r.tail - r.head)
		}
		r.turn = replayQueue[i%replayQueueSize]
		replayQueue[i%replayQueueSize] = replayQueue[r.head%replayQueueSize]
		r.head++
	}
	r.newestNext = false
	r.steps++
	r.user, maps.Offset = replayStream(r.order.next()), r.order.next()
	replayMix(uint64(r.bubble.now) + (r.tail-r.head)<<48)
	if r.trace {
		println("turn", r.steps, r.bubble.now, hex(r.hash), r.tail-r.head, funcname(findfunc(r.turn.ptr().startpc)))
	}
	return r.turn.ptr()
}

func replayYield(gp *g) {
	replay.turn = 0
	goyield_m(gp)
}

var replaySites [1 << 14]struct {
	pc  uintptr
	own bool
}

// replayBeforeLock may yield before a lock that the product takes. Locks in libraries and in the harness do not
// count, so that lazy initialization and added log lines leave the schedule as it is.
//
//go:linkname replayBeforeLock sync.replayBeforeLock
func replayBeforeLock(pc uintptr) {
	if replay.preempt == 0 || !replayed(getg()) {
		return
	}
	site := &replaySites[pc%uintptr(len(replaySites))]
	if site.pc != pc {
		file, _ := funcline1(findfunc(pc), pc-1, false)
		rest, ok := stringslite.CutPrefix(file, replay.module)
		site.pc, site.own = pc, ok && !stringslite.HasPrefix(rest, "e2e/")
	}
	if site.own && replay.order.next()%1000 < replay.preempt {
		Gosched()
	}
}

// replayChoice orders the cases of a select, and timers that fire at the same time.
func replayChoice() uint32 {
	if !replayed(getg()) {
		return cheaprand()
	}
	return uint32(replay.order.next())
}

// replayRand is the source of the top-level functions of math/rand.
//
//go:linkname replayRand
func replayRand() uint64 {
	if !replayed(getg()) {
		return realRand()
	}
	return replay.user.next()
}

// rand is left with seeding hashes: those of maps, sync.Map and hash/maphash.
//
//go:nosplit
//go:linkname rand
func rand() uint64 {
	return 0x9e3779b97f4a7c15
}
