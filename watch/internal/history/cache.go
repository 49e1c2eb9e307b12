package history

import (
	"container/list"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
)

// RangeRead is a part of a range whose history is to be read, from a state that has applied Index.
type RangeRead struct {
	Range *ids.Descriptor
	Span  ids.Span
	Index uint64

	// These are hints that save work. A read that ignores them is still correct.
	KeysOnly bool     // only the Key and Rev of each event are needed
	Keys     [][]byte // if not nil, no other keys of Span have events in the revisions that are read; ascending
}

// Source is the part of watch.Source that this package needs.
type Source interface {
	VersionsOf(ctx context.Context, read RangeRead, from, to ids.Revision, previous bool, fn func(*event.Event) bool) error
	HistoryNode(d *ids.Descriptor) ids.NodeID
	VersionsAt(ctx context.Context, node ids.NodeID, reads []RangeRead, from, to ids.Revision, previous bool,
		fn func(*event.Event) bool) (left []RangeRead, err error)
}

// Config is what a Cache depends on.
type Config struct {
	Source Source

	HistoryBytes, WindowBytes int64 // as in watch.Config
	Memory                    *budget.Broker
	Helpers                   *work.Helpers

	// A revision that exceeds a window takes its memory from LargeRevisions, with ReserveLarge.
	LargeRevisions *allowance.Allowance
	ReserveLarge   func(reserved *int64, need, want int64) error
}

// Cache has a node's windows. It is safe for concurrent use.
type Cache struct {
	cfg  Config
	lent atomic.Int64 // bytes of cached windows, and of those that are being read

	mu     sync.Mutex // also guards all sets and windows
	lru    list.List  // of *Window, least recently used first; without those that are being read
	cached int64      // bytes of the windows in lru
}

// New returns an empty cache.
func New(cfg Config) *Cache { return &Cache{cfg: cfg} }

// Bytes returns the size of the cached windows, and the memory that those and the running passes have borrowed.
func (c *Cache) Bytes() (cached, lent int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cached, c.lent.Load()
}

// historyBytesMin is the smallest default of Config.HistoryBytes, and the most that is cached for future watchers.
const historyBytesMin = 64 << 20

var historyBytesMax = threshold.New("watch.historyBytes", math.MaxInt, 40000)

// BytesFor returns the default of Config.HistoryBytes. Larger windows have more events in each block that they read.
func BytesFor(bufferBytes int64) int64 {
	return min(max(bufferBytes, historyBytesMin), int64(historyBytesMax.Get()))
}

// borrow takes bytes from the budget for history, and evicts finished or stalled windows to make room. It returns false if too
// little is left.
func (c *Cache) borrow(n int64) bool {
	for {
		if c.lent.Add(n) <= c.cfg.HistoryBytes && c.cfg.Memory.Try(budget.CatchUps, n) {
			return true
		}
		if c.lent.Add(-n); !c.evict(time.Now().Add(-WindowKept)) {
			return false
		}
	}
}

// repay gives back bytes to the budget for history.
func (c *Cache) repay(n int64) {
	c.lent.Add(-n)
	c.cfg.Memory.Count(budget.CatchUps, -n)
}

// ErrNoMemory ends a pass over history that got no memory. The watcher tries again later. It does not wait
// for memory here: other watchers need this worker to join their fan-ins.
var ErrNoMemory = errors.New("watch: no memory to read history")

// dropLocked removes a window from the cache. A read in progress still serves its waiters.
func (c *Cache) dropLocked(win *Window) {
	if !win.listed {
		return
	}
	win.listed = false
	all := win.set.windows
	i := after(all[win.series], win.from)
	if all[win.series] = slices.Delete(all[win.series], i, i+1); len(all[win.series]) == 0 {
		delete(all, win.series)
	}
	if x := win.content; x != nil {
		c.lru.Remove(win.place)
		c.cached -= x.bytes
		win.content, win.place = nil, nil
		x.large.Release()
		c.repay(x.bytes)
	}
}

// evict drops the least recently used window, and reports whether there was one. Windows that slow clients have yet to
// finish go last, and only if they were last used at or before a time.
func (c *Cache) evict(before time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.evictFinishedLocked() {
		return true
	}
	oldest := c.lru.Front()
	if oldest == nil || oldest.Value.(*Window).used.After(before) {
		return false
	}
	c.dropLocked(oldest.Value.(*Window))
	return true
}

func (c *Cache) evictFinishedLocked() bool {
	for e := c.lru.Front(); e != nil; e = e.Next() {
		if win := e.Value.(*Window); win.readers.Load() == 0 {
			c.dropLocked(win)
			return true
		}
	}
	return false
}

// evictLarge drops the windows that consist of a large revision.
func (c *Cache) evictLarge() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.lru.Front(); e != nil; {
		win := e.Value.(*Window)
		if e = e.Next(); win.content.large != nil {
			c.dropLocked(win)
		}
	}
}

// Expire drops the windows that were last used at or before a time. Unless force is set, it spares those that
// clients have yet to finish. A large revision is never spared, because others wait for its memory.
func (c *Cache) Expire(before time.Time, force bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.lru.Front(); e != nil; {
		win := e.Value.(*Window)
		e = e.Next()
		if win.used.After(before) {
			return
		}
		if unfinished := win.readers.Load() > 0 && win.content.large == nil; unfinished && !force {
			continue
		}
		c.dropLocked(win)
		if s := win.set; len(s.windows) == 0 {
			s.windows, s.needed = nil, 0
			s.credit.Store(0)
		}
	}
}
