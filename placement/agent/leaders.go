package agent

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

const (
	leadersPeriod = 300 * time.Millisecond
	// transfersMax limits the leadership transfers of one round. Each costs an election, which is cheap, but ten
	// thousand at once are not.
	transfersMax = 64
	// returnAfter is how long this node keeps a leadership that it got from the sequencer's node, which may have
	// stepped down for a reason that only it can see.
	returnAfter = 10 * time.Second
	// newFor is how long a leadership that this node has gained counts as new; see colocateNew.
	newFor = 30 * time.Second
)

// colocationBackoff spaces the transfers of one leadership to the sequencer's node. One that fails has held up the range's
// writes for up to a second.
var colocationBackoff = retry.Backoff{Min: leadersPeriod, Max: 5 * time.Minute}

// The colocation modes select the leaderships that a node transfers to the sequencer's node.
const (
	colocateNone uint32 = iota // leaders are spread, or the policy is not known yet
	// colocateNew applies if the cluster chose colocation automatically. Newly elected leaders move to the sequencer's
	// node immediately. The placement leader moves all others, a few at a time.
	colocateNew
	colocateAll
)

// colocationMode returns the mode for the rebalancing settings.
func colocationMode(set *balancer.Settings) uint32 {
	switch {
	case set.LeaderPolicy != balancer.LeadersGathered:
		return colocateNone
	case set.Automatic:
		return colocateNew
	}
	return colocateAll
}

// runLeaders applies the leader policy. Colocated leaders belong on the sequencer's node, where an exchange is a
// function call, so other nodes transfer their leaderships to it if it has a replica.
//
// If only this node cannot reach the sequencer, it transfers all its leaderships away. Its Raft groups would see no
// fault, but its ranges would make no progress.
func (a *Agent) runLeaders(ctx context.Context) {
	last, since := ids.NodeID(0), time.Now()
	for clock.Rest(ctx, leadersPeriod) {
		if better, ok := a.peers.CutOff(); ok {
			a.transferLeaders(a.leadership.led(), func(d *ids.Descriptor) ids.NodeID { return a.reachableTarget(d, better) })
			continue
		}
		mode := a.colocation.Load()
		if mode == colocateNone {
			continue // placement spreads leaders, because this needs a view of the whole cluster
		}
		s := a.placement.SequencerNode()
		if s != last {
			last, since = s, time.Now()
		}
		if s == 0 || s == a.node || time.Since(since) < a.cfg.ElectionTimeout ||
			!a.peers.Alive(s) || !a.peers.MayLead(s) {
			continue
		}
		a.colocate(ctx, a.leadership.toColocate(mode), s)
	}
}

// colocate transfers leaderships to the sequencer's node, except those that an operator has pinned here. A pin is
// created just before its transfer, so the node fetches the pins whenever it has something to transfer. Ranges that are
// being copied stay too, because the next leader would start over. Placement moves them afterwards.
func (a *Agent) colocate(ctx context.Context, led []ids.RangeID, to ids.NodeID) {
	for _, s := range a.deps.Sending() {
		led = slices.DeleteFunc(led, func(id ids.RangeID) bool { return id == s.Range })
	}
	pins := sync.OnceValues(func() ([]ids.Span, error) {
		ctx, cancel := context.WithTimeout(ctx, a.cfg.ElectionTimeout)
		defer cancel()
		return a.placement.PinnedLeaders(ctx)
	})
	a.transferLeaders(led, func(d *ids.Descriptor) ids.NodeID {
		if _, ok := d.On(to); !ok || a.leadership.colocationTarget(d, to) == 0 {
			return 0
		}
		if spans, err := pins(); err != nil || slices.ContainsFunc(spans, d.Span.Overlaps) {
			return 0
		}
		a.leadership.tried(d.ID, to)
		return to
	})
}

// reachableTarget returns the node that should lead a range while this one cannot reach the sequencer, or 0. It prefers
// better, a node that can. Otherwise it picks another one that does not report the same fault.
func (a *Agent) reachableTarget(d *ids.Descriptor, better ids.NodeID) ids.NodeID {
	if r, ok := d.On(better); ok && !r.Learner {
		return better
	}
	if target := a.transferTarget(d); !a.peers.MissesSequencer(target) {
		return target
	}
	return 0
}

// transferTarget returns a node that could lead a range instead of this one. It prefers nodes that reach the
// sequencer.
func (a *Agent) transferTarget(d *ids.Descriptor) (target ids.NodeID) {
	for _, r := range d.Replicas {
		if r.Learner || r.Node == a.node || !a.peers.Alive(r.Node) {
			continue
		}
		if target = r.Node; !a.peers.MissesSequencer(target) {
			break
		}
	}
	return target
}

