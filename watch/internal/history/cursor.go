package history

import "github.com/pontoon-kv/pontoon/proto/ids"

// windowMax is more revisions than any history has.
const windowMax = 1 << 40

// Selection says which events a watcher needs.
type Selection struct {
	Key, End string // addressed; End is empty if only the one key is watched
	Previous bool   // with previous versions
	NoDelete bool
}

// Cursor is one watcher's use of the cache. One goroutine at a time may use it.
type Cursor struct {
	// Owner is for the caller, who gets the cursor back from the window that it waits for.
	Owner any

	own       seriesKey
	within    *Window      // a window that was only partly sent, because the stream was full
	outline   *Window      // the outline of its next window
	revisions int64        // the size of the next outline, in revisions
	lookBack  ids.Revision // history up to here is not read on behalf of others: it is compacted, or too dense
	appetite  appetite
	credited  bool // it has added its share to Set.credit
}

// NewCursor returns the cursor of a watcher. The caller must close it.
func NewCursor(owner any, s Selection) Cursor {
	own := seriesKey{key: s.Key, end: s.End, previous: s.Previous, noDelete: s.NoDelete}
	return Cursor{Owner: owner, own: own, revisions: windowMax}
}

// series returns the series that can serve the watcher.
func (c *Cursor) series() (own, wide seriesKey) { return c.own, seriesKey{previous: c.own.previous} }

func (c *Cursor) covers(key []byte) bool {
	if c.own.end == "" {
		return string(key) == c.own.key
	}
	return string(key) >= c.own.key && string(key) < c.own.end
}

// Credit adds the watcher's share to a set's budget for wide windows, once.
func (c *Cursor) Credit(s *Set) {
	if !c.credited {
		c.credited = true
		s.credit.Add(int64(wideCredit.Get()))
	}
}

// LimitLookBack keeps the watcher from reading history up to a revision on behalf of others.
func (c *Cursor) LimitLookBack(rev ids.Revision) { c.lookBack = max(c.lookBack, rev) }

// Stay keeps a window in the cache until Leave, while the watcher waits for its client.
func (c *Cursor) Stay(win *Window) {
	c.within = win
	win.readers.Add(1)
}

// Stays reports whether the watcher has a window to finish.
func (c *Cursor) Stays() bool { return c.within != nil }

// Leave lets the cache evict the window that the watcher has not finished, if any.
func (c *Cursor) Leave() {
	if c.within != nil {
		c.within.readers.Add(-1)
		c.within = nil
	}
}

// KeepOutline keeps the outline of a window in the cache, instead of the last one, unless it ends at or below pos.
func (c *Cursor) KeepOutline(win *Window, pos ids.Revision) {
	c.releaseOutline()
	if o := win.outline; o != nil && pos < o.to {
		c.outline = o.window
		c.outline.readers.Add(1)
	}
}

func (c *Cursor) releaseOutline() {
	if c.outline != nil {
		c.outline.readers.Add(-1)
		c.outline = nil
	}
}

// Close releases what the cursor keeps in the cache.
func (c *Cursor) Close() {
	c.Leave()
	c.releaseOutline()
}
