package router

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// A cache miss is resolved from the local replicas, or else by asking the directory for the missing keys. One
// lookup is in flight at a time. The misses that occur meanwhile share the next one.

const (
	// lookupSpansMax limits the spans of a batch. Misses that do not fit wait for it anyway, and then retry.
	lookupSpansMax = 4096
	// leaderlessPause limits the lookups for a range without a reachable leader, which may last for hours.
	leaderlessPause = time.Second
	// warmUpTimeout limits the read of the whole directory, and is also the backoff after a failed one.
	warmUpTimeout = time.Minute
)

// resolver finds the routes of keys, and fills the cache if it has none.
type resolver struct {
	cache   *cache
	dir     Directory
	ranges  Ranges
	tasks   *tasks.Group  // runs the lookups
	timeout time.Duration // of one lookup
	log     *zap.Logger

	mu      sync.Mutex
	next    *lookup // guarded by mu: the batch that has not been sent yet, or nil
	running bool    // guarded by mu: a goroutine is sending batches
	// warmed is set once a warm-up has begun, and cleared a while after one has failed.
	warmed atomic.Bool
}

// lookup is one batch.
type lookup struct {
	missed []ids.Span // skipped if the cache has them by the time the batch is sent
	stale  []ids.Span // of cached routes that may be out of date
	done   chan struct{}
	err    error // set before done is closed
}

// route finds the range of a key. It asks the directory if the cache has none.
func (res *resolver) route(ctx context.Context, key []byte) (*Route, error) {
	if r := res.cache.lookup(key); r != nil {
		return r, nil
	}
	if err := res.resolve(ctx, ids.Span{Start: key, End: ids.Next(key)}); err != nil {
		return nil, err
	}
	if r := res.cache.lookup(key); r != nil {
		return r, nil
	}
	return nil, ErrNoRoute
}

// locate finds the ranges of a span. It asks the directory if the cache has gaps.
func (res *resolver) locate(ctx context.Context, into []*Route, span ids.Span) ([]*Route, error) {
	routes, ok := res.cache.locate(into, span)
	if ok {
		return routes, nil
	}
	if span.Empty() {
		span.End = ids.Next(span.Start)
	}
	if err := res.resolve(ctx, span); err != nil {
		return nil, err
	}
	if routes, ok = res.cache.locate(into[:0], span); ok {
		return routes, nil
	}
	return nil, ErrNoRoute
}

// resolve tries to fill the cache's gaps in a span. An empty span stands for the keys right before its start.
func (res *resolver) resolve(ctx context.Context, span ids.Span) error {
	res.cache.learn(res.cache.undoubted(res.localDescriptors(res.cache.gaps(span))))
	if len(res.cache.gaps(span)) == 0 {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err // nobody would wait for the lookup
	}
	span = ids.Span{Start: bytes.Clone(span.Start), End: bytes.Clone(span.End)} // the lookup may outlive the request
	l := res.joinLookup(func(l *lookup) { l.missed = append(l.missed, span) })
	if l == nil {
		return &ids.UnavailableError{Reason: "closing, or overloaded"}
	}
	select {
	case <-l.done:
		return l.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// noteLeaderless records that an attempt to reach a range has not found a leader. Only a leader would say that the keys
// have moved or were split off, so after as many attempts as there are replicas, the directory is asked.
func (res *resolver) noteLeaderless(r *Route) {
	if r.leaderless.Add(1)%uint64(len(r.desc.Replicas)) != 0 {
		return
	}
	now, last := time.Now(), r.lookedUp.Load()
	if (last == nil || now.Sub(*last) >= leaderlessPause) && r.lookedUp.CompareAndSwap(last, &now) {
		res.joinLookup(func(l *lookup) { l.stale = append(l.stale, r.desc.Span) })
	}
}

// joinLookup lets add extend the next batch, and returns that batch. It returns nil if no lookup can be started.
func (res *resolver) joinLookup(add func(*lookup)) *lookup {
	res.mu.Lock()
	defer res.mu.Unlock()
	if res.running = res.running || res.tasks.Run(res.runLookups); !res.running {
		return nil
	}
	if res.next == nil {
		res.next = &lookup{done: make(chan struct{})}
	}
	if len(res.next.missed)+len(res.next.stale) < lookupSpansMax {
		add(res.next)
	}
	return res.next
}

// runLookups sends batches until the queue is empty.
func (res *resolver) runLookups(ctx context.Context) {
	for {
		res.mu.Lock()
		l := res.next
		res.next, res.running = nil, l != nil
		res.mu.Unlock()
		if l == nil {
			return
		}
		l.err = res.lookUp(ctx, l)
		close(l.done)
	}
}

// lookUp asks the directory for a batch, and for the routes that have turned out wrong.
func (res *resolver) lookUp(ctx context.Context, l *lookup) error {
	spans, doubts := l.stale, res.cache.doubts()
	for _, s := range l.missed {
		spans = append(spans, res.cache.gaps(s)...)
	}
	for _, d := range doubts {
		spans = append(spans, d.Span)
	}
	if len(spans) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, res.timeout)
	defer cancel()
	err := res.askDirectory(ctx, coalesce(spans))
	if err != nil {
		res.cache.learn(res.localDescriptors(spans)) // a possibly stale descriptor is better than no route
	}
	res.cache.trust(doubts)
	return err
}

// askDirectory caches what the directory has for the spans.
func (res *resolver) askDirectory(ctx context.Context, spans []ids.Span) error {
	ds, err := res.dir.Lookup(ctx, spans)
	if err != nil {
		return err
	}
	res.cache.learn(ds)
	if !res.warmed.Swap(true) {
		res.tasks.Run(res.warmUp)
	}
	return nil
}

// warmUp reads the whole directory once, in the background, unless the cache is complete. That costs less than a
// miss for each range, and lets the node route serializable reads while the placement group is down.
func (res *resolver) warmUp(ctx context.Context) {
	if len(res.cache.gaps(ids.UserSpace)) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, warmUpTimeout)
	defer cancel()
	ds, err := res.dir.Descriptors(ctx)
	res.cache.learn(ds)
	if err != nil {
		res.log.Debug("failed to warm up the range cache", zap.Error(err))
		time.AfterFunc(warmUpTimeout, func() { res.warmed.Store(false) })
	}
}

// localDescriptors returns at least the descriptors of the local replicas that touch the spans.
func (res *resolver) localDescriptors(spans []ids.Span) (ds []*ids.Descriptor) {
	for _, s := range spans {
		ds = append(ds, res.ranges.DescriptorsAround(s)...)
	}
	return ds
}

// coalesce returns the spans in order, with those that overlap or touch joined.
func coalesce(spans []ids.Span) (joined []ids.Span) {
	slices.SortFunc(spans, func(a, b ids.Span) int { return bytes.Compare(a.Start, b.Start) })
	for _, s := range spans {
		if last := len(joined) - 1; last < 0 || bytes.Compare(joined[last].End, s.Start) < 0 {
			joined = append(joined, s)
		} else if bytes.Compare(joined[last].End, s.End) < 0 {
			joined[last].End = s.End
		}
	}
	return joined
}
