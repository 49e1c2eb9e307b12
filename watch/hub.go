package watch

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/follow"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	"go.uber.org/zap"
)

// Hub has a node's feeds, fan-ins and watchers. Its methods may be called concurrently.
type Hub struct {
	// These are set at creation.
	cfg      Config
	src      Source
	log      *zap.Logger
	metrics  *hubMetrics
	ctx      context.Context
	cancel   context.CancelFunc
	run      runQueue
	pool     *work.Pool
	catchUps *work.Pool
	retries  *work.Pool     // of watchers that wait for a route or a previous version, which can be very many
	wg       sync.WaitGroup // workers, pools, timers

	largeRevisions *allowance.Allowance

	streams  *stream.Server
	helpers  work.Helpers
	previous *prevkv.Store
	reading  atomic.Int64 // bytes that inputs have read of the history from before their subscriptions
	history  *history.Cache
	ages     ages
	blockage atomic.Pointer[blockage] // nil: no watcher is blocked

	misses atomic.Uint32 // counts the batches with events below a frontier: see missed.go

	passBacklogs atomic.Int64 // the number of backlogs that are kept for passes

	processors cpu.Pressure
	followers  *follow.Pacer // the streams whose clients wait for progress

	// mu is taken before any other.
	mu struct {
		sync.Mutex
		closed bool
		fanIns map[runKey]*fanIn
		feeds  map[ids.RangeID]*feed
	}
	slow struct { // watchers that read history, or will read it
		sync.Mutex
		catchUps map[*catchUp]struct{}
	}
}

// lingers is how long a fan-in without watchers continues, for clients that come back.
const lingers = 5 * time.Second

// The defaults of the Config fields with these names.
var (
	streamBytes = threshold.New("watch.streamBytes", 4<<20, 4000)
	windowBytes = threshold.New("watch.windowBytes", 1<<20, 2000)
)

// New checks the configuration. Nothing runs until Start.
func New(cfg Config, src Source) (*Hub, error) { return newHub(cfg, src, cfg.Memory) }

// newHub is New with a separate budget for the watchers themselves, for tests whose buffers are too small for any watcher.
func newHub(cfg Config, src Source, watcherMemory *budget.Broker) (*Hub, error) {
	if src == nil {
		return nil, errors.New("watch: a source is required")
	}
	cfg.BufferBytes = cmp.Or(max(cfg.BufferBytes, 0), budget.BuffersDefault)
	cfg.StreamBytes = cmp.Or(max(cfg.StreamBytes, 0), int64(streamBytes.Get()))
	cfg.FanInBytes = cmp.Or(max(cfg.FanInBytes, 0), math.MaxInt64)
	cfg.WindowBytes = cmp.Or(max(cfg.WindowBytes, 0), int64(windowBytes.Get()))
	cfg.HistoryBytes = cmp.Or(max(cfg.HistoryBytes, 0), history.BytesFor(cfg.BufferBytes))
	cfg.CatchUps = cmp.Or(max(cfg.CatchUps, 0), 4)
	cfg.Workers = cmp.Or(max(cfg.Workers, 0), 4)
	cfg.Joins = cmp.Or(max(cfg.Joins, 0), 256)
	cfg.ProgressInterval = cmp.Or(max(cfg.ProgressInterval, 0), 10*time.Minute)
	cfg.MaxRequestBytes = cmp.Or(max(cfg.MaxRequestBytes, 0), 1536<<10)
	if cfg.ProgressInterval < stream.ProgressIntervalMin {
		cfg.Logger.Warn("raised the watch progress notification interval to its minimum",
			zap.Duration("configured", cfg.ProgressInterval), zap.Duration("minimum", stream.ProgressIntervalMin))
		cfg.ProgressInterval = stream.ProgressIntervalMin
	}
	h := &Hub{cfg: cfg, src: src, log: cfg.Logger}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.mu.fanIns = map[runKey]*fanIn{}
	h.mu.feeds = map[ids.RangeID]*feed{}
	h.slow.catchUps = map[*catchUp]struct{}{}
	h.largeRevisions = allowance.New(cfg.Memory)
	h.followers = newFollowers(h)
	h.run.init()
	runner := work.Runner{Context: h.ctx, Go: h.wg.Go, After: h.after}
	h.pool = work.NewPool(runner, cfg.Joins)
	h.catchUps = work.NewPool(runner, cfg.CatchUps)
	h.retries = work.NewPool(runner, cfg.Joins)
	h.helpers.Memory = cfg.Memory
	h.previous = prevkv.NewStore(prevkv.Config{
		Source: src, Memory: cfg.Memory, Buffers: cfg.Buffers, PageMemory: h.largeRevisions,
		Pool: h.pool, Helpers: &h.helpers, AheadBytes: cfg.StreamBytes, Log: cfg.Logger,
	})
	h.history = history.New(history.Config{
		Source: src, HistoryBytes: cfg.HistoryBytes, WindowBytes: cfg.WindowBytes,
		Memory: cfg.Memory, Helpers: &h.helpers, LargeRevisions: h.largeRevisions, ReserveLarge: h.previous.Reserve,
	})
	h.metrics = newHubMetrics(h)
	h.streams = h.newStreams(watcherMemory)
	cfg.Registerer.MustRegister(h.metrics.all...)
	return h, nil
}

