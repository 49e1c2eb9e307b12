package watch

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/follow"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// This file connects the hub to package stream, which knows fan-ins and catch-ups only through its interfaces.

var (
	_ stream.FanIn   = (*fanIn)(nil)
	_ stream.CatchUp = (*catchUp)(nil)
)

// newStreams returns the server of the hub's streams.
func (h *Hub) newStreams(watcherMemory *budget.Broker) *stream.Server {
	cfg, metrics := &h.cfg, h.metrics
	return stream.NewServer(stream.Config{
		Context: h.ctx, After: h.after, Source: h.src,
		Ordering: ordering{h}, Previous: h.previous, Followers: h.followers,
		Buffers: cfg.Buffers, Memory: cfg.Memory, WatcherMemory: watcherMemory, MaxResponseBytes: h.largeRevisions.Capacity,
		StreamBytes: cfg.StreamBytes, MaxRequestBytes: cfg.MaxRequestBytes, ProgressInterval: cfg.ProgressInterval,
		Guard: cfg.Guard, Client: h.clientOf, History: cfg.History, AwaitPermissions: cfg.AwaitPermissions,
		Heat: cfg.Heat, Log: h.log,
		Metrics: stream.Metrics{
			Watchers: metrics.watchers, Streams: metrics.streams, Sent: metrics.sent, Evictions: metrics.evictions,
		},
	})
}

// newFollowers returns the pacer of a hub's waiting streams. It asks the sequencer, because a node does not hear of
// writes to ranges that it has no replica or feed of.
func newFollowers(h *Hub) *follow.Pacer {
	current := func(ctx context.Context) (ids.Revision, error) {
		revision, _, err := h.src.Confirm(ctx)
		return revision, err
	}
	busy := func() bool { return h.cfg.Pace.Linger() > 0 || h.processors.Short() }
	return follow.NewPacer(current, busy)
}

// Server returns etcd's Watch service. header makes a response's header with ids and term. The service sets
// its revision.
func (h *Hub) Server(header func() *pb.ResponseHeader) pb.WatchServer {
	return h.streams.Service(header)
}

// PermissionsChanged asks the guard again, for all watchers. Once it has returned, nothing more is sent of
// those that are not permitted any more. A response that gRPC has already is not taken back. Call it after
// each change.
func (h *Hub) PermissionsChanged() { h.streams.PermissionsChanged() }

// Watchers calls fn for each watcher of the node's clients, with the context of its stream and the first etcd
// key that it watches. fn must not call the hub.
func (h *Hub) Watchers(fn func(ctx context.Context, key []byte)) { h.streams.Watchers(fn) }

// TakeLoad returns how many events watchers were sent since the last call. One goroutine at a time may call
// it.
func (h *Hub) TakeLoad() heat.Load { return h.streams.TakeSent() }

// clientOf returns the client of a call.
func (h *Hub) clientOf(ctx context.Context) stream.Client {
	c := h.cfg.Guard.Client(ctx)
	return stream.Client{Access: func() stream.Access { return c.Access() }, Context: c.Context}
}

// ordering implements stream.Ordering.
type ordering struct{ h *Hub }

func (o ordering) NewWatcher(replaces *stream.Watcher) *stream.Watcher {
	w := &watcher{misses: o.h.misses.Load()}
	if replaces != nil {
		w.misses = watcherOf(replaces).misses
	}
	w.Member = w
	return &w.Watcher
}

func (o ordering) Attach(w *stream.Watcher) { o.h.attach(watcherOf(w)) }
func (o ordering) Detach(w *stream.Watcher) { o.h.detach(watcherOf(w)) }

func (o ordering) Replace(in stream.FanIn, old, next *stream.Watcher) stream.CatchUp {
	h, m := o.h, in.(*fanIn)
	c := h.newCatchUp(watcherOf(next))
	c.goal = ids.Revision(next.Pos.Load()) // the backlog may still have what was dropped

	h.mu.Lock() // old may be entering the fan-in, and next needs its membership to be complete
	defer h.mu.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.set.remove(watcherOf(old))
	return c
}
