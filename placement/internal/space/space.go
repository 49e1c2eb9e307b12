// Package space decides whether a replica fits on a disk. The planner uses it to choose targets, and the placement
// leader to check every copy before it starts, including those of operators' jobs.
package space

import (
	"fmt"
	"math"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// ShortShare is the share of the freeMin setting below which a node is short of space, and sheds replicas. The gap
	// keeps a node from shedding what it has just received.
	ShortShare = 0.75
	// A node is full below 5% or 1 GiB of free space, whatever freeMin is. A move must leave it 1.5 times that much.
	fullShare, fullBytes = 0.075, 1.5 * (1 << 30)
)

// Room returns how many bytes a disk can receive without becoming short of space, or close to full. It is negative if
// the disk is so already, and infinite if its capacity is unknown.
func Room(capacity, free uint64, freeMin float64) float64 {
	if capacity == 0 {
		return math.Inf(1)
	}
	size := float64(capacity)
	return float64(free) - max(ShortShare*freeMin*size, min(fullShare*size, fullBytes))
}

// RangeLimit has the effective sizes of ranges.
type RangeLimit struct {
	// Split is the size of current data above which a range is split. Neighbors on the same nodes merge up to Merge.
	Split, Merge uint64
	// Stored is the size on disk, with history, above which the ranges of the node with the least staging space are split.
	// It is 0 if no node lowers the limit.
	Stored uint64
	// Why says what decides them.
	Why string
}

// Shortfall describes the replicas that a cluster needs, but has no disk space for.
type Shortfall struct {
	// Replicas is their number, and Bytes their size before compression. Ranges has their number by range.
	Replicas int
	Bytes    uint64
	Ranges   map[ids.RangeID]int
	// Needs is the additional free space with which they would fit, largest first.
	Needs []Need
}

// Need is the free space that a node lacks.
type Need struct {
	Node  string
	Bytes uint64
}

func (s *Shortfall) String() string {
	const named = 5
	var total uint64
	var nodes []string
	for i, n := range s.Needs {
		if total += n.Bytes; i < named {
			nodes = append(nodes, n.Node+" "+humanize.Bytes(n.Bytes))
		} else if i == named {
			nodes = append(nodes, "and "+humanize.Count(len(s.Needs)-named, "more node"))
		}
	}
	return fmt.Sprintf("not enough disk space for %s: about %s more must be free (%s)",
		humanize.GroupedCount(s.Replicas, "replica"), humanize.Bytes(total), strings.Join(nodes, ", "))
}
