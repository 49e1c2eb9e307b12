package pipeline

import (
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/prefetch"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

const (
	retryPauseDefault        = 10 * time.Millisecond
	cleanupDelayDefault      = 2 * time.Millisecond
	spanDeletionPauseDefault = 1.5 // leaves most of the time to other work
)

var (
	leaseKeysDefault         = threshold.New("pipeline.leaseKeysDefault", 1024, 2)
	spanDeletionPieceDefault = threshold.New("pipeline.spanDeletionPieceDefault", 1024, 2) // a few milliseconds of work
)

// Deps is what the pipelines of one node share.
type Deps struct {
	Engine       *storage.Engine
	Disk         prefetch.Disk // of Engine
	Sequencer    Sequencer
	Clock        clock.Clock
	Metrics      *Metrics
	Logger       *zap.Logger
	Now          func() time.Time
	After        func(d time.Duration, f func()) // calls f once after d, unless the node stops
	Transactions Transactions                    // nil: only a transaction's coordinator ends its locks
	Leases       Leases                          // nil in an offline host: no lease exists
	Quotas       *quota.Table                    // nil: there are none
	Memory       *budget.Broker                  // for large responses; nil: no limit
	Pace         *pace.Meter                     // nil: only BatchMin decides when a batch begins

	BatchMin   BatchMin
	RetryPause time.Duration // after a rejected exchange or append
	// CleanupDelay is how long a Resolve or Forget waits to share its log entry with another request. It does not wait
	// if a request is waiting for a lock or for a transaction's outcome. In a busy range it may wait longer: see
	// cleanup.go.
	CleanupDelay  time.Duration
	DeletionPiece int64 // keys of a span that the first entry deletes; later ones may grow
	// DeletionPause is the pause after each piece of a span deletion, as a multiple of the time that the piece kept
	// the worker busy. With 0, pieces are not paced.
	DeletionPause float64
	LeaseKeys     int // keys of a lease that are locked and deleted one by one

	readSerial atomic.Uint64
	deletions  participant.DeletionPacer
}

// NewDeps returns the dependencies with the default limits.
func NewDeps(e *storage.Engine, s Sequencer, c clock.Clock, m *Metrics, after func(time.Duration, func())) *Deps {
	return &Deps{
		Engine: e, Sequencer: s, Clock: c, Metrics: m, Now: time.Now, After: after, BatchMin: defaultBatchMin,
		DeletionPiece: int64(spanDeletionPieceDefault.Get()), LeaseKeys: leaseKeysDefault.Get(), RetryPause: retryPauseDefault,
		CleanupDelay: cleanupDelayDefault, DeletionPause: spanDeletionPauseDefault, Pace: s.Pace(),
		Logger: zap.NewNop(), Disk: prefetch.DiskOf(e),
	}
}

func (d *Deps) nextReadContext() string { return strconv.FormatUint(d.readSerial.Add(1), 36) }
