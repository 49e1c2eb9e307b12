package watch

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
)

// claimTimeout is how long an input waits for its feed to deliver a claim's index, before it also requests another
// claim. The leader may have died with the entries up to that index, and the range may have no new entries for long. A
// saturated node adds claimLingers times its batching delay (pace.Meter.Linger).
const (
	claimTimeout = 100 * time.Millisecond
	claimLingers = 32
)

// requests tracks the claim requests for one input, or to one node.
type requests struct {
	inFlight int
	askedFor ids.Revision // the revision that the fan-in needed at the last request
	resting  bool         // requests are paused, because another one would not help now
	useless  int          // consecutive requests that did not advance the resolved revision
}

// restLocked pauses the requests.
func (q *requests) restLocked(m *fanIn, d time.Duration) {
	q.resting = true
	q.useless++
	m.h.after(d, func() {
		m.mu.Lock()
		q.resting = false
		m.mu.Unlock()
		m.h.dirty(m)
	})
}

func (q *requests) backoff() time.Duration {
	return min(work.Backoff.Delay(q.useless), 100*time.Millisecond)
}

// request is a request for the claim of one input.
type request struct {
	input  *input
	before ids.Revision // the input's vp when the request was sent
}

// arrival is a claim and the requests that it is for.
type arrival struct {
	requests []request
	claim    Claim
}

// asking lists the claims that one step of a fan-in requests.
type asking struct {
	ranges []request
	nodes  []nodeRequest
}

// askLocked decides which claims to request. They are those of inputs that are resolved below a revision that an
// event, a stream or a compaction waits for, or that an appended entry will bring. An idle fan-in requests none.
func (m *fanIn) askLocked() (out asking) {
	mu := &m.mu
	if mu.ended || !m.wanted.Load() {
		return out
	}
	ask := func(l *input, to ids.Revision) {
		if !l.gone && (l.node == nil || l.doubted) && m.mayAskLocked(&l.requests, l.awaited(), to) {
			l.doubted = false
			out.ranges = append(out.ranges, request{input: l, before: l.vp})
		}
	}
	if !mu.started {
		for _, l := range mu.inputs {
			if l.vp == 0 {
				ask(l, 0)
			}
		}
		return out
	}
	need := max(mu.spillTo, mu.resolveTo)
	if len(mu.waiting.events) > 0 {
		need = max(need, mu.waiting.top)
	}
	// An appended entry may never commit, so its revision is requested only once. The range that has appended it is not
	// asked.
	to := max(need, mu.appended)
	mu.byV.below(to, func(l *input) {
		if l.vp < need || l.vp < to && max(l.askedFor, l.appended) < to {
			ask(l, to)
		}
	})
	out.nodes = m.askNodesLocked(need, to)
	if len(out.ranges)+len(out.nodes) > 0 {
		mu.window.Sent()
	}
	return out
}

// awaited returns how many of the input's claims wait for an index that its feed should deliver soon.
func (l *input) awaited() int {
	if l.doubted {
		return 0
	}
	return len(l.claims)
}

// mayAskLocked reports whether to request a claim for a revision, and counts the request if so. On a fast network
// there is one at a time. On a slow one, a newer revision does not wait for the requests of older ones.
func (m *fanIn) mayAskLocked(q *requests, awaited int, to ids.Revision) bool {
	if n := q.inFlight + awaited; q.resting || n > 0 && (to <= q.askedFor || !m.mu.window.Open(n)) {
		return false
	}
	q.inFlight++
	q.askedFor = to
	return true
}

// ask requests claims. Each response schedules another step of the fan-in.
func (m *fanIn) ask(a asking) {
	for _, r := range a.nodes {
		m.askNode(r)
	}
	for rest := a.ranges; len(rest) > 0; {
		rest = m.askRanges(rest)
	}
}

