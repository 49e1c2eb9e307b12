package balancer

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Each range needs its own log entries and messages, and a Txn across ranges needs two-phase commit. So with
// Settings.OnDemand, a cluster keeps as few ranges as it can:
//
//   - A range is split above a limit, or if it exceeds the staging space of one of its nodes (space.Disk.Staging).
//     So each of its replicas can receive it again.
//   - That limit is higher for linked keys (linked.go), if the staging space of all of the range's nodes is known.
//   - Below that, it is halved only when a smaller piece has to move (halve.go).
//   - Neighbors on the same nodes merge (merge.go).
//
// Settings.SplitBytes is then the size of a small range, which is halved only for a long history. Leaders propose a
// middle key for all larger ones, so the planner need not ask for one.

// rangeKiB is the limit of a range's current data on large disks. Few etcd stores are larger. Simulations lower it only
// on purpose, because many depend on where their ranges are.
var rangeKiB = threshold.New("balancer.rangeKiB", 4<<20, 4<<20)

// stagingKiBMin is the least staging space that counts. It keeps a tiny disk or quota from causing thousands of ranges.
var stagingKiBMin = threshold.New("balancer.stagingKiBMin", 32<<10, 32<<10)

const (
	// smallPerLimit is the ratio of that limit to the size of a small range.
	smallPerLimit = 16
	// linkedPerLimit is the ratio of the limit for linked ranges to that limit. A copy starts over when it is interrupted, so
	// it must not take much more than ten minutes.
	linkedPerLimit = 4
	// historyRoom is the factor by which history may enlarge a range before that splits it.
	historyRoom = 2
	// mergeShare is the share of a limit up to which ranges merge. The gap keeps them from being split again.
	mergeShare = 0.75
)

// HistoryFactor bounds a range, including the history that compaction can remove, as a multiple of SplitBytes.
// Only a range's leader knows how much is history. Below this bound it proposes a key if the rest is too large.
const HistoryFactor = 4

// LeasedBytesMax bounds the index of leased keys in a range that is not small. A new leader loads that index before it
// serves.
const LeasedBytesMax = 64 << 20

func smallRangeBytes() uint64 { return uint64(rangeKiB.Get()) << 10 / smallPerLimit }

// fullRangeBytes returns the size of current data above which any range without a link is split.
func (s *Settings) fullRangeBytes() uint64 {
	if s.OnDemand {
		return smallPerLimit * s.SplitBytes
	}
	return s.SplitBytes
}

// linkedRangeBytes is fullRangeBytes for linked ranges, which exist only with OnDemand.
func (s *Settings) linkedRangeBytes() uint64 { return linkedPerLimit * s.fullRangeBytes() }

// stagingLimits has the nodes whose staging space is less than a full range with its history.
type stagingLimits struct {
	of map[ids.NodeID]stagingLimit
	// unknown has the nodes that have never reported theirs.
	unknown map[ids.NodeID]bool
	// learners are the learner members among them. Each gets all ranges that their rules allow, so it limits those in advance.
	learners []stagingLimit
	tightest stagingLimit
}

// stagingLimit is the stored size above which a node's ranges are split. The zero value is no limit.
type stagingLimit struct {
	bytes uint64
	node  *Node
}

func (a stagingLimit) tighter(b stagingLimit) stagingLimit {
	if a.node == nil || b.node != nil && b.bytes < a.bytes {
		return b
	}
	return a
}

// newStagingLimits finds the limits of all nodes that stay in the cluster, whether or not they are up. full is the
// current data of a full range.
func newStagingLimits(nodes []Node, set *Settings, full uint64) stagingLimits {
	if !set.OnDemand {
		return stagingLimits{}
	}
	limits := stagingLimits{of: map[ids.NodeID]stagingLimit{}, unknown: map[ids.NodeID]bool{}}
	for i := range nodes {
		n := &nodes[i]
		bytes := n.staging()
		if n.State >= Leaving {
			continue
		}
		if bytes == 0 {
			limits.unknown[n.ID] = true
			continue
		}
		limit := stagingLimit{bytes: max(bytes, uint64(stagingKiBMin.Get())<<10), node: n}
		if limit.bytes >= historyRoom*full {
			continue
		}
		limits.of[n.ID] = limit
		limits.tightest = limits.tightest.tighter(limit)
		if ids.IsLearner(n.Labels) {
			limits.learners = append(limits.learners, limit)
		}
	}
	return limits
}

