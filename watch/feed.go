package watch

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// feed is the node's subscription to a range. All fan-ins that need it share it. It
// lives as long as the subscription; after its end a new feed is made.
type feed struct {
	h     *Hub
	id    ids.RangeID
	span  ids.Span      // the range's span; it does not change while the feed lives
	ready chan struct{} // closed when Subscribe has returned
	err   error         // Subscribe's error; valid once ready is closed
	sub   Subscription  // valid once ready is closed

	filter feedFilter

	mu struct {
		sync.Mutex
		ended     bool
		delivered uint64
		inputs    []*input
		opener    *input // the input that opened the feed; it stands in for inputs until one has joined
	}
}

// feedFor returns the running feed of an input's range, or begins one.
func (h *Hub) feedFor(ctx context.Context, l *input) (*feed, error) {
	d := l.desc
	h.mu.Lock()
	f := h.mu.feeds[d.ID]
	if f != nil {
		h.mu.Unlock()
		if !f.span.Covers(d.Span) {
			// The feed's resolved revisions say nothing about the rest of the span.
			return nil, &ids.WrongRangeError{Range: d.ID}
		}
		select {
		case <-f.ready:
			return f, f.err
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	f = &feed{h: h, id: d.ID, span: d.Span, ready: make(chan struct{})}
	f.mu.opener = l
	h.mu.feeds[d.ID] = f
	h.mu.Unlock()
	h.metrics.subscriptions.Inc()
	f.sub, f.err = h.src.Subscribe(ctx, d, f)
	f.mu.Lock()
	f.mu.delivered = max(f.mu.delivered, f.sub.Index)
	f.mu.Unlock()
	if f.err != nil {
		h.forget(f)
	}
	close(f.ready)
	return f, f.err
}

func (h *Hub) forget(f *feed) {
	h.mu.Lock()
	if h.mu.feeds[f.id] == f {
		delete(h.mu.feeds, f.id)
	}
	h.mu.Unlock()
}

// join adds an input, which gets all batches with an index above the returned one. It returns false if the
// feed has ended.
func (f *feed) join(l *input) (uint64, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.ended {
		return 0, false
	}
	f.mu.inputs, f.mu.opener = append(f.mu.inputs, l), nil
	return f.mu.delivered, true
}

// leave removes an input. The last one ends the feed. It may wait for a running call to the sink.
func (f *feed) leave(l *input) {
	f.mu.Lock()
	i := slices.Index(f.mu.inputs, l)
	if i >= 0 {
		f.mu.inputs = slices.Delete(f.mu.inputs, i, i+1)
	}
	last := i >= 0 && len(f.mu.inputs) == 0 && !f.mu.ended
	f.mu.ended = f.mu.ended || last
	f.mu.Unlock()
	if last {
		f.h.forget(f)
		f.sub.Cancel()
	}
}

// Batch implements Sink.
func (f *feed) Batch(b Batch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.delivered = max(f.mu.delivered, b.Index)
	for _, l := range f.mu.inputs {
		l.take(b)
	}
}

// Ended implements Sink.
func (f *feed) Ended(err error) {
	if err == nil {
		err = errors.New("the subscription has ended")
	}
	f.mu.Lock()
	f.mu.ended = true
	inputs := f.mu.inputs
	f.mu.inputs = nil
	f.mu.Unlock()
	f.h.forget(f)
	for _, l := range inputs {
		l.breakOff(err)
	}
}

// input is what a fan-in gets from one range: the feed's events that lie in the span of the fan-in. When its
// feed ends, other inputs for the same span replace it and keep what it had resolved.
//
//	new ── feed joined ──► subscribed ── versions above from read ──► live
//
// Batches go into the fan-in's heap of waiting events from the first state on. The resolved revision v rises only in
// the last state, because nothing may be missing below it.
type input struct {
	// These do not change once it has started.
	m    *fanIn
	desc *ids.Descriptor
	span ids.Span // the part of the range that lies in the span of the fan-in

	// in is guarded by m.in.mu.
	in struct {
		batches  []Batch
		bytes    int64
		broken   error
		queued   bool
		appended ids.Revision
		moved    bool // the leader has changed
	}

	// The rest is guarded by m.mu.
	feed *feed // nil until joined
	// The input has to read the history above from. If it is negative, the first frontier is used once that is known.
	from      ids.Revision
	reading   bool
	live      bool
	gone      bool
	v         ids.Revision // resolved revision: all events up to it are released or in the heap
	vp        ids.Revision // the pending value of v, which takes effect once the input is live
	delivered uint64
	fed       uint64 // the log index that its own feed has reached; may lag behind delivered
	at        int    // its index in the inputHeap
	failures  int    // consecutive failures of this input and of those that it replaces

	additions []addition
	readable  bool // its feed delivers all events that the fan-in needs above readIndex
	readIndex uint64

	requests
	claims   []Claim      // claims whose index the feed has not delivered yet
	timed    bool         // the timer for claimTimeout runs
	doubted  bool         // the timer has fired: request another claim
	appended ids.Revision // the greatest revision in an entry of the range that the node has appended

	locks    []deleting.Lock // the long-held locks in its span, as of its last claim
	lockedAt ids.Revision    // the revision that they kept that claim from reaching

	node   *leaderNode     // the node whose node claims cover it; nil if it needs its own claims
	listed nodeclaim.Range // its range's entry in that node's latest claims
	parked bool            // it is not in byV, and is resolved at least up to its node's revision
}

// take adds a batch to the fan-in's inbox.
func (l *input) take(b Batch) {
	m := l.m
	m.in.mu.Lock()
	if l.in.broken == nil {
		n := int64(64)
		for _, ev := range b.Events {
			n += event.Size(ev)
		}
		if m.in.bytes > 0 && (m.in.bytes+n > m.h.cfg.FanInBytes || !m.h.cfg.Buffers.Fits(n)) {
			// Writers never wait for watchers. What is dropped here is read again.
			l.countLocked(-l.in.bytes)
			l.in.batches, l.in.broken = nil, errOverflow
		} else {
			l.in.batches = append(l.in.batches, b)
			l.countLocked(n)
		}
		m.enqueueLocked(l)
	}
	m.in.mu.Unlock()
	m.h.dirty(m)
}

// countLocked charges bytes of the inbox. The caller holds m.in.mu.
func (l *input) countLocked(n int64) {
	l.in.bytes += n
	l.m.in.bytes += n
	l.m.h.cfg.Buffers.Count(n)
}

var errOverflow = errors.New("watch: more was delivered than could be looked at")

// breakOff ends an input. The fan-in first handles everything that was delivered before.
func (l *input) breakOff(err error) {
	m := l.m
	m.in.mu.Lock()
	if l.in.broken == nil {
		l.in.broken = err
	}
	m.enqueueLocked(l)
	m.in.mu.Unlock()
	m.h.dirty(m)
}

// begin joins the input to its range's feed. It runs in the pool.
func (l *input) begin(ctx context.Context) {
	m := l.m
	f, err := m.h.feedFor(ctx, l)
	var index uint64
	if err == nil {
		ok := false
		if index, ok = f.join(l); !ok {
			err = errors.New("the subscription ended at once")
		}
	}
	if err != nil {
		l.breakOff(err)
		return
	}
	m.mu.Lock()
	if l.gone {
		m.mu.Unlock()
		f.leave(l)
		return
	}
	l.feed, l.delivered = f, max(l.delivered, index)
	l.fed = max(l.fed, index)
	l.additions = []addition{{number: l.changeAllLocked(false)}}
	l.confirmLocked()
	l.applyClaimsLocked() // a claim may have come first
	reads := m.beginReadsLocked()
	m.mu.Unlock()
	m.h.dirty(m)
	m.startReads(reads)
}

// read reads the versions from before the feed was joined. It runs in the pool.
func (l *input) read(ctx context.Context, from ids.Revision, index uint64) {
	m, h := l.m, l.m.h
	var events []*Event
	bytes, fits := int64(0), true
	read := RangeRead{Range: l.desc, Span: l.span, Index: index}
	previous := m.previous.Span().Overlaps(l.span)
	err := h.src.VersionsOf(ctx, read, from, math.MaxInt64, previous, func(ev *Event) bool {
		n := event.Size(ev)
		// Reads cannot be evicted, so together they leave half of the buffers to the others.
		fits = h.reading.Add(n) <= h.cfg.Buffers.Limit()/2 && h.cfg.Buffers.Fits(n) && bytes+n <= h.cfg.FanInBytes && fits
		h.cfg.Buffers.Count(n)
		events = append(events, ev)
		bytes += n
		return fits
	})
	h.reading.Add(-bytes)
	h.cfg.Buffers.Count(-bytes) // the fan-in's next step charges them again
	skipTo := ids.Revision(0)
	var compacted *CompactedError
	if err == nil && !fits || errors.As(err, &compacted) {
		// The versions exceed the bound, or some are gone. So the watchers read them from storage, and are
		// told if they are gone. Everything that the range has applied is at or below the current revision.
		events = nil
		skipTo, _, err = m.h.src.Confirm(ctx)
	}
	if err != nil {
		l.breakOff(err)
		return
	}
	m.mu.Lock()
	if l.gone {
		m.mu.Unlock()
		return
	}
	for _, ev := range events {
		m.addLocked(l, ev)
	}
	l.live, l.failures = true, 0
	if skipTo > 0 {
		m.spillLocked(skipTo)
	}
	l.raiseLocked()
	m.mu.Unlock()
	m.h.dirty(m)
}

// raiseLocked advances the resolved revision v to the pending vp if the input is live, and parks the input if possible
// (see nodes.go).
func (l *input) raiseLocked() {
	if l.live && l.vp > l.v {
		l.v, l.useless = l.vp, 0
		l.m.mu.byV.fix(l)
	}
	l.parkLocked()
}

// noteLocked records a revision up to which the range is resolved.
func (l *input) noteLocked(v ids.Revision) {
	l.vp = max(l.vp, v)
	l.raiseLocked()
}

// start begins the input: at once for the first try, else after d.
func (l *input) start(d time.Duration) {
	if l.failures <= 1 {
		l.m.h.pool.Submit(l.desc.ID, l.begin)
		return
	}
	l.m.h.after(d, func() { l.m.h.pool.Submit(l.desc.ID, l.begin) })
}

// PreviousSpan tells the Source for which keys it should supply previous versions.
func (f *feed) PreviousSpan() (span ids.Span) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if l := f.mu.opener; l != nil {
		span = l.m.previous.Span()
	}
	for _, l := range f.mu.inputs {
		span = ids.Hull(span, l.m.previous.Span())
	}
	return span
}
