package rangeclient

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// A cache miss is resolved from the local replicas, or else by asking the directory for the missing keys. One
// lookup is in flight at a time. The misses that occur meanwhile share the next one.

// spanRanges is a Ranges that finds local replicas by key.
type spanRanges interface {
	DescriptorsAround(span ids.Span) []*ids.Descriptor
}

var _ spanRanges = (*rangegroup.Host)(nil)

const (
	// lookupSpansMax limits the spans of a batch. Misses that do not fit wait for it anyway, and then retry.
	lookupSpansMax = 4096
	// unreachablePause limits the lookups for a range whose replicas are all unreachable, which may last for hours.
	unreachablePause = time.Second
	// warmUpTimeout limits the read of the whole directory, and is also the backoff after a failed one.
	warmUpTimeout = time.Minute
)

// lookups batches the directory lookups of a client.
type lookups struct {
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

// resolve tries to fill the cache's gaps in a span. An empty span stands for the keys right before its start.
func (c *Client) resolve(ctx context.Context, span ids.Span) error {
	c.cache.learn(c.cache.undoubted(c.localDescriptors(c.cache.gaps(span))))
	if len(c.cache.gaps(span)) == 0 {
		return nil
	}
	span = ids.Span{Start: bytes.Clone(span.Start), End: bytes.Clone(span.End)} // the lookup may outlive the request
	l := c.joinLookup(func(l *lookup) { l.missed = append(l.missed, span) })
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

// noteUnreachable records that a request for a range could not be sent to a node. If that is true of all its
// replicas, none of them can say that the range has moved, so only the directory can.
func (c *Client) noteUnreachable(r *Route, node ids.NodeID) {
	i := slices.IndexFunc(r.desc.Replicas, func(d ids.ReplicaDesc) bool { return d.Node == node })
	if i < 0 {
		return
	}
	bit, all := uint64(1)<<i, uint64(1)<<len(r.desc.Replicas)-1
	if r.unreachable.Or(bit)|bit != all {
		return
	}
	r.unreachable.Store(0)
	now, last := time.Now(), r.lookedUp.Load()
	if (last == nil || now.Sub(*last) >= unreachablePause) && r.lookedUp.CompareAndSwap(last, &now) {
		c.joinLookup(func(l *lookup) { l.stale = append(l.stale, r.desc.Span) })
	}
}

// joinLookup lets add extend the next batch, and returns that batch. It returns nil if no lookup can be started.
func (c *Client) joinLookup(add func(*lookup)) *lookup {
	f := &c.lookups
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.running = f.running || c.served.Run(c.runLookups); !f.running {
		return nil
	}
	if f.next == nil {
		f.next = &lookup{done: make(chan struct{})}
	}
	if len(f.next.missed)+len(f.next.stale) < lookupSpansMax {
		add(f.next)
	}
	return f.next
}

// runLookups sends batches until the queue is empty.
func (c *Client) runLookups(ctx context.Context) {
	for f := &c.lookups; ; {
		f.mu.Lock()
		l := f.next
		f.next, f.running = nil, l != nil
		f.mu.Unlock()
		if l == nil {
			return
		}
		l.err = c.lookUp(ctx, l)
		close(l.done)
	}
}

// lookUp asks the directory for a batch, and for the routes that have turned out wrong.
func (c *Client) lookUp(ctx context.Context, l *lookup) error {
	spans, doubts := l.stale, c.cache.doubts()
	for _, s := range l.missed {
		spans = append(spans, c.cache.gaps(s)...)
	}
	for _, d := range doubts {
		spans = append(spans, d.Span)
	}
	if len(spans) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	err := c.askDirectory(ctx, coalesce(spans))
	if err != nil {
		c.cache.learn(c.localDescriptors(spans)) // a possibly stale descriptor is better than no route
	}
	c.cache.trust(doubts)
	return err
}

// askDirectory caches what the directory has for the spans.
func (c *Client) askDirectory(ctx context.Context, spans []ids.Span) error {
	dir, ok := c.dir.(optional.SpanDirectory)
	if !ok {
		ds, err := c.dir.Descriptors(ctx)
		c.cache.learn(ds)
		return err
	}
	ds, err := dir.Lookup(ctx, spans)
	if err != nil {
		return err
	}
	c.cache.learn(ds)
	if !c.lookups.warmed.Swap(true) {
		c.served.Run(c.warmUp)
	}
	return nil
}

// warmUp reads the whole directory once, in the background, unless the cache is complete. That costs less than a
// miss for each range, and lets the node route serializable reads while the placement group is down.
func (c *Client) warmUp(ctx context.Context) {
	if len(c.cache.gaps(ids.UserSpace)) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, warmUpTimeout)
	defer cancel()
	ds, err := c.dir.Descriptors(ctx)
	c.cache.learn(ds)
	if err != nil {
		c.log.Debug("failed to warm up the range cache", zap.Error(err))
		time.AfterFunc(warmUpTimeout, func() { c.lookups.warmed.Store(false) })
	}
}

// localDescriptors returns at least the descriptors of the local replicas that touch the spans.
func (c *Client) localDescriptors(spans []ids.Span) (ds []*ids.Descriptor) {
	ranges, ok := c.ranges.(spanRanges)
	if !ok {
		return c.ranges.Descriptors()
	}
	for _, s := range spans {
		ds = append(ds, ranges.DescriptorsAround(s)...)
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
