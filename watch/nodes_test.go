package watch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// nodeCluster is a fakeCluster whose leaders are on two nodes that make node claims. Unless it is quick, leaders
// move, and responses are lost and reordered. Its fields are guarded by the cluster's mu.
type nodeCluster struct {
	*fakeCluster
	nodes   map[ids.NodeID]*nodeclaim.Table[*fakeRange]
	leaders map[*fakeRange]*fakeLeader
	old     bool       // the nodes do not know node claims
	silent  ids.NodeID // this node answers none
	calls   int
	listed  int // ranges in all node claims

	subscribing, reading chan struct{} // if set, Subscribe and Versions wait until they are closed
}

type fakeLeader struct {
	node  ids.NodeID
	desc  *ids.Descriptor
	entry *nodeclaim.Entry[*fakeRange] // nil: not listed
	idle  uint64                       // the index at which it is idle, or 0
}

func withNodes(c *fakeCluster) *nodeCluster {
	return &nodeCluster{
		fakeCluster: c, leaders: map[*fakeRange]*fakeLeader{},
		nodes: map[ids.NodeID]*nodeclaim.Table[*fakeRange]{1: {}, 2: {}, 3: {}},
	}
}

func (c *nodeCluster) lockedLocked(r *fakeRange) bool {
	for key := range c.locked {
		if r.desc.Span.Contains([]byte(key)) {
			return true
		}
	}
	return false
}

func (c *nodeCluster) unlistLocked(l *fakeLeader) {
	if l.entry != nil {
		c.nodes[l.node].Remove(l.entry)
	}
	l.entry, l.idle = nil, 0
}

// updateLocked does what the leaders would have done to the tables since the last call.
func (c *nodeCluster) updateLocked() {
	for r, l := range c.leaders {
		if r.dead || r.leaderless || r.desc != l.desc {
			c.unlistLocked(l)
		}
	}
	for _, r := range c.ranges {
		l := c.leaders[r]
		if l == nil {
			l = &fakeLeader{node: 1 + ids.NodeID(r.desc.ID%2)}
			c.leaders[r] = l
		}
		if !c.quick && c.rng.IntN(200) == 0 {
			c.unlistLocked(l)
			l.node = 3 - l.node
		}
		switch {
		case l.entry == nil && !r.leaderless:
			l.desc, l.entry = r.desc, c.nodes[l.node].Add(r, r.desc.ID, r.desc.Span)
		case l.idle != 0 && (l.idle != r.index() || c.lockedLocked(r)):
			l.idle = 0
			c.nodes[l.node].SetBusy(l.entry)
		}
	}
}

func (c *nodeCluster) Resolve(descs []*ids.Descriptor, done func(Claim)) {
	by := map[ids.RangeID]ids.NodeID{}
	c.mu.Lock()
	c.updateLocked()
	for r, l := range c.leaders {
		by[r.desc.ID] = l.node
	}
	c.mu.Unlock()
	c.fakeCluster.Resolve(descs, func(claim Claim) {
		claim.By = by[claim.Range]
		done(claim)
	})
}

func (c *nodeCluster) ResolveNode(
	node ids.NodeID, span ids.Span, since nodeclaim.Cursor, done func(*nodeclaim.Claim, error),
) {
	there, back := c.delay(4*time.Millisecond), c.delay(8*time.Millisecond)
	c.wg.Go(func() {
		c.sleep(there)
		claim, err := c.claimNode(node, span, since)
		if c.sleep(back) && (claim != nil || err != nil) {
			done(claim, err)
		}
	})
}

func (c *nodeCluster) claimNode(node ids.NodeID, span ids.Span, since nodeclaim.Cursor) (*nodeclaim.Claim, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.calls++; {
	case node == c.silent:
		return nil, nil
	case c.old || !c.quick && c.rng.IntN(300) == 0:
		return nil, errors.New("no node claim")
	}
	c.updateLocked()
	tenure := nodeclaim.Tenure{Session: 1, Standings: uint64(c.calls / 500)}
	claim, pending := c.nodes[node].Changes(span, since, tenure)
	claim.Revision = c.current
	for _, p := range pending {
		r := p.Owner
		if r.resolvedLocked() == c.current {
			p.Range.State, p.Range.Index = nodeclaim.Busy, r.index()
		}
		if !c.lockedLocked(r) {
			c.leaders[r].idle = r.index()
			c.nodes[node].SetIdle(p.Entry, r.index(), tenure)
		}
	}
	c.listed += len(claim.Changes)
	return claim, nil
}

