package watch

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A fan-in over many ranges asks the nodes that lead them, instead of each range:
//
//	asked by itself ── a node claim lists it ──► attached ─────── its index is delivered ───────► parked
//	       ▲                                       │  ▲                                              │
//	       └───────── listed as uncovered ─────────┘  └─────────────── listed again ─────────────────┘
//
// A parked input is not in the fan-in's heap. It is resolved up to its node's revision, so a node claim raises
// all parked inputs at once, and costs only as much as it lists. Among many nodes, those that write only now and
// then are not asked at all if the sequencer says that they have written nothing since.

const (
	// nodeRetry is the pause after a node claim has failed.
	nodeRetry = time.Second
	// nodeKept is how long a fan-in remembers a node that leads none of its ranges. Removed nodes must not accumulate,
	// because the rounds are spaced by the number of nodes.
	nodeKept = time.Minute
)

var (
	// nodeClaimsFrom is the number of inputs from which a fan-in uses node claims. A node's cost for one grows
	// with the activity of all its ranges, so it is not worth it for a few.
	nodeClaimsFrom = threshold.New("watch.nodeClaimsFrom", 5, 3)
	// activityFrom is the number of nodes from which asking the sequencer first is worth its round trip.
	activityFrom = threshold.New("watch.activityFrom", 6, 2)
)

// leaderNode is what a fan-in knows of a node that leads some of its ranges. It is guarded by the fan-in's mu.
type leaderNode struct {
	requests
	id      ids.NodeID
	cursor  nodeclaim.Cursor
	v       ids.Revision                    // the revision of the node claim at cursor
	ranges  map[ids.RangeID]nodeclaim.Range // the ranges that this claim covers
	parked  int                             // number of inputs parked on this node
	invited bool                            // since that claim, the node has responded to a range's own request for a claim
	quiet   bool                            // it has probably not written since
	changed bool                            // its last claim listed a changed range
	askedAt time.Time
}

func (n *leaderNode) wanted() bool { return len(n.ranges) > 0 || n.invited }

// predict guesses whether the node will have written by the next round. Among many nodes, one write does not suggest
// another, and asking an idle node costs it an exchange with the sequencer.
func (n *leaderNode) predict(c *nodeclaim.Claim) {
	unsettled := func(r nodeclaim.Range) bool { return r.State != nodeclaim.Covered }
	changed := len(c.Changes) > 0
	n.quiet = !changed || n.quiet && !n.changed && !slices.ContainsFunc(c.Changes, unsettled)
	n.changed = changed
}

// nodeRequest is a request for a node claim, and later its response.
type nodeRequest struct {
	node *leaderNode
	nodeclaim.Request
	claim *nodeclaim.Claim // nil: the request has failed
}

// askNodesLocked decides which nodes to ask for a claim of revision to. A node is asked until it reaches need, but only
// once for the revisions beyond that. The rounds are spaced, so that their cost does not grow with the rate of events.
func (m *fanIn) askNodesLocked(need, to ids.Revision) (out []nodeRequest) {
	mu := &m.mu
	if mu.spacing {
		return nil
	}
	for _, n := range mu.nodes {
		if !n.wanted() && n.inFlight == 0 && time.Since(n.askedAt) > nodeKept {
			delete(mu.nodes, n.id)
		}
		if !n.wanted() || n.v >= need && (n.v >= to || n.askedFor >= to) || !m.mayAskLocked(&n.requests, 0, to) {
			continue
		}
		n.askedAt = time.Now()
		req := nodeclaim.Request{Span: m.span, Since: n.cursor, Need: to}
		if events := mu.waiting.events; len(events) > 0 && m.h.cfg.Pace.Interval() == 0 {
			// The claim goes as far as it can anyway, and the oldest event must not wait for the newest. On a slow
			// network, the requests for both overlap instead.
			req.Need = min(to, max(n.v+1, events[0].Rev))
		}
		if n.quiet && !n.invited && len(mu.nodes) >= activityFrom.Get() {
			req.Have = n.v
		}
		out = append(out, nodeRequest{node: n, Request: req})
	}
	if pause := m.h.cfg.Pace.Spacing(len(mu.nodes)); pause > 0 && len(out) > 0 {
		mu.spacing = true
		m.h.after(pause, func() {
			mu.Lock()
			mu.spacing = false
			mu.Unlock()
			m.h.dirty(m)
		})
	}
	return out
}

func (m *fanIn) askNode(r nodeRequest) {
	m.h.src.ClaimNode(r.node.id, r.Request, func(c *nodeclaim.Claim, err error) {
		if err == nil {
			r.claim = c
		}
		m.in.mu.Lock()
		m.in.nodes = append(m.in.nodes, r)
		m.in.mu.Unlock()
		m.h.dirty(m)
	})
}

