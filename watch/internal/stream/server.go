package stream

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/follow"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// Source is the part of watch.Source that streams need.
type Source interface {
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	Refresh(ctx context.Context)
	Current() ids.Revision
	Floor() ids.Revision
	NoteAnswered(header ids.Revision)
}

// Ordering decides which events a watcher gets next, and calls Watcher.Push with them. Only NewWatcher is called while a
// stream is locked.
type Ordering interface {
	// NewWatcher allocates a watcher, and sets its Member. replaces is the watcher that it continues, or nil.
	NewWatcher(replaces *Watcher) *Watcher
	// Attach starts the events of a new watcher, above its position.
	Attach(w *Watcher)
	// Detach stops the events of a watcher that is canceled. It may be called again, and without Attach.
	Detach(w *Watcher)
	// Replace stops the events of old, whose place in m goes to next. It returns the catch-up of next, not scheduled yet.
	Replace(m FanIn, old, next *Watcher) CatchUp
}

// FanIn is the merged feed that a watcher belongs to.
type FanIn interface {
	// Frontier returns the revision up to which all synced watchers have been pushed their events. It does not block.
	Frontier() ids.Revision
	// DeliveredUpTo reports whether a synced watcher has everything up to a revision, and nothing above the frontier. If not,
	// it returns the revision that the frontier has to reach for that. It is called while the watcher's stream is locked.
	DeliveredUpTo(w *Watcher, to ids.Revision) (ids.Revision, bool)
	// Resolve makes the frontier reach a revision, and then wakes the stream.
	Resolve(to ids.Revision, st *Stream)
}

// CatchUp is the right to continue a watcher that is not synced. It has one holder at a time, who ends with Schedule, Retry
// or Done. Only Watcher, Forget and Done may be called while the stream is locked.
type CatchUp interface {
	Watcher() *Watcher
	// Schedule continues the watcher's events.
	Schedule()
	// Retry runs try in the background until it succeeds, and thereby becomes the holder, or until the watcher is gone. The
	// attempts of one owner take turns with those of others.
	Retry(owner any, try func(context.Context) bool)
	// Forget releases the history that is cached for the watcher.
	Forget()
	// Done ends the catch-up of a watcher that is gone.
	Done()
}

func resumeAll(catchUps []CatchUp) {
	for _, c := range catchUps {
		c.Schedule()
	}
}

// Guard is the part of watch.Guard that admits new watchers.
type Guard interface {
	On() bool
	Permit(ctx context.Context, key, rangeEnd []byte) error
}

// Client is watch.Client.
type Client struct {
	Access  func() Access          // what it may watch now; it does not block
	Context func() context.Context // identifies it even if its token has expired
}

// Access is watch.Access.
type Access interface {
	Permit(key, rangeEnd []byte) error
}

// Metrics are the metrics that streams update.
type Metrics struct {
	Watchers, Streams prometheus.Gauge
	Sent, Evictions   prometheus.Counter
}

// Config is what a Server depends on. Fields without a comment are as in watch.Config, with its defaults applied.
type Config struct {
	Context   context.Context             // ends all streams
	After     func(time.Duration, func()) // starts a timer that ends with Context
	Source    Source
	Ordering  Ordering
	Previous  *prevkv.Store
	Followers *follow.Pacer // of the streams whose clients wait for progress

	Buffers       *budget.Buffers
	Memory        *budget.Broker // for large responses
	WatcherMemory *budget.Broker // for the watchers themselves

	StreamBytes      int64
	MaxResponseBytes int64 // a larger revision cancels its watcher, unless that accepts fragments
	MaxRequestBytes  int
	ProgressInterval time.Duration

	Guard            Guard
	Client           func(context.Context) Client // returns the client of a call
	History          func(context.Context) (tenancy.History, error)
	AwaitPermissions func(context.Context, ids.Revision) error

	Heat    *heat.Sampler
	Log     *zap.Logger
	Metrics Metrics
}

// Server has a node's streams. It is safe for concurrent use.
type Server struct {
	cfg Config

	buffered atomic.Int64  // bytes that wait to be sent, all streams
	period   atomic.Uint32 // the number of the current RatePeriod
	sent     heat.Counter  // events sent, counted once for each watcher

	open struct {
		sync.Mutex
		streams map[*Stream]struct{}
	}
}

// NewServer returns a server without streams.
func NewServer(cfg Config) *Server {
	srv := &Server{cfg: cfg}
	srv.open.streams = map[*Stream]struct{}{}
	return srv
}

// Service implements watch.Hub.Server.
func (srv *Server) Service(header func() *pb.ResponseHeader) pb.WatchServer {
	return &service{srv: srv, header: header}
}

// All returns the open streams.
func (srv *Server) All() []*Stream {
	srv.open.Lock()
	defer srv.open.Unlock()
	return slices.Collect(maps.Keys(srv.open.streams))
}

// Each calls f for all streams, without a lock.
func (srv *Server) Each(f func(*Stream)) {
	for _, st := range srv.All() {
		f(st)
	}
}