// Disk returns the node's space as it will be once its voters have installed their snapshots. Otherwise a snapshot would use up
// its own staging space, and its range would be split although it fits.
func (n *Node) Disk() space.Disk {
	return space.Disk{Size: n.DiskBytes, Capacity: n.CapacityBytes, Free: min(n.FreeBytes+n.StagedBytes, n.CapacityBytes)}
}

// staging returns the lesser of the node's present and recorded staging space, or 0 if both are unknown.
func (n *Node) staging() uint64 {
	present := n.Disk().Staging()
	if present == 0 || n.StagingBytes == 0 {
		return max(present, n.StagingBytes)
	}
	return min(present, n.StagingBytes)
}

// ofRange returns the tightest limit among the nodes that have a range or are about to get it.
func (s *stagingLimits) ofRange(d *ids.Descriptor, set *Settings) (limit stagingLimit) {
	if len(s.of) == 0 {
		return limit
	}
	for _, rep := range d.Replicas {
		limit = limit.tighter(s.of[rep.Node])
	}
	for _, learner := range s.learners {
		if set.Rules.Of(d).Allows(learner.node.Labels) {
			limit = limit.tighter(learner)
		}
	}
	return limit
}

// rangeLimit returns the size above which a range without history or compression is split on the tightest node.
func (s *stagingLimits) rangeLimit(set *Settings) uint64 {
	return s.tightest.lower(set.fullRangeBytes())
}

func (a stagingLimit) lower(bytes uint64) uint64 {
	if a.node == nil {
		return bytes
	}
	return min(bytes, a.bytes)
}

// RangeLimit returns the sizes at which ranges are split and merged on the node with the least staging space.
func (c *Cluster) RangeLimit() space.RangeLimit {
	set := c.Settings.withDefaults()
	full := set.fullRangeBytes()
	return c.rangeLimitWithin(full, newStagingLimits(c.Nodes, &set, full).tightest)
}

// SplitLimit returns the size above which a range without history or compression is split.
func (c *Cluster) SplitLimit(d *ids.Descriptor) uint64 {
	l := ledger{links: c.effectiveLinks()}
	if l.links.Links.Of(d.Span) == nil {
		return c.RangeLimit().Split
	}
	set := c.Settings.withDefaults()
	l.open(c.Nodes, &set, nil)
	limit := l.limitOf(d)
	return limit.staging.lower(limit.live)
}

func (c *Cluster) rangeLimitWithin(full uint64, staging stagingLimit) space.RangeLimit {
	set := c.Settings.withDefaults()
	limit := space.RangeLimit{Split: full, Merge: set.MergeBytes}
	switch {
	case set.OnDemand:
		limit.Split = staging.lower(full)
		limit.Merge = uint64(mergeShare * float64(staging.lower(historyRoom*full)/historyRoom))
		limit.Stored = staging.bytes
		limit.Why = "automatic"
		if full > set.fullRangeBytes() {
			limit.Why += " for linked keys"
		}
		if staging.node != nil {
			limit.Why += fmt.Sprintf(", lowered because %s can receive only %s on disk, with history",
				staging.node.title(), humanize.Bytes(staging.bytes))
		}
	case c.Settings.SplitBytes != 0:
		limit.Why = "set by splitBytes"
	case c.Settings.MergeBytes != 0:
		limit.Why = "fixed because mergeBytes is set"
	}
	return limit
}

// historyLimit returns the size, including history, above which any range without a link is split.
func (l *ledger) historyLimit() uint64 {
	return max(historyRoom*l.set.fullRangeBytes(), HistoryFactor*l.set.SplitBytes)
}

// liveBytes returns the size of the newest versions of the range's keys.
func (r *Range) liveBytes() uint64 { return r.Bytes - min(r.History, r.Bytes) }

// Stored returns the disk space that a copy of the range takes. If that is unknown, it assumes no compression.
func (r *Range) Stored() uint64 {
	if r.Unmeasured || r.StoredBytes == 0 {
		return r.Bytes
	}
	return min(r.StoredBytes, r.Bytes)
}

// storedLive returns the part of Stored that the newest versions take.
func (r *Range) storedLive() uint64 {
	return uint64(float64(r.Stored()) * float64(r.liveBytes()) / float64(max(r.Bytes, 1)))
}

