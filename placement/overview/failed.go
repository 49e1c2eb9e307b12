package overview

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/inventory"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The kinds of problems for failed replicas on live nodes.
const (
	kindStopped = "replica-stopped"
	kindMissing = "replica-missing"
)

// failedReplicas counts a node's failed replicas of one kind, and lists the first few.
type failedReplicas struct {
	ranges []uint64
	total  int
	since  time.Duration
}

func (h *holding) addFailure(id ids.RangeID, f inventory.Failure) {
	of := &h.missing
	if f.Stopped {
		of = &h.stopped
	}
	if of.total++; of.total <= rangesNamed {
		of.ranges = append(of.ranges, uint64(id))
	}
	of.since = max(of.since, f.For)
}

// failed adds the problems of a node's stopped and missing replicas.
func (p *problems) failed(node ids.NodeID) {
	add := func(kind, what, remedy string, of failedReplicas) {
		if of.total == 0 {
			return
		}
		if p.Cluster.Settings.Paused[balancer.Repair] {
			remedy = resumeRemedy
		}
		ranges := "range"
		if of.total > 1 {
			ranges = "ranges"
		}
		p.add(kind, &pontoonpb.Problem{
			Text:   fmt.Sprintf("%s has %s: %s %s", p.name(node), humanize.GroupedCount(of.total, what), ranges, some(of.ranges, of.total)),
			Remedy: remedy, Node: uint64(node), Ranges: of.ranges, RangesTotal: uint32(of.total), SinceMs: of.since.Milliseconds(),
		})
	}
	add(kindStopped, "stopped replica", "see the node's log for the cause; a range with quorum replaces its replica automatically",
		p.held[node].stopped)
	add(kindMissing, "missing replica", "", p.held[node].missing)
}
