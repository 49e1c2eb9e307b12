package watch

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/eventcopy"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
)

// fanIn merges the feeds of a run of adjacent ranges, for all watchers of that run. Its "set" holds the synced
// watchers, which get each event when it is released.
//
// Invariants:
//   - Everything at or below the frontier was sent to all watchers of the set.
//   - The frontier is the least resolved revision (input.v) of all inputs. Consider the events above the frontier and
//     above spillTo. If their batch was handled, or the read that found them is complete, they are in waiting.
//   - While the frontier is below spillTo, nothing is released and the set is empty. The fan-in had exceeded
//     its bound, so its watchers read from storage what is final, up to the frontier.
type fanIn struct {
	// These are set at creation.
	h      *Hub
	key    runKey
	span   ids.Span
	buffer *budget.Buffer // of the waiting events

	in struct { // the inbox: no worker has handled this yet
		mu     sync.Mutex
		inputs []*input
		claims []arrival
		nodes  []nodeRequest
		bytes  int64
	}
	queued   atomic.Bool  // in the hub's queue of fan-ins
	several  atomic.Bool  // it has more than one input
	frontier atomic.Int64 // written under mu, after everything at or below it was dispatched
	// heading is the next value of frontier. It is written under mu, before anything up to it is dispatched.
	heading atomic.Int64
	members int         // watchers in any state; guarded by h.mu
	wanted  atomic.Bool // members > 0

	previous prevkv.Demand
	windows  *history.Set

	// mu is taken after the hub's mu, and before the mu of any stream or feed.
	mu fanInState
}

// runKey names a fan-in. start and end are those of a run of ranges. A detour covers only the keys in [from, to).
type runKey struct {
	start, end, from, to string
	detour               bool // see detour.go
}

func runOf(descs []*ids.Descriptor) runKey {
	return runKey{start: string(descs[0].Span.Start), end: string(descs[len(descs)-1].Span.End)}
}

func (k runKey) whole() runKey { return runKey{start: k.start, end: k.end} }

func (k runKey) span() ids.Span {
	return ids.Span{Start: []byte(cmp.Or(k.from, k.start)), End: []byte(cmp.Or(k.to, k.end))}
}

// fanInState is what a fan-in's mu guards.
type fanInState struct {
	sync.Mutex
	inputs  []*input  // in key order, tiling the span
	byV     inputHeap // the inputs that are not parked (see nodes.go), least resolved first
	started bool      // the frontier is known
	born    bool      // every input has been live, so watchers can be served
	ended   bool
	foreign bool // the ranges have split or merged, so some watchers may belong to another fan-in
	moving  bool // rehome is scheduled

	toRead    int // inputs that have become readable since the last reads began
	waiting   pending
	last      *Event       // the last event that was released
	counted   int64        // bytes of waiting that are charged to buffer
	spillTo   ids.Revision // events up to here were dropped to save memory; see fanIn's invariants
	resolveTo ids.Revision // the frontier has to get here, for a progress notification or a compaction
	appended  ids.Revision // the greatest revision in an entry that the node has appended; only a hint

	nodes   map[ids.NodeID]*leaderNode
	window  pace.Window // paces the requests for claims
	spacing bool        // node claims are paused until the next round

	interests map[interestKey]*interest // the spans of all members; see filter.go
	skipped   ids.Revision              // the feeds of former inputs may have skipped events up to here

	missed  missed
	detours detours

	set      watcherSet
	ring     ring
	gathers  []gather
	joining  []*catchUp // catch-ups that wait until born is set
	parked   []*catchUp // catch-ups that wait until the frontier moves, or their span is confirmed
	progress []waiter   // streams that wait until the frontier reaches a revision
}

// waiter is a stream that waits until the frontier is at a revision.
type waiter struct {
	st *stream.Stream
	to ids.Revision
}

// gather collects the events of one dispatch for one watcher.
type gather struct {
	w      *watcher
	events []*event.Released
}

// start is what another fan-in over the same ranges knew: in its span, everything up to the frontier is final, once
// each range has applied its index. The zero value knows nothing.
type start struct {
	span     ids.Span
	frontier ids.Revision
	applied  map[ids.RangeID]uint64
}