// tooLarge reports whether a range must be split for its size.
func (l *ledger) tooLarge(r *Range) bool {
	limit := l.limitOf(r.Desc)
	if r.Bytes > limit.bytes {
		return true
	}
	if r.SplitKey == nil {
		return false
	}
	if !l.set.OnDemand {
		// With a fixed size, the key itself says that the current data is too large.
		return r.Bytes > l.set.SplitBytes
	}
	unreceivable := limit.staging.node != nil && !r.Unmeasured && r.Stored() > limit.staging.bytes
	return unreceivable || r.liveBytes() > limit.live
}

// rangeSize has the sizes that limits apply to, summed over some ranges.
type rangeSize struct{ bytes, live, stored, storedLive uint64 }

func (z *rangeSize) add(r *Range) {
	z.bytes += r.Bytes
	z.live += r.liveBytes()
	z.stored += r.Stored()
	z.storedLive += r.storedLive()
}

// sizeLimit has the sizes above which a range is split.
type sizeLimit struct {
	// live limits its current data, and bytes all of its versions.
	live, bytes uint64
	staging     stagingLimit
}

// limitOf returns the limit of a range.
func (l *ledger) limitOf(d *ids.Descriptor) sizeLimit {
	unknown := func(rep ids.ReplicaDesc) bool { return l.linkedStaging.unknown[rep.Node] }
	if l.links.Links.Of(d.Span) == nil || slices.ContainsFunc(d.Replicas, unknown) {
		return l.usualLimit(l.staging.ofRange(d, l.set))
	}
	return l.linkedLimit(l.linkedStaging.ofRange(d, l.set))
}

// usualLimit returns the limit of a range without a link, within some staging space.
func (l *ledger) usualLimit(staging stagingLimit) sizeLimit {
	return sizeLimit{live: l.set.fullRangeBytes(), bytes: l.historyLimit(), staging: staging}
}

// linkedLimit returns the limit of a linked range within some staging space.
func (l *ledger) linkedLimit(staging stagingLimit) sizeLimit {
	full := l.set.linkedRangeBytes()
	return sizeLimit{live: full, bytes: historyRoom * full, staging: staging}
}

// linkedLimitOn returns the limit that a node sets to a linked range.
func (l *ledger) linkedLimitOn(n *Node) sizeLimit {
	if l.linkedStaging.unknown[n.ID] {
		return l.usualLimit(stagingLimit{})
	}
	return l.linkedLimit(l.linkedStaging.of[n.ID])
}

// leavesRoom reports whether a merged range would be well below the limit. Within the staging space it leaves room for
// history, and so for garbage, which inflates stored sizes too.
func (m sizeLimit) leavesRoom(z rangeSize) bool {
	within := func(bytes, limit uint64) bool { return float64(bytes) <= mergeShare*float64(limit) }
	if !within(z.live, m.live) || !within(z.bytes, m.bytes) {
		return false
	}
	if m.staging.node == nil {
		return true
	}
	return within(z.storedLive, m.staging.bytes/historyRoom) && within(z.stored, m.staging.bytes)
}

// staysSmall reports whether range i and its left neighbor, merged on that neighbor's nodes, would be well below the usual
// limits. Only a whole link merges up to the higher ones.
func (s *survey) staysSmall(i int32) bool {
	var both rangeSize
	both.add(&s.ranges[i-1])
	both.add(&s.ranges[i])
	staging := s.ledger.staging.ofRange(s.ranges[i-1].Desc, s.set)
	return s.ledger.usualLimit(staging).leavesRoom(both)
}

// describeSize returns the lines of Explain about the size of range i.
func (p *Planner) describeSize(i int32) []string {
	r := &p.ranges[i]
	if !ids.UserSpace.Covers(r.Desc.Span) || r.Desc.ID == ids.PlacementRange {
		return nil
	}
	own := p.ledger.limitOf(r.Desc)
	limit := p.c.rangeLimitWithin(own.live, stagingLimit{})
	line := fmt.Sprintf("it is split above %s of current data (%s)", humanize.Bytes(limit.Split), limit.Why)
	if staging := own.staging; staging.node != nil {
		line += fmt.Sprintf(", or above the %s on disk, with history, that %s can receive", humanize.Bytes(staging.bytes), staging.node.title())
	}
	if own.staging.lower(limit.Split) > p.set.SplitBytes && p.survey.marks[i]&linked == 0 {
		line += fmt.Sprintf(", or above %s if a smaller piece has to move", humanize.Bytes(p.set.SplitBytes))
	}
	return []string{line}
}
