package rangefeed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/testing/halfway"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/pontoon-kv/pontoon/watch"
)

// fakeCluster has a source of events on each node.
type fakeCluster struct {
	*clienttest.Cluster
	nodes map[ids.NodeID]*fakeNode
}

type fakeNode struct {
	*clienttest.Node
	c     *fakeCluster
	feeds *fakeFeeds
}

// bubble runs f under virtual time, with five nodes and five ranges, split at b, c, d and e. The range of a
// has replicas on nodes 1, 2 and 3.
func bubble(t *testing.T, f func(c *fakeCluster)) {
	clienttest.Run(t, 5, []string{"b", "c", "d", "e"}, func(cc *clienttest.Cluster) {
		c := &fakeCluster{Cluster: cc, nodes: map[ids.NodeID]*fakeNode{}}
		for id, nn := range cc.Nodes {
			n := &fakeNode{Node: nn, c: c}
			n.feeds = &fakeFeeds{
				n: n, watched: map[ids.RangeID]time.Time{}, gone: map[ids.RangeID]ids.Revision{},
			}
			n.feeds.source = NewSource(n.Client, n.feeds, func() ids.Revision { return -1 }, budget.NewBuffers(budget.New(0), 0))
			n.OnApply = n.feeds.deliver
			n.Handlers = map[router.CallKind]clienttest.Handler{
				router.CallFeed: n.feeds.source.HandleFeed,
			}
			c.nodes[id] = n
		}
		f(c)
		for _, n := range c.nodes {
			_ = n.feeds.source.Close()
		}
		time.Sleep(20 * time.Second) // requests that still wait time out
	})
}

// fakeFeeds has the feeds of a node's replicas. Each feed has one batch for every step in which its node has
// applied something.
type fakeFeeds struct {
	n       *fakeNode
	source  *Source
	mu      sync.Mutex
	subs    []*fakeSub                   // guarded by mu
	watched map[ids.RangeID]time.Time    // guarded by mu: when the node was last told about watchers
	gone    map[ids.RangeID]ids.Revision // guarded by mu: compacted
	refuse  error                        // the replicas' error, set while no request runs; nil: they serve
	faults  *halfway.Faults              // of reads of history, set while no request runs
}

type fakeSub struct {
	id   ids.RangeID
	sink rangegroup.FeedSink
	at   ids.Revision
}

// events returns the events of a range in (from, to], in order.
func (f *fakeFeeds) events(id ids.RangeID, span ids.Span, from, to ids.Revision) (out []*rangegroup.Event) {
	d := f.n.c.Range(id)
	for _, w := range f.n.c.History() {
		v := w.Version
		if v.Mod > from && v.Mod <= to && d.Span.Contains(w.Key) && span.Contains(w.Key) {
			out = append(out, &rangegroup.Event{
				Key: w.Key, Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version,
				Tombstone: v.Tombstone, Replaced: v.Replaced, Value: v.Value,
			})
		}
	}
	return out
}

func (f *fakeFeeds) deliver() {
	f.mu.Lock()
	defer f.mu.Unlock()
	applied := f.n.Applied()
	for _, s := range f.subs {
		if s.at < applied {
			events := f.events(s.id, ids.UserSpace, s.at, applied)
			s.at = applied
			s.sink.Batch(rangegroup.FeedBatch{Index: uint64(applied), Events: events, Resolved: applied})
		}
	}
}

// end ends all subscriptions to a range.
func (f *fakeFeeds) end(id ids.RangeID, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.subs = slices.DeleteFunc(f.subs, func(s *fakeSub) bool {
		if s.id == id {
			s.sink.Ended(err)
		}
		return s.id == id
	})
}

// led changes a range's leader, and tells the subscribers.
func (f *fakeFeeds) led(id ids.RangeID, by ids.NodeID) {
	f.n.c.Lead(id, by)
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.subs {
		if s.id == id {
			s.sink.Led(by)
		}
	}
}

func (f *fakeFeeds) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.subs)
}

// WaitApplied implements Feeds.
func (f *fakeFeeds) WaitApplied(ctx context.Context, id ids.RangeID, index uint64) error {
	return f.n.WaitApplied(ctx, id, index)
}

// Subscribe implements Feeds.
func (f *fakeFeeds) Subscribe(
	id ids.RangeID, gen ids.Generation, sink rangegroup.FeedSink,
) (uint64, func(), error) {
	d := f.n.c.Range(id)
	if d == nil {
		return 0, nil, &ids.WrongRangeError{Range: id}
	}
	if f.refuse != nil {
		return 0, nil, f.refuse
	}
	if _, here := d.On(f.n.ID); !here || gen != d.Generation {
		return 0, nil, &ids.WrongRangeError{Range: id, Descriptors: f.n.c.Ranges()}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	s := &fakeSub{id: id, sink: sink, at: f.n.Applied()}
	f.subs = append(f.subs, s)
	sink.Led(f.n.c.Leader(id))
	return uint64(s.at), func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.subs = slices.DeleteFunc(f.subs, func(o *fakeSub) bool { return o == s })
	}, nil
}