// newFanIn makes a fan-in of ranges that tile the span of the run.
func newFanIn(h *Hub, key runKey, descs []*ids.Descriptor, s start) *fanIn {
	frontier := s.frontier
	m := &fanIn{h: h, key: key, span: key.span(), windows: h.history.NewSet()}
	m.several.Store(len(descs) > 1)
	m.mu.nodes = map[ids.NodeID]*leaderNode{}
	m.mu.interests = map[interestKey]*interest{}
	m.mu.window = pace.Window{Meter: h.cfg.Pace, Wake: func() { h.dirty(m) }}
	m.mu.detours.needed = time.Now()
	m.mu.started = frontier > 0
	m.mu.resolveTo = h.src.Floor() // an earlier fan-in may have lost its watchers before it reached the floor
	m.frontier.Store(int64(frontier))
	m.buffer = h.cfg.Buffers.NewBuffer(budget.Party{}, m.evict)
	m.mu.ring.backlog = backlog{h: h, buffer: h.cfg.Buffers.NewBuffer(budget.Party{}, m.evictBacklog)}
	m.mu.ring.reset(frontier)
	for _, d := range descs {
		l := &input{
			m: m, desc: d, span: d.Span.Intersect(m.span), v: frontier, from: -1, delivered: s.applied[d.ID],
		}
		if frontier > 0 {
			l.from = frontier
		}
		m.mu.inputs = append(m.mu.inputs, l)
		m.mu.byV.add(l)
	}
	if invariants.Enabled {
		invariants.Must(checkInputs(m))
	}
	return m
}

func (m *fanIn) at() ids.Revision { return ids.Revision(m.frontier.Load()) }

// Frontier implements stream.FanIn.
func (m *fanIn) Frontier() ids.Revision { return m.at() }

// DeliveredUpTo implements stream.FanIn.
func (m *fanIn) DeliveredUpTo(w *stream.Watcher, to ids.Revision) (ids.Revision, bool) {
	// heading is 0 until the frontier first moves, and history up to the first frontier does not advance pos. So the
	// frontier itself has to be included too.
	to = max(to, ids.Revision(w.Pos.Load()), m.at(), ids.Revision(m.heading.Load()))
	return to, m.at() >= to
}

// enqueueLocked marks an input as one that has something new. The caller holds m.in.mu.
func (m *fanIn) enqueueLocked(l *input) {
	if !l.in.queued {
		l.in.queued = true
		m.in.inputs = append(m.in.inputs, l)
	}
}

// news is what an input got since the last step.
type news struct {
	input    *input
	batches  []Batch
	broken   error
	appended ids.Revision
	moved    bool
}

func (m *fanIn) takeInputs() (out []news, claims []arrival, nodes []nodeRequest) {
	m.in.mu.Lock()
	defer m.in.mu.Unlock()
	for _, l := range m.in.inputs {
		out = append(out, news{
			input: l, batches: l.in.batches, broken: l.in.broken, appended: l.in.appended, moved: l.in.moved,
		})
		l.countLocked(-l.in.bytes)
		l.in.batches, l.in.queued, l.in.moved = nil, false, false
	}
	claims, nodes = m.in.claims, m.in.nodes
	m.in.inputs, m.in.claims, m.in.nodes = m.in.inputs[:0], nil, nil
	return out, claims, nodes
}

// step handles all new inputs, releases what is final, and requests what is missing. It runs on one of the
// hub's workers.
func (m *fanIn) step() {
	m.mu.Lock()
	in, claims, nodes := m.takeInputs() // under mu: otherwise two workers could swap the order of batches
	for _, n := range in {
		m.takeLocked(n)
	}
	for _, a := range claims {
		for _, r := range a.requests {
			r.input.answeredLocked(a.claim, r.before)
		}
	}
	for _, r := range nodes {
		m.nodeAnsweredLocked(r)
	}
	reads := m.beginReadsLocked()
	woken := m.advanceLocked()
	m.boundLocked()
	ask := m.askLocked()
	m.mu.Unlock()
	m.startReads(reads)
	m.h.resume(woken)
	m.ask(ask)
}

func (m *fanIn) takeLocked(n news) {
	l := n.input
	if l.gone {
		return
	}
	for _, b := range n.batches {
		m.checkBatchLocked(l, b)
		m.addBatchLocked(l, b.Events)
		l.delivered = max(l.delivered, b.Index)
		l.noteLocked(b.Resolved)
	}
	l.applyClaimsLocked()
	l.confirmLocked()
	l.appended, m.mu.appended = n.appended, max(m.mu.appended, n.appended)
	if n.moved {
		l.detachLocked(l.node)
	}
	if n.broken != nil {
		m.retireLocked(l)
		m.h.pool.Submit(l.desc.ID, l.replace)
	}
}

// retireLocked ends an input. It stays among the inputs, and keeps the frontier from advancing, until it is replaced.
func (m *fanIn) retireLocked(l *input) {
	l.changeAllLocked(true)
	l.gone = true
	l.detachLocked(l.node)
	if f := l.feed; f != nil {
		m.h.pool.Submit(l.desc.ID, func(context.Context) { f.leave(l) })
	}
}

