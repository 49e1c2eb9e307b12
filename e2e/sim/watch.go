package sim

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// WatchOptions are the parameters of Watchers. The zero value of a field means its default.
type WatchOptions struct {
	Streams int // default: 8 per node
	// Watchers is the number of watchers of each stream (default 50).
	Watchers int
	// Life is the longest life of a stream. Its watchers then continue on another stream (default 10 s).
	Life time.Duration
	// Lasting is the number of streams that stay open for as long as their process runs, one on each node in turn. Their
	// watchers are never recreated, and half of these streams never request progress: either could revive a dead feed.
	Lasting int
	// Slow makes the client of every n-th stream read slowly (default 8; negative: none).
	Slow int
	// Stall is the longest time for which the clients of other than lasting streams sometimes read nothing (default 0).
	Stall time.Duration
	// Overtaken allows a compaction to cancel a watcher that is behind it, as a recovery may. That happens if recent
	// history is compacted during a long outage. Events have no gaps "unless the history is compacted".
	Overtaken bool

	// tamper changes the responses that a user gets, to test the checker.
	tamper func(rng *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse
}

// Watchers watch keys of the workload, through streams to all nodes, and keep what they get. When a stream
// ends, they continue on another one, to any node, as etcd's client does. They begin with the revision after
// the last one that they got. If that is compacted, a new watcher starts at the compaction revision.
type Watchers struct {
	w       *Clients
	opt     WatchOptions
	streams []*watchUser
	wg      sync.WaitGroup
	final   chan struct{} // closed when the timeline below is set
	halt    chan struct{}
	halted  sync.Once
	eager   atomic.Bool // lasting streams request progress as often as a busy kube-apiserver does

	archived   chan struct{} // closed when Verify needs the archive
	kept       chan struct{} // closed when Verify may use the archive
	archiveNow chan struct{} // asks for a collection before the next regular one
	archive    archive
	timeline   *history.Timeline // set before final is closed

	// archivePaused skips the regular collections, which read every block of every node.
	archivePaused atomic.Bool

	mu   sync.Mutex
	seen map[*mvccpb.Event]*history.Event // guarded by mu: responses share events
}

// everythingEnd is the end of a span up to the end of the keyspace.
const everythingEnd = "\xff\xff"

// StartWatchers starts watchers beside a workload.
func (w *Clients) StartWatchers(opt WatchOptions) *Watchers {
	set := func(v *int, d int) {
		if *v == 0 {
			*v = d
		}
	}
	set(&opt.Streams, 8*w.c.Size())
	set(&opt.Watchers, 50)
	set(&opt.Slow, 8)
	if opt.Life == 0 {
		opt.Life = 10 * time.Second
	}
	ws := &Watchers{
		w: w, opt: opt, final: make(chan struct{}), halt: make(chan struct{}), seen: map[*mvccpb.Event]*history.Event{},
		archive: archive{}, archived: make(chan struct{}), kept: make(chan struct{}),
		archiveNow: make(chan struct{}, 1),
	}
	w.c.mu.Lock()
	w.c.mu.watchers = append(w.c.mu.watchers, ws)
	w.c.mu.Unlock()
	go ws.keepArchive()
	for i := range opt.Streams {
		u := &watchUser{
			ws: ws, rng: rand.New(rand.NewPCG(w.c.opt.Seed, uint64(100_000+i))), slow: opt.Slow > 0 && i%opt.Slow == opt.Slow-1,
		}
		if u.node = 1 + u.rng.IntN(w.c.Size()); i < opt.Lasting {
			u.node, u.lasting, u.quiet = 1+i%w.c.Size(), true, u.rng.IntN(2) == 0
		}
		for range opt.Watchers {
			u.all = append(u.all, u.newWatcher())
		}
		if u.lasting && u.rng.IntN(2) == 0 {
			u.all[0].Span = history.Span{Key: keysStart, End: keysEnd}
		}
		ws.streams = append(ws.streams, u)
		ws.wg.Go(u.run)
	}
	return ws
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// stop ends all watchers in any state.
func (ws *Watchers) stop() { ws.halted.Do(func() { close(ws.halt) }) }

// current returns the greatest revision in any answer to a client.
func (w *Clients) current() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.newest
}

// event converts a watcher's event to the type of package history.
func (ws *Watchers) event(ev *mvccpb.Event) *history.Event {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	e := ws.seen[ev]
	if e == nil {
		e = &history.Event{KV: kvs(ev.Kv)[0], Deleted: ev.Type == mvccpb.Event_DELETE}
		if ev.PrevKv != nil {
			e.Prev = &kvs(ev.PrevKv)[0]
		}
		ws.seen[ev] = e
	}
	return e
}

// watcher has the span of one watch, what it got, and its position.
type watcher struct {
	history.Watch
	fragment, notify bool
	start            int64 // start revision of the next call
	position         int64 // everything up to here has come; unknown while start is 0
	created          bool  // the present call was created
	over             bool
	progress         int
}

// watchUser uses one stream after the other.
type watchUser struct {
	ws   *Watchers
	rng  *rand.Rand
	slow bool
	all  []*watcher
	node int

	lasting, quiet bool                         // see WatchOptions.Lasting
	status         atomic.Pointer[streamStatus] // of a lasting stream

	// These belong to the present stream.
	s    *WatchStream
	live map[int64]*watcher
	next int64
}

// streamStatus shows other goroutines the positions of a stream's watchers of puts.
type streamStatus struct {
	node     int
	watchers []watchPosition
}

type watchPosition struct {
	history.Span
	position int64
}

func (u *watchUser) publish() {
	if !u.lasting {
		return
	}
	s := &streamStatus{node: u.node}
	for _, w := range u.all {
		if !w.over && !w.NoPut {
			s.watchers = append(s.watchers, watchPosition{w.Span, w.position})
		}
	}
	u.status.Store(s)
}

func (u *watchUser) newWatcher() *watcher {
	rng := u.rng
	a := rng.IntN(Keys)
	w := &watcher{fragment: rng.IntN(2) == 0, notify: rng.IntN(2) == 0 && !u.quiet}
	w.PrevKV, w.NoPut, w.NoDelete = rng.IntN(2) == 0, rng.IntN(10) == 0, rng.IntN(10) == 0
	w.Span = history.Span{Key: Key(a)}
	switch rng.IntN(10) {
	case 0, 1, 2, 3:
	case 4:
		w.End = everythingEnd
	case 5:
		w.Key, w.End = "\x00", everythingEnd
	case 6:
		w.Key, w.End = w.Key[:2], w.Key[:1]+string(w.Key[1]+1)
	case 7:
		w.End = Key(a + 1 + rng.IntN(3))
	default:
		w.End = Key(a + 1 + rng.IntN(Keys-a))
	}
	current := u.ws.w.current()
	switch rng.IntN(3) {
	case 0:
		w.start = 1 + rng.Int64N(max(1, current))
	case 1:
		w.start = current + 1 + rng.Int64N(30)
	}
	return w
}

// request returns the request for the watcher's next call.
func (w *watcher) request(id int64) *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{
		WatchId: id, Key: []byte(w.Key), RangeEnd: []byte(w.End), StartRevision: w.start,
		PrevKv: w.PrevKV, Fragment: w.fragment, ProgressNotify: w.notify,
	}
	if w.End == everythingEnd {
		r.RangeEnd = []byte{0}
	}
	if w.NoPut {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if w.NoDelete {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return r
}

// run uses one stream after another until all watchers have everything, or the timeout has passed.
func (u *watchUser) run() {
	for u.session() {
		if !u.lasting && u.rng.IntN(3) > 0 || u.ws.w.c.Node(u.node).leaves() {
			u.node = 1 + u.rng.IntN(u.ws.w.c.Size())
		}
		u.pause(20 * time.Millisecond)
		if isClosed(u.ws.halt) {
			return
		}
	}
}

func (u *watchUser) pause(most time.Duration) {
	select {
	case <-time.After(time.Duration(u.rng.Int64N(int64(most)))):
	case <-u.ws.halt:
	}
}

// session uses one stream. It returns false if no other should follow.
func (u *watchUser) session() (again bool) {
	ws := u.ws
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if !u.lasting && !isClosed(ws.final) { // once all faults have ended, any stream may last
		defer time.AfterFunc(time.Duration(u.rng.Int64N(int64(ws.opt.Life))), cancel).Stop()
	}
	u.publish()
	s, err := ws.w.c.Node(u.node).Watch(ctx)
	if err != nil {
		return true
	}
	defer func() { <-s.done }()
	defer s.Close()
	u.s, u.live, u.next = s, map[int64]*watcher{}, 1
	for _, w := range u.all {
		if !w.over && !u.open(w) {
			return true
		}
	}
	period := time.Duration(200+u.rng.IntN(600)) * time.Millisecond
	act := time.NewTicker(period)
	defer act.Stop()
	for {
		select {
		case r := <-s.Responses:
			u.receive(r)
			if u.slow {
				u.pause(30 * time.Millisecond)
			}
		case <-act.C:
			if u.complete() {
				return false
			}
			if act.Reset(period); u.lasting && ws.eager.Load() {
				act.Reset(100 * time.Millisecond)
			}
			u.act()
			if ws.opt.Stall > 0 && !u.lasting && !isClosed(ws.final) && u.rng.IntN(3) == 0 {
				u.pause(ws.opt.Stall)
			}
		case <-s.Gone():
			return true
		case <-s.Done():
			return true
		case <-ctx.Done():
			return true
		case <-ws.halt:
			return false
		}
	}
}

// open begins a watcher's next call.
func (u *watchUser) open(w *watcher) bool {
	w.created = false
	w.Calls = append(w.Calls, history.WatchCall{Node: u.node, Start: w.start, Known: u.ws.w.current()})
	id := u.next
	u.live[id] = w
	u.next++
	return u.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: w.request(id)}})
}