// Start starts the workers.
func (h *Hub) Start() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.closed {
		return errors.New("watch: the hub is closed")
	}
	for range h.cfg.Workers {
		h.wg.Go(func() {
			for m := h.run.next(); m != nil; m = h.run.next() {
				m.queued.Store(false)
				m.step()
			}
		})
	}
	h.wg.Go(h.keepAges)
	h.wg.Go(func() { h.followers.Run(h.ctx) })
	h.wg.Go(func() { h.cfg.Buffers.Run(h.ctx) })
	return nil
}

// Close ends all streams and subscriptions, and waits for the workers.
func (h *Hub) Close() error {
	h.mu.Lock()
	h.mu.closed = true
	fanIns := h.mu.fanIns
	h.mu.fanIns = map[runKey]*fanIn{}
	h.mu.Unlock()
	h.cancel()
	h.run.close()
	h.pool.Close()
	h.catchUps.Close()
	h.retries.Close()
	h.wg.Wait()
	for _, m := range fanIns {
		m.end()
	}
	h.mu.Lock()
	feeds := slices.Collect(maps.Values(h.mu.feeds))
	h.mu.Unlock()
	for _, f := range feeds { // their inputs were about to leave
		if f.err == nil {
			f.sub.Cancel()
		}
	}
	h.history.Expire(time.Now(), true)
	h.previous.Expire(time.Now())
	for _, c := range h.metrics.all {
		h.cfg.Registerer.Unregister(c)
	}
	return nil
}

// FloorRaised tells the hub that history up to f may be removed. Fan-ins with a frontier below f are resolved
// past it, so that their watchers do not need that history (TestIdleWatchSurvivesCompaction).
func (h *Hub) FloorRaised(f ids.Revision) {
	for _, m := range h.runs() {
		if m.at() < f {
			m.Resolve(f, nil)
		}
	}
}

// dirty queues a fan-in for a worker.
func (h *Hub) dirty(m *fanIn) {
	if m.queued.CompareAndSwap(false, true) {
		h.run.push(m)
	}
}

// after calls f after d, unless the hub is closed by then.
func (h *Hub) after(d time.Duration, f func()) {
	time.AfterFunc(d, func() {
		h.mu.Lock()
		if h.mu.closed {
			h.mu.Unlock()
			return
		}
		h.wg.Add(1)
		h.mu.Unlock()
		defer h.wg.Done()
		f()
	})
}

// mover is a watcher on its way to a fan-in.
type mover struct {
	c     *catchUp          // shows its position to Oldest meanwhile
	descs []*ids.Descriptor // the ranges of its span
	key   runKey            // set only for a detour
}

// enter makes a watcher a member of the fan-in over ranges, and removes it from its old one, if any. A new
// fan-in begins with what is known.
func (h *Hub) enter(mv mover, known start) {
	c, w, descs := mv.c, mv.c.w, mv.descs
	key := cmp.Or(mv.key, runOf(descs))
	h.mu.Lock()
	if h.mu.closed {
		h.mu.Unlock()
		c.Done()
		return
	}
	m, fresh := h.mu.fanIns[key], false
	if m == nil {
		if !known.span.Covers(key.span()) {
			known = start{} // a transaction may still write the other keys below that frontier
		}
		m, fresh = newFanIn(h, key, descs, known), true
		h.mu.fanIns[key] = m
	}
	old, ok := w.Move(m)
	first := m.members == 0 // a fan-in without members has requested no claims
	if ok {
		m.members++
		m.wanted.Store(true)
		if w.Flags&stream.PrevKV != 0 {
			m.previous.Add(w.Span())
		}
		m.addInterest(w)
	}
	if ok && old != nil {
		h.leaveLocked(old.(*fanIn), w)
	}
	idle := m.members == 0
	h.mu.Unlock()
	if known.frontier > 0 {
		c.goal = known.frontier // a watcher that was synced may take all that it has missed from the backlog
	}
	if fresh && known.frontier > 0 { // the first events are released before the watchers that move here can join
		m.beginPass()
		h.after(moveKept, m.endPass)
	}
	if fresh {
		m.begin()
	}
	if first {
		h.dirty(m)
	}
	if idle {
		h.after(lingers, func() { h.endIdle(m) })
	}
	if !ok {
		c.Done()
		return
	}
	m.noteIfForeign(w)
	if _, more := c.enter(m); more {
		c.Schedule()
	}
}

// detach removes a watcher that is gone or dead from its fan-in.
func (h *Hub) detach(w *watcher) {
	m, ok := w.Unassign().(*fanIn)
	if !ok {
		return
	}
	m.mu.Lock()
	m.mu.set.remove(w)
	m.mu.Unlock()
	h.mu.Lock()
	h.leaveLocked(m, w)
	h.mu.Unlock()
}

func (h *Hub) leaveLocked(m *fanIn, w *watcher) {
	if w.Flags&stream.PrevKV != 0 {
		m.previous.Remove()
	}
	m.removeInterest(w)
	m.members--
	if m.members == 0 {
		m.wanted.Store(false)
		h.after(lingers, func() { h.endIdle(m) })
	}
}

