package node

import (
	"context"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/compactor"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// The values of AutoCompaction.Mode.
const (
	CompactPeriodic = "periodic"
	CompactRevision = "revision"
)

// AutoCompaction says how much history the cluster keeps when it compacts automatically. The zero value keeps
// everything.
type AutoCompaction struct {
	Mode string // CompactPeriodic or CompactRevision
	// Period is how long history is kept, Revisions how many revisions of it are kept. The field that Mode
	// does not name is 0.
	Period    time.Duration
	Revisions int64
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

// Enabled reports whether the cluster compacts automatically.
func (a AutoCompaction) Enabled() bool { return a.Period > 0 || a.Revisions > 0 }

// newCompactor returns the automatic compaction; nil: there is none.
func (f *frontend) newCompactor() *compactor.Compactor {
	n, a := f.n, f.n.cfg.AutoCompaction
	if !a.Enabled() {
		return nil
	}
	return compactor.New(compactor.Config{
		Period: a.Period, Revisions: a.Revisions,
		Node: n.id.Node, Sequencer: n.client, Store: n.data, Logger: n.log.With(zap.String("mode", a.Mode)),
		Compact: func(ctx context.Context, rev ids.Revision) error {
			_, err := n.KV().Compact(ctx, &pb.CompactionRequest{Revision: int64(rev)})
			return err
		},
	})
}

// runAutoCompaction compacts the cluster while this node is the sequencer's.
func (f *frontend) runAutoCompaction(ctx context.Context) {
	if c := f.compactor; c != nil {
		c.Run(ctx)
	}
}
