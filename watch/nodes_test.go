package watch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// nodeCluster is a fakeCluster whose leaders are on several nodes that make node claims. Unless it is quick, leaders
// move, publish late, and responses are lost and reordered; and most ranges are remote, so their feeds are filtered.
// Its fields are guarded by the cluster's mu.
type nodeCluster struct {
	*fakeCluster
	nodes   []nodeclaim.Table // by id
	leaders map[*fakeRange]*fakeLeader
	failing bool       // all node claims fail
	silent  ids.NodeID // this node answers none
	barrier ids.Revision
	calls   int
	listed  int // ranges in all node claims

	subscribing, reading chan struct{} // if set, Subscribe and VersionsOf wait until they are closed
}

type fakeLeader struct {
	node  ids.NodeID
	desc  *ids.Descriptor
	entry *nodeclaim.Entry // nil: not listed
}

// withNodes puts the leaders on n nodes. There is one more, which leads nothing.
func withNodes(c *fakeCluster, n int) *nodeCluster {
	return &nodeCluster{fakeCluster: c, leaders: map[*fakeRange]*fakeLeader{}, nodes: make([]nodeclaim.Table, n+2)}
}

func (c *nodeCluster) tenureLocked() nodeclaim.Tenure {
	return nodeclaim.Tenure{Session: 1, Standings: uint64(c.calls / 500)}
}

func (c *nodeCluster) unlistLocked(l *fakeLeader) {
	if l.entry != nil {
		c.nodes[l.node].Remove(l.entry)
	}
	l.entry, c.barrier = nil, c.current+1
}

// updateLocked does what the leaders would have done to the tables since the last call.
func (c *nodeCluster) updateLocked() {
	for r, l := range c.leaders {
		if l.entry != nil && (r.dead || r.leaderless || r.desc != l.desc) {
			c.unlistLocked(l)
		}
	}
	leading := len(c.nodes) - 2
	for _, r := range c.ranges {
		l := c.leaders[r]
		if l == nil {
			l = &fakeLeader{node: ids.NodeID(1 + int(r.desc.ID)%leading)}
			c.leaders[r] = l
		}
		if !c.quick && c.rng.IntN(500) == 0 {
			c.unlistLocked(l)
			l.node = ids.NodeID(1 + c.rng.IntN(leading))
		}
		if r.leaderless {
			continue
		}
		if l.entry == nil {
			l.desc, l.entry = r.desc, c.nodes[l.node].Add(r.desc.ID, r.desc.Span)
		}
		c.nodes[l.node].Publish(l.entry, c.progressLocked(r))
	}
}