func (c *nodeCluster) pass(gate *chan struct{}) {
	c.mu.Lock()
	wait := *gate
	c.mu.Unlock()
	if wait != nil {
		<-wait
	}
}

func (c *nodeCluster) Subscribe(ctx context.Context, d *ids.Descriptor, sink Sink) (Subscription, error) {
	c.pass(&c.subscribing)
	return c.fakeCluster.Subscribe(ctx, d, sink)
}

func (c *nodeCluster) Versions(
	ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64, fn func(*Event) bool,
) error {
	c.pass(&c.reading)
	return c.fakeCluster.Versions(ctx, d, span, from, to, index, fn)
}

// work returns the requests for claims, and the ranges in all responses.
func (c *nodeCluster) work() int {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.calls + c.listed + c.resolves
}

func (c *nodeCluster) set(f func()) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// overNodes runs a test with a watch of n ranges, after node claims have taken over.
func overNodes(t *testing.T, n int, f func(s *service, c *nodeCluster)) {
	var bounds []string
	for i := 1; i < n; i++ {
		bounds = append(bounds, fmt.Sprintf("k%04d", i))
	}
	var c *nodeCluster
	withSource(t, Config{}, func(fake *fakeCluster) Source { c = withNodes(fake); return c }, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		s.want("0 @1 created")
		for range 3 {
			s.putAndAwait("a")
		}
		f(s, c)
	}, bounds...)
}

func (s *service) putAndAwait(key string) {
	s.t.Helper()
	synctest.Wait()
	rev := s.put(key, "v")
	s.want(fmt.Sprintf("0 @%d %s@%[1]d=v", rev, key))
}

// subscribers calls f with the feeds of the i-th range.
func (c *fakeCluster) subscribers(i int, f func(*feed)) {
	c.mu.Lock()
	r := c.ranges[i]
	c.mu.Unlock()
	r.sinkMu.Lock()
	defer r.sinkMu.Unlock()
	for _, sub := range r.subs {
		f(sub.sink.(*feed))
	}
}

// TestIdleRangesCostNothing: the work for an event does not grow with the number of ranges.
func TestIdleRangesCostNothing(t *testing.T) {
	for _, n := range []int{10, 300} {
		overNodes(t, n, func(s *service, c *nodeCluster) {
			const events = 20
			before := c.work()
			for i := range events {
				s.putAndAwait(fmt.Sprintf("k%04d", i*7%n))
			}
			// Two calls, and the written range twice: as busy, and then as idle.
			if each := (c.work() - before) / events; each > 4 {
				s.t.Errorf("%d ranges: %d requests and listed ranges for each event, want at most 4", n, each)
			}
		})
	}
}

// TestNodesWithoutNodeClaims: events keep flowing without delay beside nodes of an older release.
func TestNodesWithoutNodeClaims(t *testing.T) {
	overNodes(t, 10, func(s *service, c *nodeCluster) {
		var before int
		c.set(func() { c.old, before = true, c.calls })
		began := time.Now()
		for range 20 {
			s.putAndAwait("a")
		}
		c.set(func() {
			if took, calls := time.Since(began), c.calls-before; took > 0 || calls > 2 {
				s.t.Errorf("20 events took %v and %d rejected calls, want no time and one call for each node", took, calls)
			}
		})
	})
}

// TestLeadersLeaveSilentNode: ranges that have a new leader do not wait for the old leader's node.
func TestLeadersLeaveSilentNode(t *testing.T) {
	overNodes(t, 10, func(s *service, c *nodeCluster) {
		c.set(func() {
			c.silent = 2
			for _, l := range c.leaders {
				if l.node == c.silent {
					c.unlistLocked(l)
					l.node = 3 // which the fan-in does not know
				}
			}
		})
		for i := range 10 {
			c.subscribers(i, (*feed).LeaderChanged)
		}
		s.putAndAwait("a")
	})
}

// TestIdleRangeWithUnreadHistory: a node claim does not resolve an input that has yet to read what it missed.
func TestIdleRangeWithUnreadHistory(t *testing.T) {
	overNodes(t, 10, func(s *service, c *nodeCluster) {
		c.set(func() { c.subscribing, c.reading = make(chan struct{}), make(chan struct{}) })
		c.endFeeds(c.ranges[3], false)
		s.put("k0003", "v")
		time.Sleep(time.Second)
		close(c.subscribing)
		for range 3 {
			time.Sleep(time.Second)
			s.put("a", "v")
		}
		time.Sleep(time.Second)
		close(c.reading)
		s.wantEvents("0", "k0003@5=v a@6=v a@7=v a@8=v")
	})
}