// drop ends the watcher's call.
func (u *watchUser) drop(id int64) bool {
	delete(u.live, id)
	return u.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
}

// send waits until the stream accepts the request. It reads responses meanwhile, because the node may wait
// for that. It returns false if the call has ended.
func (u *watchUser) send(r *pb.WatchRequest) bool {
	for {
		select {
		case u.s.reqs <- r:
			return true
		case r := <-u.s.Responses:
			u.receive(r)
		case <-u.s.Gone():
			return false
		case <-u.s.Done():
			return false
		case <-u.s.ctx.Done():
			return false
		case <-u.ws.halt:
			return false
		}
	}
}

// act requests progress. Or it cancels a watcher and continues the watch on the same stream.
func (u *watchUser) act() {
	if len(u.s.reqs) > 4 || u.quiet && !u.ws.eager.Load() {
		return
	}
	if u.lasting || u.rng.IntN(4) > 0 {
		u.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
		return
	}
	id := 1 + u.rng.Int64N(u.next-1)
	w := u.live[id]
	if w == nil || !w.created {
		return
	}
	if u.drop(id) && !w.over {
		u.open(w)
	}
}

func (u *watchUser) receive(r *pb.WatchResponse) {
	defer u.publish()
	if u.ws.opt.tamper == nil {
		u.take(r)
		return
	}
	for _, r := range u.ws.opt.tamper(u.rng, r) {
		u.take(r)
	}
}