// leadership records the present and the former leader of each range with a replica here. It is updated on
// changes only: a node has replicas of thousands of ranges, and most of them rarely change.
type leadership struct {
	mu      sync.Mutex
	changes map[ids.RangeID]leaderChange // guarded by mu
	here    map[ids.RangeID]struct{}     // guarded by mu: led by this node
	fresh   map[ids.RangeID]struct{}     // guarded by mu: the subset of here that may still count as new
	// Guarded by mu: the ranges led here, now or recently, whose leader or descriptor has changed, and when.
	touched map[ids.RangeID]time.Time
	rules   atomic.Pointer[rule.Set]
}

type leaderChange struct {
	leader, before ids.NodeID
	since          time.Time
	transfers      transferAttempts
}

// transferAttempts counts the transfers to one node since the leader last changed, all of which have failed so far.
type transferAttempts struct {
	to      ids.NodeID
	count   int
	retryAt time.Time
}

func newLeadership() *leadership {
	return &leadership{
		changes: map[ids.RangeID]leaderChange{}, here: map[ids.RangeID]struct{}{},
		fresh: map[ids.RangeID]struct{}{}, touched: map[ids.RangeID]time.Time{},
	}
}

// note records a leader change. self is this node.
func (l *leadership) note(self ids.NodeID, c rangegroup.Led) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, led := l.here[c.Range]; led || c.By == self {
		l.touched[c.Range] = time.Now()
	}
	delete(l.here, c.Range)
	delete(l.fresh, c.Range)
	if c.Gone {
		delete(l.changes, c.Range)
		return
	}
	if c.By == self {
		l.here[c.Range], l.fresh[c.Range] = struct{}{}, struct{}{}
	}
	if t := l.changes[c.Range]; c.By != 0 && c.By != t.leader {
		l.changes[c.Range] = leaderChange{leader: c.By, before: t.leader, since: time.Now()}
	}
}

// led returns the ranges that this node leads.
func (l *leadership) led() []ids.RangeID {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.here))
}

// touch records new descriptors of ranges that are led here.
func (l *leadership) touch(ds ...*ids.Descriptor) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, d := range ds {
		l.touched[d.ID] = time.Now()
	}
}

// touchedWithin returns the ranges that were touched within d, and forgets the others.
func (l *leadership) touchedWithin(d time.Duration) []ids.RangeID {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.touched, func(_ ids.RangeID, at time.Time) bool { return time.Since(at) > d })
	return slices.Collect(maps.Keys(l.touched))
}

// toColocate returns the ranges whose leadership this node transfers to the sequencer's node. With colocateNew, it
// visits only the new ones.
func (l *leadership) toColocate(mode uint32) []ids.RangeID {
	if mode == colocateAll {
		return l.led()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.fresh, func(id ids.RangeID, _ struct{}) bool { return time.Since(l.changes[id].since) > newFor })
	return slices.Collect(maps.Keys(l.fresh))
}

// tried records that a range's leadership is being transferred for colocation.
func (l *leadership) tried(id ids.RangeID, to ids.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c, known := l.changes[id]
	if !known {
		return
	}
	if c.transfers.to != to {
		c.transfers = transferAttempts{to: to}
	}
	c.transfers.count++
	c.transfers.retryAt = time.Now().Add(colocationBackoff.Delay(c.transfers.count - 1))
	l.changes[id] = c
}

// colocationTarget returns to, or 0 if that node led the range until recently, transfers to it are backing off, or the
// range's rule has a leader preference, which placement applies.
func (l *leadership) colocationTarget(d *ids.Descriptor, to ids.NodeID) ids.NodeID {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.changes[d.ID]
	justLeft := c.before == to && time.Since(c.since) < returnAfter
	backsOff := c.transfers.to == to && time.Now().Before(c.transfers.retryAt)
	if justLeft || backsOff || l.rules.Load().Of(d).HasLeaders() {
		return 0
	}
	return to
}

// transferLeaders starts leadership transfers for up to transfersMax ranges led here. to returns the target for each.
// Ranges without a replica on their target are skipped.
func (a *Agent) transferLeaders(led []ids.RangeID, to func(*ids.Descriptor) ids.NodeID) {
	limit := transfersMax
	for _, id := range led {
		s, here := a.ranges.Status(id)
		if limit <= 0 {
			return
		}
		if !here || s.Raft.Role != multiraft.Leader {
			continue
		}
		target := to(s.Descriptor)
		if r, ok := s.Descriptor.On(target); ok && !r.Learner && target != a.node {
			a.ranges.Transfer(s.Descriptor.ID, target)
			limit--
		}
	}
}

// HandOver transfers every leadership to a live node before this one stops. It takes at most an election timeout.
func (a *Agent) HandOver() {
	deadline := time.Now().Add(a.cfg.ElectionTimeout)
	for time.Now().Before(deadline) {
		left := 0
		for _, s := range a.ranges.Statuses() {
			if s.Raft.Role != multiraft.Leader {
				continue
			}
			if target := a.transferTarget(s.Descriptor); target != 0 {
				a.ranges.Transfer(s.Descriptor.ID, target)
				left++
			}
		}
		if left == 0 {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}