// TestNodeClaimOfOtherSpan: a claim for a range that has lost keys, or has not got them yet, does not cover them.
func TestNodeClaimOfOtherSpan(t *testing.T) {
	overNodes(t, 10, func(s *service, c *nodeCluster) {
		m := s.hub.runs()[0]
		m.mu.Lock()
		defer m.mu.Unlock()
		l := m.mu.inputs[3]
		n, r, v := l.node, l.listed, l.node.v
		r.Span.End = ids.Next(r.Span.Start)
		claim := &nodeclaim.Claim{Revision: v + 10, Since: n.cursor, Cursor: n.cursor, Changes: []nodeclaim.Range{r}}
		claim.Cursor.Version++
		n.inFlight++
		m.nodeAnsweredLocked(nodeRequest{node: n, claim: claim})
		if l.parked || l.v != v {
			s.t.Errorf("the input is resolved up to %d (parked: %v), want %d", l.v, l.parked, v)
		}
	})
}

// TestOverwrittenEntry: an appended entry makes the fan-in ask its other ranges, once. If the entry is then
// overwritten, no event leaves and the requests end, even though no claim reaches its revision.
func TestOverwrittenEntry(t *testing.T) {
	for _, n := range []int{3, 10} {
		overNodes(t, n, func(s *service, c *nodeCluster) {
			before, listed := c.work(), c.listed
			c.subscribers(0, func(f *feed) { f.Appended(c.Current() + 1) })
			asked := c.work()
			if requests := asked - before - (c.listed - listed); requests != 2 { // the two other ranges, or the two nodes
				s.t.Errorf("%d ranges: %d requests after the append, want 2", n, requests)
			}
			s.wantNothing()
			if more := c.work() - asked; more > 0 {
				s.t.Errorf("%d ranges: %d more requests for an entry that never committed", n, more)
			}
			s.putAndAwait("a")
		})
	}
}

// distant is a source whose claims take a round trip.
type distant struct {
	*fakeCluster
	requests map[ids.RangeID]int // guarded by mu
}

const distantTrip = 40 * time.Millisecond

func (d distant) Resolve(descs []*ids.Descriptor, done func(Claim)) {
	d.mu.Lock()
	for _, desc := range descs {
		d.requests[desc.ID]++
	}
	d.mu.Unlock()
	d.wg.Go(func() {
		d.sleep(distantTrip / 2)
		var claims []Claim
		d.fakeCluster.Resolve(descs, func(c Claim) { claims = append(claims, c) })
		d.sleep(distantTrip / 2)
		for _, c := range claims {
			done(c)
		}
	})
}

// TestRequestsOverlap: on a slow network, an event does not wait for the claims of earlier events.
func TestRequestsOverlap(t *testing.T) {
	cfg := Config{Pace: &pace.Meter{}}
	requests := map[ids.RangeID]int{}
	withSource(t, cfg, func(c *fakeCluster) Source { return distant{c, requests} }, func(s *service) {
		cfg.Pace.Observe(2, distantTrip)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		s.want("0 @1 created")
		time.Sleep(time.Second)
		const events = 200
		written := make(chan time.Time, events)
		s.c.wg.Go(func() {
			for range events {
				written <- time.Now()
				s.put("a", "v")
				s.c.sleep(time.Millisecond)
			}
		})
		var took []time.Duration
		for len(took) < events {
			for range (<-s.resps).Events {
				took = append(took, time.Since(<-written))
			}
		}
		if most := slices.Max(took); most > distantTrip+distantTrip/4 {
			s.t.Errorf("an event took %v, with a round trip of %v", most, distantTrip)
		}
		s.c.mu.Lock()
		defer s.c.mu.Unlock()
		// Pacing limits the requests of each range. The written range needs some too, after entries without a resolved
		// revision, and how many depends on whether a write or the pacing timer runs first within an instant.
		most := 2 + int(events*time.Millisecond/cfg.Pace.Interval()) // with one for the new watcher and one for the first event
		for id, n := range requests {
			if n > most {
				s.t.Errorf("%d requests to range %d for %d events, want at most %d: they are not paced", n, id, events, most)
			}
		}
	}, "m")
}