// progressLocked returns what a leader publishes. It may not have applied its last entries.
func (c *nodeCluster) progressLocked(r *fakeRange) nodeclaim.Progress {
	p := nodeclaim.Progress{Tenure: c.tenureLocked(), Index: r.index(), Hold: nodeclaim.NoHold}
	if v := r.resolvedLocked(); v < c.current {
		p.Hold, p.Locked = v, true
	}
	for !c.quick && p.Index > max(r.applied, r.firstIndex) && r.log[p.Index-r.firstIndex-1].change == nil && c.rng.IntN(2) == 0 {
		p.Index--
		for _, v := range r.log[p.Index-r.firstIndex].versions {
			p.Hold, p.Locked = min(p.Hold, v.ev.Rev-1), true
		}
	}
	return p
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

func (c *nodeCluster) ClaimNode(node ids.NodeID, req nodeclaim.Request, done func(*nodeclaim.Claim, error)) {
	there, back := c.delay(4*time.Millisecond), c.delay(8*time.Millisecond)
	c.wg.Go(func() {
		c.sleep(there)
		claim, err := c.claimNode(node, req)
		if c.sleep(back) && (claim != nil || err != nil) {
			done(claim, err)
		}
	})
}

func (c *nodeCluster) claimNode(node ids.NodeID, req nodeclaim.Request) (claim *nodeclaim.Claim, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.calls++; {
	case node == c.silent:
		return nil, nil
	case c.failing || !c.quick && c.rng.IntN(300) == 0:
		return nil, errors.New("no node claim")
	}
	c.updateLocked()
	if req.Have > 0 && c.quietLocked(node, req.Have) {
		return &nodeclaim.Claim{Revision: c.current, Since: req.Since, Cursor: req.Since}, nil
	}
	if !c.quick && c.rng.IntN(2) == 0 {
		req.Need = 1 // the claim stays below the holds, and does not withdraw their ranges
	}
	c.nodes[node].Note(c.current, c.tenureLocked())
	c.nodes[node].Await(req, 0, func(got *nodeclaim.Claim) { claim = got })
	c.listed += len(claim.Changes)
	return claim, nil
}

// quietLocked is what the sequencer's record of activity would say at best.
func (c *nodeCluster) quietLocked(node ids.NodeID, since ids.Revision) bool {
	for _, ev := range slices.Backward(c.history) {
		if ev.Rev <= since {
			break
		}
		if c.leaders[c.rangeOf(string(ev.Key))].node == node {
			return false
		}
	}
	return since >= c.barrier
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
	if !c.quick && d.ID%3 != 0 {
		return subscribeFiltered(ctx, c.fakeCluster, d, &filteredSink{Sink: sink}, c.unreliably)
	}
	return c.fakeCluster.Subscribe(ctx, d, sink)
}

func (c *nodeCluster) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	c.pass(&c.reading)
	return c.fakeCluster.VersionsOf(ctx, r, from, to, previous, fn)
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
	withSource(t, Config{}, func(fake *fakeCluster) Source { c = withNodes(fake, 2); return c }, func(s *service) {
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
			// Two calls, and the written range.
			if each := (c.work() - before) / events; each > 3 {
				s.t.Errorf("%d ranges: %d requests and listed ranges for each event, want at most 3", n, each)
			}
		})
	}
}

// TestNodesWithoutNodeClaims: events keep flowing without delay while node claims fail.
func TestNodesWithoutNodeClaims(t *testing.T) {
	overNodes(t, 10, func(s *service, c *nodeCluster) {
		var before int
		c.set(func() { c.failing, before = true, c.calls })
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

// TestLostIndexOfParkedInput: an input is parked while a claim waits for an index that was lost with its leader. Once
// the node's claims fail, the input must request its own, although its range is idle.
func TestLostIndexOfParkedInput(t *testing.T) {
	overNodes(t, 10, func(s *service, c *nodeCluster) {
		synctest.Wait()
		m := s.hub.runs()[0]
		m.mu.Lock()
		l := m.mu.inputs[3]
		n, listed := l.node, l.listed
		listed.Index = l.delivered + 1 // the feed is slow
		l.attachLocked(n, listed)
		l.claimedLocked(n.v+1, listed.Index+3)
		m.mu.Unlock()
		time.Sleep(2 * nodeclaim.StuckAfter)
		c.set(func() { c.ranges[3].appendLocked(&entry{}) })
		c.set(func() { c.failing = true })
		s.putAndAwait("a")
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

// TestUnusedNodesAreForgotten: a node stays while inputs are attached to it, or a response may still attach some.
func TestUnusedNodesAreForgotten(t *testing.T) {
	m := &fanIn{h: &Hub{}}
	m.mu.nodes = map[ids.NodeID]*leaderNode{
		1: {id: 1, askedAt: time.Now().Add(-2 * nodeKept)},
		2: {id: 2, askedAt: time.Now()},
		3: {id: 3, ranges: map[ids.RangeID]nodeclaim.Range{7: {}}},
		4: {id: 4, requests: requests{inFlight: 1}},
	}
	if m.askNodesLocked(0, 0); len(m.mu.nodes) != 3 || m.mu.nodes[1] != nil {
		t.Errorf("got %v, want all but node 1", m.mu.nodes)
	}
}