// swapLocked replaces one input by others.
func (m *fanIn) swapLocked(old *input, inputs []*input) {
	i := slices.Index(m.mu.inputs, old)
	m.mu.inputs = slices.Replace(m.mu.inputs, i, i+1, inputs...)
	m.several.Store(len(m.mu.inputs) > 1)
	m.mu.byV.remove(old)
	old.abandonFilterLocked()
	for _, l := range inputs {
		m.mu.byV.add(l)
	}
	if !m.wideLocked() {
		for _, n := range m.mu.nodes {
			m.forgetLocked(n)
		}
	}
	same := len(inputs) == 1 && string(inputs[0].desc.Span.Start) == string(old.desc.Span.Start) &&
		string(inputs[0].desc.Span.End) == string(old.desc.Span.End)
	m.mu.foreign = m.mu.foreign || !same
	m.rehomeSoonLocked()
	if invariants.Enabled {
		invariants.Must(checkInputs(m))
	}
}

// addBatchLocked adds copies of a batch's events, because the originals would keep their whole log entries alive.
func (m *fanIn) addBatchLocked(l *input, events []*Event) {
	batchBytes := 0
	for _, ev := range events {
		batchBytes += len(ev.Value)
	}
	for _, ev := range events {
		detached := *ev
		detached.Key, detached.Value = eventcopy.Detach(ev.Key, ev.Value, batchBytes)
		m.addLocked(l, &detached)
	}
}

// addLocked puts an event into the heap, unless it is already released.
func (m *fanIn) addLocked(l *input, ev *Event) {
	if !l.span.Contains(ev.Key) || ev.Rev <= m.mu.spillTo || ev.Rev <= m.at() {
		return
	}
	m.mu.waiting.add(ev)
}

// spillLocked drops the waiting events. All watchers read from storage until everything up to a revision is
// final.
func (m *fanIn) spillLocked(to ids.Revision) {
	if to = max(to, m.mu.waiting.top); to <= m.at() {
		return
	}
	m.h.metrics.spills.Inc()
	m.windows.Forget() // the cause may be a range recovery: see missed.go
	m.mu.spillTo = max(m.mu.spillTo, to)
	m.mu.waiting.drop()
	m.mu.ring.reset(m.at())
	m.h.metrics.evictions.Add(float64(m.mu.set.n))
	for _, w := range m.mu.set.all() {
		m.evictLocked(w)
	}
}

// evictLocked removes a watcher from the synced ones. Its catch-up waits until the frontier moves.
func (m *fanIn) evictLocked(w *watcher) {
	m.mu.set.remove(w)
	w.Pos.Store(max(w.Pos.Load(), m.frontier.Load()))
	if w.SetState(stream.Catching) {
		m.mu.parked = append(m.mu.parked, m.h.newCatchUp(w))
	}
}

// beginReadsLocked finds the first frontier, once every input has a resolved revision. It returns the inputs that now
// have to read the history from before their subscriptions.
func (m *fanIn) beginReadsLocked() (reads []*input) {
	mu := &m.mu
	if mu.ended {
		return nil
	}
	if !mu.started {
		first := ids.Revision(0)
		for _, l := range mu.inputs {
			if l.gone || l.feed == nil || l.vp == 0 {
				return nil
			}
			if first == 0 || l.vp < first {
				first = l.vp
			}
		}
		mu.started = true
		m.frontier.Store(int64(first))
		mu.ring.reset(first)
		// Watchers read the events up to here from history. Left in the heap, they would make the fan-in look stalled.
		mu.waiting.dropUpTo(first)
		if mu.spillTo <= first {
			mu.spillTo = 0 // no watcher needs what was dropped
		}
		for _, l := range mu.inputs {
			l.v = first // all inputs get the same value, so the heap stays valid
		}
	}
	if mu.toRead == 0 {
		return nil
	}
	mu.toRead = 0
	for _, l := range mu.inputs {
		if l.readable && !l.reading && !l.gone {
			l.reading = true
			if l.from < 0 {
				l.from = m.at()
			}
			reads = append(reads, l)
		}
	}
	return reads
}

func (m *fanIn) startReads(reads []*input) {
	for _, l := range reads {
		m.mu.Lock()
		from, index := l.from, max(l.delivered, l.readIndex)
		m.mu.Unlock()
		m.h.pool.Submit(l.desc.ID, func(ctx context.Context) { l.read(ctx, from, index) })
	}
}

// advanceLocked raises the frontier as far as possible. It returns the watchers that can continue to read.
func (m *fanIn) advanceLocked() (woken []*catchUp) {
	mu := &m.mu
	if !mu.born {
		if !mu.started || slices.ContainsFunc(mu.inputs, func(l *input) bool { return !l.live }) {
			return nil
		}
		mu.born = true
		woken, mu.joining = mu.joining, nil
	}
	p, v := m.at(), m.resolvedLocked()
	if v > p {
		m.heading.Store(int64(max(p, v)))
		m.releaseLocked(v)
		m.frontier.Store(int64(max(p, v)))
		woken = append(woken, mu.parked...)
		mu.parked = nil
		m.notifyLocked()
	}
	if invariants.Enabled {
		invariants.Must(checkFrontier(m, p))
	}
	return woken
}

