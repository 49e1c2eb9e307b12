package rangefeed

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/replicas"
)

// A silent feed is either idle or broken, and its replica cannot tell which: it may have missed its own removal. So
// each feed has to keep reaching the log index that its range's leader claims, or it is ended and the hub subscribes
// elsewhere. A claim is good evidence because the sequencer rejects deposed leaders, and cheap because it needs no Raft
// round. If the hub requests none for a range, the monitor does, which is called a probe.

const (
	// probeTicks is the interval between probes of a healthy range, in multiples of tellEvery.
	probeTicks = 4
	// probesMax limits the probes per tick. More ranges than that take turns, so that the cost stops growing.
	probesMax = 4096
	// behindMax is how long a follower's feed may lack a claimed index.
	behindMax = 2 * time.Second
	// stuckMax is how long any feed may stand still while it lacks a claimed index, or while its probes fail.
	stuckMax = 5 * time.Second
)

// The reasons for replacing a feed.
var (
	errObsolete = &ids.UnavailableError{Reason: "the replica has missed a change of its range"}
	errBehind   = &ids.UnavailableError{Reason: "the replica is behind"}
	errStuck    = &ids.UnavailableError{Reason: "the feed makes no progress"}
)

// monitor checks the progress of the feeds that serve this node's watchers.
type monitor struct {
	// mu is taken before that of a stream.
	mu       sync.Mutex
	ranges   map[ids.RangeID]*monitoredRange
	ticks    int
	outageAt time.Time // when the sequencer was last unreachable
}

type monitoredRange struct {
	feeds     []*monitoredFeed // never empty
	claimedAt time.Time        // the last claim, or the start of the first feed
	probedAt  time.Time
	probing   bool
	// unanswered is the time of the first probe since the last claim, or zero.
	unanswered time.Time
}

type monitoredFeed struct {
	desc     *ids.Descriptor
	node     ids.NodeID // of the replica
	stream   *inStream  // nil for a local replica
	position func() (index uint64, open bool)
	end      func(why error)

	// The monitor's mu guards the rest.
	index    uint64
	movedAt  time.Time // when index last changed
	target   target
	obsolete bool
}

// target is a claimed index that a feed has yet to reach, or the zero value. If the leader dies, the entry may be lost,
// so only the time between the first and the last claim of one leader counts against the feed.
type target struct {
	index       uint64
	leader      ids.NodeID
	first, last time.Time
}

func (t *target) age() time.Duration { return t.last.Sub(t.first) }

// add monitors a feed until it ends.
func (m *monitor) add(f *monitoredFeed) {
	f.movedAt = time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.ranges[f.desc.ID]
	if r == nil {
		r = &monitoredRange{claimedAt: f.movedAt}
		m.ranges[f.desc.ID] = r
	}
	r.feeds = append(r.feeds, f)
}

// observe records a leader's claim.
func (m *monitor) observe(c *router.Claimed) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.ranges[c.Range.ID]
	if r == nil {
		return
	}
	r.claimedAt, r.unanswered = now, time.Time{}
	for _, f := range r.feeds {
		if t := &f.target; t.leader != c.By || c.Claim.Index < t.index {
			*t = target{index: c.Claim.Index, leader: c.By, first: now}
		}
		f.target.last = now
		f.obsolete = f.obsolete || f.supersededBy(c.Range)
	}
}

