package history

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Pass is the read of one window. If the memory for history is used up, the window is small and is not cached.
type Pass struct {
	win       *Window
	reader    *Cursor
	plan      *plan
	collector *collector
	outlined  bool // it has cached a new outline
	content   *Content
}

// NewPass prepares the read of a new window, for a watcher at pos. ranges must tile the window's span. It returns nil if
// there is no memory. Otherwise the caller calls Read, then Publish or Window.Fail, and finally Close.
func (win *Window) NewPass(reader *Cursor, pos ids.Revision, ranges []RangeRead) *Pass {
	cache := win.set.cache
	pl := &plan{
		series: win.series, from: win.from, to: win.to, needed: win.needed, spare: win.spare,
		ranges: ranges, outline: win.outline, wantedBytes: reader.appetite.next(pos, cache.cfg.WindowBytes),
	}
	k := cache.newCollector(win.set, pl)
	if k == nil {
		return nil
	}
	return &Pass{win: win, reader: reader, plan: pl, collector: k}
}

// Read reads the window, which may turn out shorter than planned, and returns how many revisions it has. Its errors are
// those of the Source, a *RevisionError, and those that Window.Fail handles.
func (p *Pass) Read(ctx context.Context) (revisions ids.Revision, err error) {
	k, planned := p.collector, p.win.outline
	events, err := k.collect(ctx, p.win, &p.reader.revisions)
	p.outlined = p.win.outline != planned
	if err != nil {
		if k.lent {
			k.cache.repay(k.limit)
		}
		return 0, err
	}
	p.content = newContent(p.plan, events, k.bytes, k.large)
	return p.plan.to - p.plan.from, nil
}

// Publish caches the window. It returns its content, and the cursors that wait for it, the reader's last.
func (p *Pass) Publish() (*Content, []*Cursor) {
	win, k, x := p.win, p.collector, p.content
	if win.Wide() {
		win.set.chargeWide(x.bytes, false)
	}
	var cached *Content
	if k.lent {
		k.cache.repay(k.limit - x.bytes)
		cached = x
	}
	win.readers.Add(1) // until Close, by when the cursors that need it longer stay in it
	cursors := append(k.cache.endWindow(win, cached), p.reader)
	for _, c := range cursors {
		c.appetite = appetite{from: p.plan.from, to: x.to, bytes: x.bytes, read: time.Now()}
	}
	return x, cursors
}

// Close releases the memory of the pass. The caller must not use an uncached content afterwards.
func (p *Pass) Close() {
	k := p.collector
	if p.content != nil {
		p.win.readers.Add(-1)
		k.large.Release()
	}
	if p.outlined {
		p.win.outline.window.readers.Add(-1) // see cacheOutline
	}
	if !k.lent {
		k.cache.cfg.Memory.Count(budget.CatchUps, -k.limit)
	}
}

// Fail ends a window that could not be read, and returns the cursors that wait for it, the reader's last. again is true if
// they get a different window when they try again, which they should do at once. foreign means that the fan-in has ranges
// that its watchers do not need, as after a split. A wide read may fail in one of those.
func (win *Window) Fail(reader *Cursor, err error, foreign bool) (cursors []*Cursor, again bool) {
	tooLarge := errors.Is(err, errTooWide) || errors.Is(err, ErrNoMemory)
	tooWide := win.Wide() && (tooLarge || foreign)
	if tooWide {
		win.set.chargeWide(0, true)
	}
	cursors = append(win.set.cache.endWindow(win, nil), reader)
	switch {
	case tooWide:
	case errors.Is(err, errTooDense):
		for _, c := range cursors {
			c.LimitLookBack(win.needed - (win.needed-win.from)/2)
		}
	case errors.Is(err, errTooLong): // the history before the watcher's position is not worth an outline
		reader.lookBack = win.needed
	default:
		return cursors, false
	}
	return cursors, true
}
