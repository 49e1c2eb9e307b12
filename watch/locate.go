package watch

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	"go.uber.org/zap"
)

// Some keys may have no known range for as long as an outage lasts: each half of a split is published separately, and
// only by a leader. Nothing but the watchers of those keys may wait for that.

// locateWait limits one attempt to locate a span. A lookup that takes longer still fills the Source's cache.
const locateWait = time.Second

// locate returns the ranges that tile a span.
func (h *Hub) locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	ctx, cancel := context.WithTimeout(ctx, locateWait)
	defer cancel()
	descs, err := h.src.Locate(ctx, span)
	if err != nil {
		return nil, err
	}
	return descs, tiles(descs, span)
}

// attach makes a new watcher a member of the fan-in for its run of ranges. If these are not cached, it continues in the
// background, so that the stream's next requests do not wait.
func (h *Hub) attach(w *watcher) {
	c := h.newCatchUp(w)
	try := func(ctx context.Context) bool {
		descs, err := h.locate(ctx, w.Span())
		if err != nil {
			h.log.Debug("no ranges for a watcher yet", zap.Error(err))
			return false
		}
		c.unlocated.Store(false)
		h.enter(mover{c: c, descs: descs}, start{})
		return true
	}
	if !try(work.CachedOnly()) {
		c.unlocated.Store(true)
		c.Retry(interestOf(w), try)
	}
}

// Retry implements stream.CatchUp.
func (c *catchUp) Retry(owner any, try func(context.Context) bool) { c.retry(owner, 0, try) }

func (c *catchUp) retry(owner any, failures int, try func(context.Context) bool) {
	h := c.h
	h.retries.Submit(owner, func(ctx context.Context) {
		if !c.w.SetState(stream.Joining) {
			c.Done()
		} else if !try(ctx) {
			h.after(work.Backoff.Delay(failures), func() { c.retry(owner, failures+1, try) })
		}
	})
}

// replace replaces an input whose feed has ended by inputs for the ranges that now own its span. It runs in
// the pool.
func (l *input) replace(ctx context.Context) {
	m := l.m
	descs, err := l.successors(ctx, l.span)
	if err != nil {
		descs = l.someSuccessors()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.ended {
		return
	}
	if descs == nil {
		l.failures++
		m.h.after(work.Backoff.Delay(l.failures), func() { m.h.pool.Submit(l.desc.ID, l.replace) })
		return
	}
	inputs := l.remainderLocked(l.span.Start, descs[0].Span.Start)
	for _, d := range descs {
		inputs = append(inputs, l.heirLocked(d, d.Span.Intersect(l.span)))
	}
	inputs = append(inputs, l.remainderLocked(descs[len(descs)-1].Span.End, l.span.End)...)
	m.swapLocked(l, inputs)
	m.h.metrics.resubscriptions.Inc()
	for _, n := range inputs {
		if n.gone {
			m.h.pool.Submit(n.desc.ID, n.replace)
		} else {
			n.absorbNeighborsLocked()
			n.start(work.Backoff.Delay(l.failures))
		}
	}
}

// heirLocked returns an input that continues a part of this one's span from its resolved revision.
func (l *input) heirLocked(d *ids.Descriptor, span ids.Span) *input {
	heir := &input{m: l.m, desc: d, span: span, v: l.v, from: l.from, failures: l.failures + 1}
	if l.live {
		heir.from = l.v
	}
	if d.ID == l.desc.ID {
		// v is valid only for a replica that has applied this index. For another range, the state at d's generation
		// includes it.
		heir.delivered = l.delivered
	}
	return heir
}

// absorbNeighborsLocked extends an input that has not started over the adjacent inputs whose keys its range now owns.
// Otherwise a fan-in would keep an input for every split that it has seen, even after the ranges have merged again.
func (l *input) absorbNeighborsLocked() {
	m := l.m
	for old := l.absorbableLocked(); old != nil; old = l.absorbableLocked() {
		m.retireLocked(old)
		heir := old.heirLocked(l.desc, old.span)
		l.v = min(l.v, heir.v)
		l.from = min(l.from, heir.from)
		l.delivered = max(l.delivered, heir.delivered)
		l.span = ids.Hull(l.span, old.span)
		m.mu.byV.fix(l)
		m.swapLocked(old, nil)
	}
}

// absorbableLocked returns an adjacent input whose successor is this input's range, or nil. One that has ended is already
// being replaced, and its heir will absorb this input instead.
func (l *input) absorbableLocked() *input {
	inputs := l.m.inputsLocked(l.desc.Span)
	i := slices.Index(inputs, l)
	for _, n := range inputs[max(i-1, 0):min(i+2, len(inputs))] {
		if n != l && !n.gone && l.desc.Span.Covers(n.span) && n.desc.Generation <= l.desc.Generation {
			return n
		}
	}
	return nil
}

// remainderLocked returns an ended input for keys that have no successor yet, if there are any. It holds the frontier
// exactly as this one did, so no event of those keys is skipped. The watchers of other keys move to another fan-in.
func (l *input) remainderLocked(from, to []byte) []*input {
	if string(from) >= string(to) {
		return nil
	}
	rest := l.heirLocked(l.desc, ids.Span{Start: from, End: to})
	rest.gone = true
	return []*input{rest}
}

// successors returns the ranges that now own a part of the input's span. They inherit its resolved revision, so they must
// not be older than its range: a replica from before a split lacks what the other half has written since.
func (l *input) successors(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	descs, err := l.m.h.locate(ctx, span)
	if err != nil {
		return nil, err
	}
	for i, d := range descs {
		if d.Generation < l.desc.Generation {
			l.m.h.src.Resolve(descs[i:i+1], func(Claim) {}) // the leader's rejection corrects the Source
			return nil, &ids.WrongRangeError{Range: d.ID}
		}
	}
	return descs, nil
}

// someSuccessors returns the successors for the keys of any one watcher, or nil.
func (l *input) someSuccessors() []*ids.Descriptor {
	l.m.mu.Lock()
	interests := slices.Collect(maps.Keys(l.m.mu.interests))
	l.m.mu.Unlock()
	ctx := work.CachedOnly()
	for _, key := range interests {
		if span := key.span(); span.Overlaps(l.span) && !span.Covers(l.span) {
			if descs, err := l.successors(ctx, span.Intersect(l.span)); err == nil {
				return descs
			}
		}
	}
	return nil
}

// tiles checks that ranges cover a span without gaps.
func tiles(descs []*ids.Descriptor, span ids.Span) error {
	at := span.Start
	for i, d := range descs {
		if i == 0 && string(d.Span.Start) > string(at) || i > 0 && string(d.Span.Start) != string(at) {
			return errors.New("the ranges have gaps")
		}
		at = d.Span.End
	}
	if len(descs) == 0 || string(at) < string(span.End) {
		return errors.New("the ranges do not cover the span")
	}
	return nil
}
