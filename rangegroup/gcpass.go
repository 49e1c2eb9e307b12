package rangegroup

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.uber.org/zap"
)

// gcSpanBytes is the size of the spans in which a range is collected. A span is the unit of concurrency, of recorded
// progress, and of the time for which a collection pins the engine's tables. A range of 512 MiB has gcDepth of them.
var gcSpanBytes = threshold.New("rangegroup.gcSpanBytes", 32<<20, 256)

// gcPass runs one collection of a replica. It hands out spans in key order, to as many goroutines as the node allows.
type gcPass struct {
	collection
	c     *collector
	r     *Replica
	stats *rangestats.Table // may be nil
	// head is what an interrupted pass has collected already: its keys need only the revisions from head.to on. Its span
	// is empty if there was none.
	head    collection
	first   ids.Revision // the other keys need the revisions from here on
	spans   []ids.Span
	helpers sync.WaitGroup

	mu       sync.Mutex // guards the fields below, and r.lastCollection
	started  int        // number of spans that were handed out
	finished []bool     // for each span
	done     int        // number of leading spans that are finished
	err      error
}

// newGCPass plans the collection w, without the work that the replica's last one has done.
func newGCPass(c *collector, r *Replica, d *ids.Descriptor, w collection) *gcPass {
	p := &gcPass{collection: w, c: c, r: r, stats: r.stats.table.Load(), first: w.from}
	if r.lastCollection.to == 0 {
		r.lastCollection = storedProgress(r, d, w.from)
	}
	var cuts [][]byte
	switch last := r.lastCollection; {
	case last.from > w.from || last.to <= w.from:
	case last.span.Covers(w.span):
		p.first = last.to // w was queued before the replica recorded that one
	case last.span.Contains(w.span.Start):
		p.head, cuts = last, [][]byte{last.span.End}
	}
	if p.stats != nil {
		for _, part := range p.stats.Divide(w.span, int64(gcSpanBytes.Get())) {
			cuts = append(cuts, part.Span.End)
		}
	}
	slices.SortFunc(cuts, bytes.Compare)
	start := w.span.Start
	for _, end := range append(cuts, w.span.End) {
		if span := (ids.Span{Start: start, End: end}); !span.Empty() {
			p.spans, start = append(p.spans, span), end
		}
	}
	p.finished = make([]bool, len(p.spans))
	return p
}

// storedProgress returns what a collection had finished when the replica was last closed.
func storedProgress(r *Replica, d *ids.Descriptor, from ids.Revision) collection {
	view := r.host.engine.View()
	defer view.Close()
	end, to, err := view.CollectedBelow(d)
	if err != nil {
		r.log.Warn("failed to read the progress of a garbage collection; it starts over", zap.Error(err))
	}
	return collection{ids.Span{Start: d.Span.Start, End: end}, from, to}
}

// run returns when all spans are collected, or after the first error.
func (p *gcPass) run() error {
	if p.stats != nil {
		defer p.stats.Collect(p.first, p.to)()
	}
	job := p.c.h.engine.IO.Begin(diskio.Collection)
	for i, ok := p.take(); ok; i, ok = p.take() {
		p.recruit()
		p.collect(job, i)
	}
	p.helpers.Wait()
	return p.err
}

// recruit starts a helper for each remaining span, as far as the node has slots to spare.
func (p *gcPass) recruit() {
	for p.c.queue.borrow(p.c.depth()) {
		i, ok := p.take()
		if !ok {
			p.c.repay()
			return
		}
		p.helpers.Go(func() {
			defer p.c.repay()
			job := p.c.h.engine.IO.Begin(diskio.Collection)
			for p.collect(job, i); p.c.depth() > 1; p.collect(job, i) {
				if i, ok = p.take(); !ok {
					return
				}
			}
		})
	}
}

// take returns the index of the next span.
func (p *gcPass) take() (i int, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.r.shared.Load().gone {
		p.err = cmp.Or(p.err, errGCGone)
	}
	if p.err != nil || p.started == len(p.spans) {
		return 0, false
	}
	p.started++
	return p.started - 1, true
}

func (p *gcPass) collect(job *diskio.Job, i int) {
	run := storage.Collection{
		Span: p.spans[i], From: p.first, To: p.to,
		Pace: func(ctx context.Context, bytes int) error { return p.c.pace(ctx, job, bytes) },
	}
	if p.head.span.Contains(run.Span.Start) {
		run.From = p.head.to
	}
	if p.stats != nil {
		run.Freed = p.stats.Freed
	}
	var err error
	if run.From < run.To {
		var removed, lookups int64
		removed, lookups, err = run.Run(p.c.ctx, p.c.h.engine)
		p.c.h.metrics.gcVersions.Add(float64(removed))
		p.c.h.metrics.gcLookups.Add(float64(lookups))
	}
	p.finish(i, err)
}

// finish records the progress after a span, unless an earlier span is unfinished, or the interrupted pass got further.
func (p *gcPass) finish(i int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.finished[i], p.err = err == nil, cmp.Or(p.err, err)
	before := p.done
	for p.done < len(p.spans) && p.finished[p.done] {
		p.done++
	}
	if p.done == before || p.head.span.Contains(p.spans[p.done-1].End) {
		return
	}
	r, done := p.r, collection{ids.Span{Start: p.span.Start, End: p.spans[p.done-1].End}, p.from, max(p.to, p.first)}
	r.lastCollection = done
	if turn, _ := r.inbox.push(event{run: func(r *Replica) { r.collected(done) }}); turn {
		r.schedule()
	}
}

// collected records that a collection has finished the keys of its span.
func (r *Replica) collected(w collection) {
	switch {
	case w.from > r.applied.Collected:
		// A merge has added keys that still have versions to remove below w.from.
	case w.to <= r.applied.Collected:
	case w.span.Covers(r.desc.Span):
		r.applied.Collected = w.to
		r.load.collected.Store(int64(w.to))
		r.saveProgress()
	case w.span.Contains(r.desc.Span.Start):
		if g := r.group.Load(); g == nil || (*g).Installing() {
			return // a snapshot may already have replaced the state on disk
		}
		b := r.host.engine.NewBatch()
		defer b.Close()
		b.SetCollectedBelow(r.desc, w.span.End, w.to)
		if err := b.Commit(false); err != nil {
			r.log.Warn("failed to record the progress of a garbage collection; the next start will repeat it", zap.Error(err))
		}
	}
}