// askRanges requests one claim per range, and returns the requests that cannot share it. After a merge, several inputs
// may have the same range, and each learns of its next split separately. A claim for one generation says nothing about
// the keys of another.
func (m *fanIn) askRanges(all []request) (rest []request) {
	byRange := make(map[ids.RangeID][]request, len(all))
	descs := make([]*ids.Descriptor, 0, len(all))
	for _, r := range all {
		d := r.input.desc
		if others := byRange[d.ID]; others == nil {
			descs = append(descs, d)
		} else if others[0].input.desc.Generation != d.Generation {
			rest = append(rest, r)
			continue
		}
		byRange[d.ID] = append(byRange[d.ID], r)
	}
	m.h.metrics.resolves.Add(float64(len(descs)))
	m.h.src.Resolve(descs, func(c Claim) {
		m.in.mu.Lock()
		m.in.claims = append(m.in.claims, arrival{requests: byRange[c.Range], claim: c})
		m.in.mu.Unlock()
		m.h.dirty(m)
	})
	return rest
}

// answeredLocked handles the response to a request for the input's claim.
func (l *input) answeredLocked(c Claim, before ids.Revision) {
	l.inFlight--
	if c.Err != nil {
		l.doubted = true // another claim is needed, even if an earlier one still waits
		l.restLocked(l.m, l.backoff())
		return
	}
	c.Revision = l.finalLocked(c)
	if c.Revision <= before && l.vp == before {
		l.restLocked(l.m, l.backoff()) // an undecided transaction holds the range back
	}
	l.claimedLocked(c.Revision, c.Index)
	l.m.inviteLocked(l, c.By)
}

// claimedLocked records a claim. It takes effect once the feed has delivered its index.
func (l *input) claimedLocked(rev ids.Revision, index uint64) {
	l.claims = append(l.claims, Claim{Revision: rev, Index: index})
	l.applyClaimsLocked()
	if len(l.claims) > pace.InFlightMax {
		slices.SortStableFunc(l.claims, func(a, b Claim) int { return cmp.Compare(a.Index, b.Index) })
		l.claims = l.claims[:pace.InFlightMax]
	}
	l.watchIndexLocked()
}

// watchIndexLocked starts a timer that requests another claim if the input waits for an index and its feed makes no
// progress.
func (l *input) watchIndexLocked() {
	if l.timed || l.gone || !l.awaitsIndex() {
		return
	}
	m, delivered := l.m, l.delivered
	timeout := claimTimeout + claimLingers*m.h.cfg.Pace.Linger()
	if l.node != nil && l.listed.State == nodeclaim.Covered {
		timeout = nodeclaim.StuckAfter // such an index is almost always committed, so the feed is only slow
	}
	l.timed = true
	m.h.after(timeout, func() {
		m.mu.Lock()
		doubted := l.awaitsIndex() && l.delivered == delivered
		if l.timed, l.doubted = false, l.doubted || doubted; !doubted {
			l.watchIndexLocked()
		}
		m.mu.Unlock()
		if doubted {
			m.h.dirty(m)
		}
	})
}

// awaitsIndex reports whether a claim, of the range or of its node, waits for its index.
func (l *input) awaitsIndex() bool {
	return len(l.claims) > 0 || l.node != nil && l.listed.Index > l.delivered
}

// applyClaimsLocked uses the input's claims whose index was delivered.
func (l *input) applyClaimsLocked() {
	for _, c := range l.claims {
		if l.feed != nil && c.Index <= l.delivered && c.Revision > l.vp {
			l.vp, l.useless = c.Revision, 0
		}
	}
	l.claims = slices.DeleteFunc(l.claims, func(c Claim) bool { return c.Revision <= l.vp })
	l.raiseLocked()
}

// Appended tells the feed that the node has appended an entry with the given revision, which is not committed
// yet. Fan-ins ask their other ranges now, so that the claims arrive together with the commit.
func (f *feed) Appended(rev ids.Revision) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.mu.inputs {
		l.hint(func() { l.in.appended = max(l.in.appended, rev) })
	}
}

// hint calls set under the inbox's lock, and schedules the fan-in. It does nothing if the fan-in has only one input,
// because hints only speed up the wait for other ranges.
func (l *input) hint(set func()) {
	if m := l.m; m.several.Load() {
		m.in.mu.Lock()
		set()
		m.enqueueLocked(l)
		m.in.mu.Unlock()
		m.h.dirty(m)
	}
}