// take passes a response to the watchers that it concerns.
func (u *watchUser) take(r *pb.WatchResponse) {
	h := history.WatchResponse{
		Revision: r.Header.GetRevision(), Floor: u.ws.w.compactAsked.Load(), Fragment: r.Fragment, Reason: r.CancelReason,
		Compact: r.CompactRevision, Recovered: u.ws.w.recovered.Load() || u.ws.opt.Overtaken,
	}
	switch {
	case r.Created && !r.Canceled:
		h.Kind = history.Created
	case r.CompactRevision != 0 && r.Canceled && len(r.Events) == 0:
		h.Kind = history.Compacted
	case r.Created || r.Canceled:
		h.Kind = history.Canceled
	case len(r.Events) == 0:
		h.Kind = history.Progress
	default:
		h.Kind = history.Events
		h.Events = make([]*history.Event, len(r.Events))
		for i, ev := range r.Events {
			h.Events[i] = u.ws.event(ev)
		}
	}
	if r.WatchId != -1 {
		if w := u.live[r.WatchId]; w != nil {
			u.give(r.WatchId, w, h)
		}
		return
	}
	for id, w := range maps.Clone(u.live) {
		if w.created && !w.over || h.Kind != history.Progress {
			u.give(id, w, h)
		}
	}
}

func (u *watchUser) give(id int64, w *watcher, h history.WatchResponse) {
	call := &w.Calls[len(w.Calls)-1]
	call.Responses = append(call.Responses, h)
	switch h.Kind {
	case history.Created:
		w.created = true
		if w.start == 0 {
			w.start = h.Revision + 1
		}
		w.position = w.start - 1
	case history.Events:
		if !h.Fragment {
			w.position = h.Events[len(h.Events)-1].Mod
			w.start = w.position + 1
		}
	case history.Progress:
		w.progress++
		w.position = max(w.position, h.Revision)
		w.start = w.position + 1
	case history.Compacted:
		w.over = true
		u.drop(id)
		heir := &watcher{Span: w.Span, NoPut: w.NoPut, NoDelete: w.NoDelete, PrevKV: w.PrevKV}
		heir.fragment, heir.notify, heir.start = w.fragment, w.notify, h.Compact
		heir.position = h.Compact - 1 // the cancellation accounts for the earlier events
		u.all = append(u.all, heir)
		u.open(heir)
	default:
		w.over = true
	}
}

// complete reports whether all watchers have all their events.
func (u *watchUser) complete() bool {
	return isClosed(u.ws.final) && !slices.ContainsFunc(u.all, func(w *watcher) bool {
		return !w.over && (!w.created || w.position < u.ws.timeline.Last(&w.Watch))
	})
}