// wideLocked reports whether the fan-in has enough inputs for node claims. Merges can make it narrow again.
func (m *fanIn) wideLocked() bool { return len(m.mu.inputs) >= nodeClaimsFrom.Get() }

// inviteLocked notes that a node has made a claim for an input, so that its node claims take over.
func (m *fanIn) inviteLocked(l *input, id ids.NodeID) {
	if id == 0 || !m.wideLocked() {
		return
	}
	n := m.mu.nodes[id]
	if n == nil {
		n = &leaderNode{id: id, ranges: map[ids.RangeID]nodeclaim.Range{}}
		m.mu.nodes[id] = n
	}
	n.invited = true
	if r, ok := n.ranges[l.desc.ID]; ok && l.node != n {
		l.attachLocked(n, r) // the node will not list an unchanged range again
	}
}

// nodeAnsweredLocked handles the response to a request for a node claim.
func (m *fanIn) nodeAnsweredLocked(r nodeRequest) {
	n, c := r.node, r.claim
	n.inFlight--
	if c == nil || !m.wideLocked() {
		m.forgetLocked(n)
		n.restLocked(m, nodeRetry)
		return
	}
	if c.Extends(n.cursor) {
		n.v, n.useless, n.changed = max(n.v, c.Revision), 0, false
		return
	}
	if !c.Follows(n.cursor) {
		return
	}
	if c.Revision > n.v {
		n.useless = 0
	} else if n.inFlight == 0 && c.Revision < n.askedFor {
		n.restLocked(m, n.backoff()) // the node's sequencer is behind the requested revision
	}
	if c.Full() {
		m.forgetLocked(n)
		n.resting = false // an earlier failure must not delay the inputs that are attached now
	}
	// Detach the inputs of changed ranges first, so that they keep the old revision. The new one applies only to those
	// that stay.
	for _, r := range c.Changes {
		if old, ok := n.ranges[r.ID]; ok {
			m.eachInputLocked(old, func(l *input) { l.detachLocked(n) })
			delete(n.ranges, r.ID)
		}
	}
	n.cursor, n.v, n.invited = c.Cursor, c.Revision, false
	n.predict(c)
	for _, r := range c.Changes {
		if r.State == nodeclaim.Covered {
			n.ranges[r.ID] = r
			m.eachInputLocked(r, func(l *input) { l.attachLocked(n, r) })
		}
	}
}

// LeaderChanged tells the feed that the range's leader has changed. The old leader's node may be unreachable, so
// the range must not wait for its claims.
func (f *feed) LeaderChanged() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.mu.inputs {
		l.hint(func() { l.in.moved = true })
	}
}

// forgetLocked drops what a node has claimed. Its inputs keep the revision that they have reached.
func (m *fanIn) forgetLocked(n *leaderNode) {
	for _, r := range n.ranges {
		m.eachInputLocked(r, func(l *input) { l.detachLocked(n) })
	}
	clear(n.ranges)
	n.cursor, n.invited, n.quiet = nodeclaim.Cursor{}, false, false
}

func (m *fanIn) eachInputLocked(r nodeclaim.Range, f func(*input)) {
	for _, l := range m.inputsLocked(r.Span) {
		if l.desc.ID == r.ID {
			f(l)
		}
	}
}

// attachLocked lets a node's claims cover the input. The range may have been split or merged, and a claim says
// nothing about keys outside its span. Like a range's own claim, it must cover the input's whole descriptor.
func (l *input) attachLocked(n *leaderNode, r nodeclaim.Range) {
	if l.gone || !r.Span.Covers(l.desc.Span) {
		return
	}
	l.detachLocked(l.node)
	l.node, l.listed = n, r
	l.claimedLocked(n.v, r.Index)
}

// parkLocked takes the input out of the heap, if its node's claims are all that it needs.
func (l *input) parkLocked() {
	if l.node == nil || l.parked || !l.live || l.listed.State != nodeclaim.Covered || l.listed.Index > l.delivered {
		return
	}
	l.m.mu.byV.remove(l)
	l.parked = true
	// A doubted claim has no timer. Without the doubt, it would block all requests once the input is detached.
	l.doubted = l.doubted && len(l.claims) > 0
	l.node.parked++
}

// detachLocked ends the input's attachment, if it is to the given node.
func (l *input) detachLocked(n *leaderNode) {
	if n == nil || l.node != n {
		return
	}
	if l.parked {
		l.v = max(l.v, n.v)
		l.vp = max(l.vp, l.v)
		l.m.mu.byV.add(l)
		n.parked--
	}
	l.node, l.parked = nil, false
}

// resolvedLocked returns the least revision up to which the inputs are resolved.
func (m *fanIn) resolvedLocked() ids.Revision {
	v := m.mu.byV.least()
	for _, n := range m.mu.nodes {
		if n.parked > 0 {
			v = min(v, n.v)
		}
	}
	return v
}
