package balancer

import (
	"cmp"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Each range needs its own log entries and messages, and a Txn across ranges needs two-phase commit. So with
// Settings.OnDemand, a cluster keeps as few ranges as it can:
//
//   - A range is split above a limit, which only small disks lower.
//   - Below that, it is halved only when a smaller piece has to move (halve.go).
//   - Neighbors on the same nodes merge (merge.go).
//
// Settings.SplitBytes is then the size of a small range, which is halved only for a long history. Leaders propose a
// middle key for all larger ones, so the planner need not ask for one.

// rangeKiB is the limit of a range's current data on large disks. Few etcd stores are larger. Simulations lower it only
// on purpose, because many depend on where their ranges are.
var rangeKiB = threshold.New("balancer.rangeKiB", 4<<20, 4<<20)

const (
	// smallPerLimit is the ratio of that limit to the size of a small range.
	smallPerLimit = 16
	// diskPerLimit is the disk space that a node needs per byte of the limit. History may double a range, and the node may
	// hold it three times: live, in a staged snapshot, and in the tables that an export pins. The rest is for the log.
	diskPerLimit = 8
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

// RangeLimit returns the sizes at which ranges are split and merged.
func (c *Cluster) RangeLimit() space.RangeLimit {
	set := c.Settings.withDefaults()
	split, smallest := rangeLimit(c.Nodes, &set)
	limit := space.RangeLimit{Split: split, Merge: set.MergeBytes, Why: "fixed until pontoon cluster finish-upgrade"}
	switch {
	case set.OnDemand:
		limit.Merge, limit.Why = uint64(mergeShare*float64(split)), "automatic"
		if smallest != nil {
			limit.Why += fmt.Sprintf(", lowered for the %s disk of %s", humanize.Bytes(smallest.diskBytes()), smallest.title())
		}
	case c.Settings.SplitBytes != 0:
		limit.Why = "set by splitBytes"
	case c.Settings.MergeBytes != 0:
		limit.Why = "fixed because mergeBytes is set"
	}
	return limit
}

// rangeLimit also returns the node whose disk lowers the limit, or nil.
func rangeLimit(nodes []Node, set *Settings) (bytes uint64, smallest *Node) {
	if !set.OnDemand {
		return set.SplitBytes, nil
	}
	bytes = smallPerLimit * set.SplitBytes
	for i := range nodes {
		if n := &nodes[i]; n.State < Leaving && n.diskBytes() > 0 && n.diskBytes()/diskPerLimit < bytes {
			bytes, smallest = n.diskBytes()/diskPerLimit, n
		}
	}
	return max(bytes, set.SplitBytes), smallest
}

func (n *Node) diskBytes() uint64 { return cmp.Or(n.DiskBytes, n.CapacityBytes) }

// historyLimit returns the size, including history, above which a range is split.
func (l *ledger) historyLimit() uint64 { return max(2*l.rangeLimit, HistoryFactor*l.set.SplitBytes) }

// liveBytes returns the size of the newest versions of the range's keys.
func (r *Range) liveBytes() uint64 { return r.Bytes - min(r.History, r.Bytes) }

// tooLarge reports whether a range must be split for its size.
func (l *ledger) tooLarge(r *Range) bool {
	// With a fixed size, the key itself says that the current data is too large. Older leaders report no history.
	return r.SplitKey != nil && r.Bytes > l.rangeLimit && (!l.set.OnDemand || r.liveBytes() > l.rangeLimit) ||
		r.Bytes > l.historyLimit()
}

// describeSize returns the lines of Explain about a range's size.
func (p *Planner) describeSize(r *Range) []string {
	if !ids.UserSpace.Covers(r.Desc.Span) || r.Desc.ID == ids.PlacementRange {
		return nil
	}
	limit := p.c.RangeLimit()
	line := fmt.Sprintf("it is split above %s of current data (%s)", humanize.Bytes(limit.Split), limit.Why)
	if limit.Split > p.set.SplitBytes {
		line += fmt.Sprintf(", or above %s if a smaller piece has to move", humanize.Bytes(p.set.SplitBytes))
	}
	return []string{line}
}
