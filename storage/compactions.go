package storage

import (
	"math"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// grantEvery is how often a compaction that waits asks whether more of them may run now.
const grantEvery = 100 * time.Millisecond

// compactions decides when Pebble's compactions run. It allows as many at once as Pebble does by itself, but
// it needs no timer while none waits. Pebble's own scheduler looks ten times a second, in each engine.
//
//	Pebble wants a compaction ──TrySchedule──► allowed: it runs
//	                                       └─► refused: it waits until another one ends, a flush ends, or
//	                                           the timer finds that more are allowed
//
// Pebble remembers a refused compaction, and does not ask again. So the timer runs until Pebble says that
// none waits.
//
// Pebble may hold its locks when it calls TrySchedule and UpdateGetAllowedWithoutPermission. So mu comes
// after them, and is not held during calls to Pebble that need them.
type compactions struct {
	db    pebble.DBForCompaction // set by Register, before all other calls
	timer *time.Timer            // calls grant; set by Register

	mu       sync.Mutex
	idle     sync.Cond // granting is false
	running  int       // guarded by mu
	refused  int       // guarded by mu: number of refusals so far
	waits    bool      // guarded by mu: Pebble may have a compaction that waits
	granting bool      // guarded by mu: a goroutine asks Pebble for compactions
	closed   bool      // guarded by mu
	// Guarded by mu: none may start yet. If pebble.Open fails, it frees what running compactions use.
	held bool
}

var _ pebble.CompactionScheduler = (*compactions)(nil)

func newCompactions() *compactions {
	c := &compactions{}
	c.idle.L = &c.mu
	return c
}

// Register implements pebble.CompactionScheduler.
func (c *compactions) Register(_ int, db pebble.DBForCompaction) {
	c.db = db
	c.timer = time.AfterFunc(math.MaxInt64, c.grant)
}

// Unregister implements pebble.CompactionScheduler. After it, Pebble is not called any more.
func (c *compactions) Unregister() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.timer.Stop()
	for c.granting {
		c.idle.Wait()
	}
}

// TrySchedule implements pebble.CompactionScheduler.
func (c *compactions) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false, nil
	}
	if c.held {
		c.waits = true
		return false, nil
	}
	if c.running < c.db.GetAllowedWithoutPermission() {
		c.running++
		return true, c
	}
	c.refused++
	c.waits = true
	c.timer.Reset(grantEvery)
	return false, nil
}

// UpdateGetAllowedWithoutPermission implements pebble.CompactionScheduler. Pebble calls it after a flush.
func (c *compactions) UpdateGetAllowedWithoutPermission() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waits && !c.closed && !c.held {
		c.timer.Reset(0) // not here, because Pebble holds its locks
	}
}

// release lets compactions start.
func (c *compactions) release() {
	c.mu.Lock()
	c.held = false
	c.mu.Unlock()
	c.UpdateGetAllowedWithoutPermission()
}

// suspend lets another compaction take the place of one that has to wait.
func (c *compactions) suspend() (resume func()) {
	c.Done()
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running++
	}
}

// Started implements pebble.CompactionGrantHandle.
func (c *compactions) Started() {}

// MeasureCPU implements pebble.CompactionGrantHandle.
func (c *compactions) MeasureCPU(pebble.CompactionGoroutineKind) {}

// CumulativeStats implements pebble.CompactionGrantHandle.
func (c *compactions) CumulativeStats(pebble.CompactionGrantHandleStats) {}

// Done implements pebble.CompactionGrantHandle. A compaction has ended.
func (c *compactions) Done() {
	c.mu.Lock()
	c.running--
	c.mu.Unlock()
	c.grant()
}

// grant runs compactions that wait, as far as they are allowed.
func (c *compactions) grant() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.granting {
		c.idle.Wait()
	}
	c.granting = true
	for c.waits && !c.closed && c.running < c.db.GetAllowedWithoutPermission() {
		refused := c.refused
		c.running++ // before Pebble runs it, because it may end at once
		c.mu.Unlock()
		waits, _ := c.db.GetWaitingCompaction()
		started := waits && c.db.Schedule(c)
		c.mu.Lock()
		if !started {
			c.running--
			c.waits = c.refused != refused // another one may have been refused since Pebble answered
		}
	}
	c.granting = false
	c.idle.Broadcast()
	if c.waits && !c.closed {
		c.timer.Reset(grantEvery)
	}
}