func (h *Hub) endIdle(m *fanIn) {
	h.mu.Lock()
	if m.members > 0 || h.mu.fanIns[m.key] != m {
		h.mu.Unlock()
		return
	}
	delete(h.mu.fanIns, m.key)
	h.mu.Unlock()
	m.end()
}

// begin joins all inputs to their feeds.
func (m *fanIn) begin() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.mu.inputs {
		m.h.pool.Submit(l.desc.ID, l.begin)
	}
}

// end removes all inputs from their feeds.
func (m *fanIn) end() {
	m.mu.Lock()
	m.mu.ended = true
	inputs := m.mu.inputs
	var feeds []*feed
	for _, l := range inputs {
		feeds = append(feeds, l.feed)
		l.gone = true
	}
	m.mu.waiting.drop()
	m.countLocked()
	m.mu.ring.reset(0)
	m.buffer.Close()
	m.mu.ring.backlog.buffer.Close()
	waited := append(m.mu.joining, m.mu.parked...) // the watchers of these catch-ups are gone
	m.mu.joining, m.mu.parked = nil, nil
	m.mu.Unlock()
	for _, c := range waited {
		c.Done()
	}
	for i, f := range feeds {
		if f != nil {
			f.leave(inputs[i])
		}
	}
}

// rehomeAfter is the time from a change of ranges until watchers move. Until then, their fan-in has more ranges than
// they need. So they get the same events, a little later.
const rehomeAfter = time.Second

// noteIfForeign notices a new member that does not need all ranges, because it was located before they split.
func (m *fanIn) noteIfForeign(w *watcher) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.foreign = m.mu.foreign || len(m.inputsLocked(w.Span())) < len(m.mu.inputs)
}

func (m *fanIn) isForeign() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.foreign
}

func (m *fanIn) rehomeSoonLocked() {
	if (m.mu.foreign || m.key.detour) && !m.mu.moving {
		m.mu.moving = true
		m.h.after(rehomeAfter, func() { m.h.pool.Submit(m, m.rehome) })
	}
}

// rehome moves watchers to other fan-ins if a split or merge has changed the ranges that they need, or if their
// detour is over. It runs in the pool.
func (m *fanIn) rehome(context.Context) {
	current := m.h.src.Current()
	m.mu.Lock()
	known, all := m.knownLocked(), m.detourOverLocked()
	m.mu.moving = false
	movers := m.takeMoversLocked(func(w *watcher) (mover, bool) {
		descs := m.rangesLocked(w)
		return mover{descs: descs}, descs != nil && (all || runOf(descs) != m.key.whole())
	})
	m.tendDetourLocked(current)
	m.mu.Unlock()
	m.h.move(movers, known)
}

// takeMoversLocked removes the watchers that have another destination. That includes those that wait for the fan-in,
// because what holds it back may not concern them. Those that are reading history follow once they reach the frontier.
func (m *fanIn) takeMoversLocked(destination func(*watcher) (mover, bool)) (movers []mover) {
	leaves := func(w *watcher) bool {
		mv, ok := destination(w)
		if ok && w.SetState(stream.Joining) {
			mv.c = m.h.newCatchUp(w)
			movers = append(movers, mv)
		}
		return ok
	}
	for _, w := range m.mu.set.all() {
		if leaves(w) {
			m.mu.set.remove(w)
			w.Pos.Store(max(w.Pos.Load(), m.frontier.Load()))
		}
	}
	stopsWaiting := func(c *catchUp) bool {
		if !leaves(c.w) {
			return false
		}
		c.Done()
		return true
	}
	m.mu.joining = slices.DeleteFunc(m.mu.joining, stopsWaiting)
	m.mu.parked = slices.DeleteFunc(m.mu.parked, stopsWaiting)
	return movers
}

// knownLocked returns what a new fan-in can take over from this one.
func (m *fanIn) knownLocked() start {
	known := start{span: m.span, frontier: m.at(), applied: make(map[ids.RangeID]uint64, len(m.mu.inputs))}
	for _, l := range m.mu.inputs {
		known.applied[l.desc.ID] = max(known.applied[l.desc.ID], l.delivered)
	}
	return known
}

// move takes watchers to their new fan-ins.
func (h *Hub) move(movers []mover, known start) {
	for _, mv := range movers {
		h.enter(mv, known)
	}
}

// rangesLocked returns the ranges that a watcher needs, or nil while the inputs disagree about them.
func (m *fanIn) rangesLocked(w *watcher) []*ids.Descriptor {
	inputs := m.inputsLocked(w.Span())
	descs := make([]*ids.Descriptor, 0, len(inputs))
	for _, l := range inputs {
		if n := len(descs); n == 0 || descs[n-1].ID != l.desc.ID {
			descs = append(descs, l.desc)
		} else if l.desc.Generation > descs[n-1].Generation {
			descs[n-1] = l.desc // a replica at the older generation may lack events below the frontier
		}
	}
	if tiles(descs, w.Span()) != nil {
		return nil
	}
	return descs
}