// releaseLocked sends all events up to v to the watchers of their keys.
func (m *fanIn) releaseLocked(v ids.Revision) {
	mu := &m.mu
	if mu.spillTo > 0 {
		mu.ring.reset(min(v, mu.spillTo))
		if v < mu.spillTo {
			return
		}
		mu.spillTo = 0
	}
	var out []*event.Released
	for ev := mu.waiting.pop(v); ev != nil; ev = mu.waiting.pop(v) {
		if mu.last != nil && event.Compare(mu.last, ev) == 0 {
			continue
		}
		mu.last = ev
		m.h.src.NoteEvent(ev)
		out = append(out, event.New(ev))
	}
	if invariants.Enabled {
		invariants.Must(checkReleased(m, out, v))
	}
	m.h.metrics.events.Add(float64(len(out)))
	if mu.waiting.bytes < mu.counted {
		m.countLocked() // the streams are charged next
	}
	m.dispatchLocked(out)
	for _, e := range out { // only now is it known whether a watcher needs the backlog
		mu.ring.add(e)
	}
}

// dispatchLocked queues events for the synced watchers. A watcher whose stream is full stops being synced, and takes
// its events from the backlog later.
func (m *fanIn) dispatchLocked(events []*event.Released) {
	mu := &m.mu
	if mu.set.n == 0 {
		return
	}
	for _, e := range events {
		mu.set.stab(e.Key, func(w *watcher) {
			if !w.Wants(e.Event) {
				return
			}
			if w.slot == 0 {
				mu.gathers = append(mu.gathers, gather{w: w, events: e.Self[:1:1]})
				w.slot = int32(len(mu.gathers))
				return
			}
			g := &mu.gathers[w.slot-1]
			g.events = append(g.events, e)
		})
	}
	for i := range mu.gathers {
		g := &mu.gathers[i]
		w := g.w
		w.slot = 0
		if sent := w.Push(g.events, 0); sent >= 0 {
			mu.set.remove(w)
			w.Pos.Store(max(w.Pos.Load(), m.frontier.Load(), int64(sent)))
			c := m.h.newCatchUp(w)
			mu.ring.backlog.retainFor(c)
			w.FallBehind(c)
		}
		mu.gathers[i] = gather{}
	}
	mu.gathers = mu.gathers[:0]
	if cap(mu.gathers) > 4096 {
		mu.gathers = nil
	}
}

// notifyLocked wakes the streams that wait for a revision that the frontier has reached.
func (m *fanIn) notifyLocked() {
	p := m.at()
	m.mu.progress = slices.DeleteFunc(m.mu.progress, func(w waiter) bool {
		if w.to <= p {
			w.st.WakeUp()
		}
		return w.to <= p
	})
}

// Resolve requests that the frontier reaches a revision. It then wakes the stream, if there is one.
func (m *fanIn) Resolve(to ids.Revision, st *stream.Stream) {
	m.mu.Lock()
	m.mu.resolveTo = max(m.mu.resolveTo, to)
	if st != nil {
		m.mu.progress = append(m.mu.progress, waiter{st: st, to: to})
		m.notifyLocked()
	}
	m.mu.Unlock()
	m.h.dirty(m)
}

// inputsLocked returns the inputs that overlap a span.
func (m *fanIn) inputsLocked(span ids.Span) []*input {
	i := sort.Search(len(m.mu.inputs), func(i int) bool {
		return string(m.mu.inputs[i].span.End) > string(span.Start)
	})
	j := i
	for j < len(m.mu.inputs) && string(m.mu.inputs[j].span.Start) < string(span.End) {
		j++
	}
	return m.mu.inputs[i:j]
}

// boundLocked charges the fan-in's waiting events to the hub's buffers, and drops them if they do not fit.
func (m *fanIn) boundLocked() {
	bytes := m.mu.waiting.bytes
	if bytes > m.h.cfg.FanInBytes || bytes > m.mu.counted && !m.h.cfg.Buffers.Fits(bytes-m.mu.counted) {
		m.spillLocked(m.mu.waiting.top)
	}
	m.countLocked()
}

func (m *fanIn) countLocked() {
	m.buffer.Count(m.mu.waiting.bytes - m.mu.counted)
	m.mu.counted = m.mu.waiting.bytes
}

// evict drops the waiting events, so that the watchers of other ranges keep their buffers. The fan-in's own watchers
// read them from storage later, as after any spill.
func (m *fanIn) evict() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.counted > 0 {
		m.spillLocked(m.mu.waiting.top)
		m.countLocked()
	}
}