// probed handles the response to a probe. It returns the feeds that are late.
func (m *monitor) probed(c *router.Claimed) []failure {
	if c.Err == nil {
		m.observe(c)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.ranges[c.Range.ID]
	if r == nil {
		return nil
	}
	r.probing = false
	var wrong *ids.WrongRangeError
	if !errors.As(c.Err, &wrong) {
		return r.late(time.Now())
	}
	for _, f := range r.feeds {
		// An error without descriptors has evicted the route. A new subscription looks it up again.
		f.obsolete = f.obsolete || len(wrong.Descriptors) == 0 || slices.ContainsFunc(wrong.Descriptors, f.supersededBy)
	}
	return nil
}

// late returns the feeds from other nodes' followers that lack a claimed index. The entry may just be in flight, so that
// is only a reason to compare the follower with its leader.
func (r *monitoredRange) late(now time.Time) (late []failure) {
	for _, f := range r.feeds {
		if f.stream != nil && f.target.leader != f.node && f.refresh(now) && f.target.leader != 0 {
			late = append(late, failure{feed: f, leader: f.target.leader})
		}
	}
	return late
}

// supersededBy reports whether a descriptor shows that the feed should have ended, because its range has split or
// merged, or is removing the replica.
func (f *monitoredFeed) supersededBy(d *ids.Descriptor) bool {
	if d.Generation <= f.desc.Generation || !d.Span.Overlaps(f.desc.Span) {
		return false
	}
	replica, listed := d.On(f.node)
	return d.ID != f.desc.ID || !d.Span.Covers(f.desc.Span) || !listed || replica.Leaving
}

// overdue reports whether a range's feeds have lacked evidence of progress for a while.
func (m *monitor) overdue(id ids.RangeID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.ranges[id]
	return r != nil && slices.ContainsFunc(r.feeds, func(f *monitoredFeed) bool { return r.waited(f, time.Now()) >= behindMax })
}

// waited returns how long a feed has lacked a claim, or the index of one.
func (r *monitoredRange) waited(f *monitoredFeed, now time.Time) time.Duration {
	if r.unanswered.IsZero() {
		return f.target.age()
	}
	return max(f.target.age(), now.Sub(r.unanswered))
}

// findings are the result of one check of all feeds.
type findings struct {
	failed     []failure
	late       []failure   // see monitoredRange.late
	slow       []*inStream // streams whose feeds may only have held back their positions
	probes     []*ids.Descriptor
	unanswered bool // an earlier probe has brought no claim
}

type failure struct {
	feed   *monitoredFeed
	why    error
	leader ids.NodeID // 0: unknown
}

// check compares all feeds with their targets, and chooses the ranges to probe.
func (m *monitor) check(mayLackQuorum func(*ids.Descriptor) bool) (out findings) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ticks++
	var due []*monitoredRange
	for id, r := range m.ranges {
		r.feeds = slices.DeleteFunc(r.feeds, func(f *monitoredFeed) bool { return !f.refresh(now) })
		if len(r.feeds) == 0 {
			delete(m.ranges, id)
			continue
		}
		out.late = append(out.late, r.late(now)...)
		suspect := !r.unanswered.IsZero()
		out.unanswered = out.unanswered || suspect
		for _, f := range r.feeds {
			suspect = suspect || f.target.leader != 0
			waited := r.waited(f, now)
			if waited > 0 && mayLackQuorum(f.desc) {
				f.movedAt = now // no other replica would do better
			}
			if why := f.verdict(min(waited, now.Sub(f.movedAt), now.Sub(m.outageAt))); why != nil {
				out.failed = append(out.failed, failure{f, why, f.target.leader})
			} else if waited >= behindMax/2 && f.stream != nil && !slices.Contains(out.slow, f.stream) {
				out.slow = append(out.slow, f.stream)
			}
		}
		// Routine probes leave on the same tick, so that they share one call per node.
		routine := m.ticks%probeTicks == 0 && now.Sub(r.claimedAt) >= tellEvery
		if (suspect || routine) && (!r.probing || now.Sub(r.probedAt) >= stuckMax) {
			due = append(due, r)
		}
	}
	if len(due) > probesMax {
		slices.SortFunc(due, func(a, b *monitoredRange) int { return a.probedAt.Compare(b.probedAt) })
	}
	for _, r := range due[:min(len(due), probesMax)] {
		r.probing, r.probedAt, r.unanswered = true, now, cmp.Or(r.unanswered, now)
		out.probes = append(out.probes, r.feeds[len(r.feeds)-1].desc)
	}
	return out
}

// refresh reads the feed's position. It returns false if the feed has ended.
func (f *monitoredFeed) refresh(now time.Time) bool {
	index, open := f.position()
	if index != f.index {
		f.index, f.movedAt = index, now
	}
	if index >= f.target.index {
		f.target = target{}
	}
	return open
}

// verdict returns why the feed must be replaced, or nil. stuck is how long it has stood still without a known cause.
func (f *monitoredFeed) verdict(stuck time.Duration) error {
	switch {
	case f.obsolete:
		return errObsolete
	case f.target.age() >= behindMax && f.target.leader != f.node:
		return errBehind
	case stuck >= stuckMax:
		return errStuck
	}
	return nil
}

// checkProgress ends the feeds that show no progress, and requests new evidence for the others.
func (s *Source) checkProgress() {
	found := s.monitor.check(s.client.MayLackQuorum)
	for _, x := range found.failed {
		switch f := x.feed; {
		case x.leader == s.self:
			s.setBehind(f.desc.ID, false)
		case f.node == s.self && x.why != errObsolete:
			s.setBehind(f.desc.ID, true)
		}
		x.feed.end(x.why)
	}
	s.suspect(found.late)
	for _, in := range found.slow {
		in.hurry()
	}
	s.client.Claims(found.probes, func(c *router.Claimed) { s.suspect(s.monitor.probed(c)) })
	if found.unanswered {
		s.tasks.Run(s.checkSequencer)
	}
}

func (s *Source) suspect(late []failure) {
	for _, x := range late {
		s.client.Replicas().Suspect(x.feed.desc, replicas.Choice{Node: x.feed.node, Leader: x.leader})
	}
}

// checkSequencer finds out whether probes fail for lack of a sequencer. Nothing is written then, so no feed is to blame.
// It also refreshes the node's current revision, by which the hub tells that watchers are stalled.
func (s *Source) checkSequencer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, behindMax)
	defer cancel()
	if _, _, err := s.client.Confirm(ctx); err != nil {
		s.monitor.mu.Lock()
		defer s.monitor.mu.Unlock()
		s.monitor.outageAt = time.Now()
	}
}