// Versions implements Feeds.
func (f *fakeFeeds) Versions(
	ctx context.Context, p rangegroup.Past, fn func(*rangegroup.Event) bool,
) error {
	if f.refuse != nil {
		return f.refuse
	}
	if err := f.n.WaitApplied(ctx, p.Range, p.Index); err != nil {
		return err
	}
	f.mu.Lock()
	gone := f.gone[p.Range]
	f.mu.Unlock()
	if p.From+1 < gone {
		return &rangegroup.CompactedError{Range: p.Range, Floor: gone}
	}
	all := f.versions(p)
	events, failure := halfway.Cut(f.faults, all)
	for i, ev := range events {
		if oldest := i+1 == len(all) || !bytes.Equal(all[i+1].Key, ev.Key); p.Previous && oldest && ev.Create != ev.Rev {
			ev.Prev, _ = f.Previous(ctx, p.Range, ev.Key, ev.Rev)
		}
		if !fn(ev) {
			return nil
		}
	}
	return failure
}

// versions returns the result of a read of history, without previous versions.
func (f *fakeFeeds) versions(p rangegroup.Past) (out []*rangegroup.Event) {
	events := f.events(p.Range, p.Span, 0, min(p.To, f.n.Applied()))
	slices.SortFunc(events, func(a, b *rangegroup.Event) int {
		return cmp.Or(bytes.Compare(a.Key, b.Key), cmp.Compare(b.Rev, a.Rev), cmp.Compare(b.Op, a.Op))
	})
	for i, ev := range events {
		if _, listed := slices.BinarySearchFunc(p.Keys, ev.Key, bytes.Compare); p.Keys != nil && !listed {
			continue
		}
		if ev.Rev <= p.From {
			superseded := i > 0 && bytes.Equal(events[i-1].Key, ev.Key) && events[i-1].Rev <= p.From
			collected := ev.Tombstone && ev.Rev < p.From
			if !p.Base || superseded || collected {
				continue
			}
		}
		switch {
		case !p.KeysOnly:
			out = append(out, ev)
		case !ev.Replaced:
			out = append(out, &rangegroup.Event{Key: ev.Key, Rev: ev.Rev})
		}
	}
	return out
}

// Previous implements Feeds.
func (f *fakeFeeds) Previous(
	ctx context.Context, id ids.RangeID, key []byte, rev ids.Revision,
) (*rangegroup.Event, error) {
	var prev *rangegroup.Event
	past := rangegroup.Past{Range: id, Span: ids.Span{Start: key, End: ids.Next(key)}, To: rev - 1}
	err := f.Versions(ctx, past, func(ev *rangegroup.Event) bool {
		prev = ev
		return false
	})
	return prev, err
}

// ScanPrevious implements Feeds.
func (f *fakeFeeds) ScanPrevious(
	ctx context.Context, id ids.RangeID, keys [][]byte, rev ids.Revision, fn func(*rangegroup.Event) bool,
) error {
	for _, key := range keys {
		prev, err := f.Previous(ctx, id, key, rev)
		if err != nil || !fn(cmp.Or(prev, &rangegroup.Event{Key: key, Tombstone: true})) {
			return err
		}
	}
	return nil
}

// LocalClaim implements Feeds. The replicas remember no claims.
func (f *fakeFeeds) LocalClaim(ids.RangeID) (rangegroup.Claim, bool) {
	return rangegroup.Claim{}, false
}

// AwaitClaim implements Feeds. The claim covers no ranges.
func (f *fakeFeeds) AwaitClaim(_ nodeclaim.Request, done func(*nodeclaim.Claim, error)) {
	done(&nodeclaim.Claim{Revision: f.n.c.Current()}, nil)
}

// Activity implements Feeds. The sequencer has no record.
func (f *fakeFeeds) Activity(done func(*nodeclaim.Activity)) { done(nil) }

// Watched implements Feeds.
func (f *fakeFeeds) Watched(ranges []ids.RangeID, _ time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range ranges {
		f.watched[id] = time.Now()
	}
}

// fakeSink collects the events of a subscription.
type fakeSink struct {
	mu     sync.Mutex
	events []*watch.Event // guarded by mu
	index  uint64         // guarded by mu
	over   error          // guarded by mu
	bad    error          // guarded by mu
}

func (s *fakeSink) Batch(b watch.Batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over != nil || b.Index < s.index {
		s.bad = fmt.Errorf("batch %d after %d, ended %v", b.Index, s.index, s.over)
	}
	s.index = b.Index
	s.events = append(s.events, b.Events...)
}

func (s *fakeSink) Ended(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.over != nil {
		s.bad = errors.New("ended twice")
	}
	s.over = err
}

func (s *fakeSink) Appended(ids.Revision)  {}
func (s *fakeSink) LeaderChanged()         {}
func (s *fakeSink) PreviousSpan() ids.Span { return ids.Span{} }

func (s *fakeSink) state() (events []*watch.Event, index uint64, over, bad error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.events), s.index, s.over, s.bad
}

func bigBatch(index uint64, value []byte, n int) rangegroup.FeedBatch {
	b := rangegroup.FeedBatch{Index: index, Resolved: ids.Revision(index)}
	for i := range n {
		b.Events = append(b.Events,
			&rangegroup.Event{Key: ids.UserKey([]byte("a")), Rev: ids.Revision(i + 1), Value: value})
	}
	return b
}
