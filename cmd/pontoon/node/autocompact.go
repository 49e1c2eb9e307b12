package node

import (
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/compactor"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The values of AutoCompaction.Mode.
const (
	CompactPeriodic = "periodic"
	CompactRevision = "revision"
)

// AutoCompaction says how much history the cluster keeps when it compacts automatically, until an operator sets the
// retention. The zero value keeps everything.
type AutoCompaction struct {
	Mode string // CompactPeriodic or CompactRevision
	// Period is how long history is kept, Revisions how many revisions of it are kept. The field that Mode
	// does not name is 0.
	Period    time.Duration
	Revisions int64
	// Never keeps this node from compacting even if the cluster has a retention. It is for nodes that run on copies, for a salvage.
	Never bool
}

// ParseAutoCompaction reads etcd's two flags. A plain number is hours or revisions, depending on the mode;
// any other text is a duration.
func ParseAutoCompaction(mode, retention string) (a AutoCompaction, err error) {
	if mode != CompactPeriodic && mode != CompactRevision {
		return a, invalid("auto-compaction-mode", "is %q", mode).Fix("use periodic or revision")
	}
	a.Mode = mode
	n, err := strconv.ParseInt(retention, 10, 64)
	switch {
	case retention == "":
	case err == nil && n >= 0 && mode == CompactRevision:
		a.Revisions = n
	case err == nil && n >= 0 && n <= int64(100*365*24):
		a.Period = time.Duration(n) * time.Hour
	case mode == CompactRevision:
		return a, invalid("auto-compaction-retention", "invalid number of revisions %q", retention).
			Fix("expected a number such as 10000")
	default:
		if a.Period, err = time.ParseDuration(retention); err != nil || a.Period < 0 {
			return a, invalid("auto-compaction-retention", "invalid duration %q", retention).
				Fix("expected a duration such as 8h or 30m, or a number of hours")
		}
	}
	return a, nil
}

func (a AutoCompaction) policy() setting.RetentionPolicy {
	return setting.RetentionPolicy{Period: a.Period, Revisions: a.Revisions}
}

func newCompactor(n *Node) *compactor.Compactor {
	return compactor.New(compactor.Config{
		Flags: n.cfg.AutoCompaction.policy(), Node: n.id.Node, Placement: n.client, Store: n.data, Logger: n.log,
	})
}

// noteCompaction is called at the start, and for each compaction of which the node learns.
func (f *frontend) noteCompaction(ids.Revision) { f.compactedAt.Store(new(f.n.wall.Own())) }

func (f *frontend) upkeep(now time.Time) overview.Upkeep {
	return overview.Upkeep{
		Now: now, Uncompacted: f.n.wall.Own().Sub(*f.compactedAt.Load()),
		RevisionAt: func(t time.Time) ids.Revision { return f.pieces.keeper.MomentAt(t).Revision },
	}
}
