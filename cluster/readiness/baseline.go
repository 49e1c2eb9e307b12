package readiness

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const noBaseline = "the cluster has not finalized an earlier upgrade, so this node serves no clients"

// AwaitBaseline waits until the cluster has the features that request paths assume. It returns false if ctx ends first.
// Call it once, after the node has heard from a sequencer, and before it serves clients.
//
// A sequencer of this release has enabled the baseline, so only one of the previous release makes a node wait. The node
// keeps voting and replicating meanwhile, so the cluster loses no fault tolerance.
func (g *Gate) AwaitBaseline(ctx context.Context, cfg Config) bool {
	defer cfg.Problems.Set(problem.NoBaseline.Name)
	var logged time.Time
	for {
		err := requireBaseline(ctx, cfg.Placement)
		if err == nil {
			g.lacksBaseline.Store(false)
			return true
		}
		pause := pollMin
		if status.Code(err) == codes.FailedPrecondition {
			if !g.lacksBaseline.Swap(true) {
				// The node may have won an election before it knew. It tries only once, because a transfer to
				// another waiting node fails, and stalls the range meanwhile.
				cfg.Node.HandOver()
			}
			g.reason.Store(noBaseline + ": " + problem.NoBaseline.Remedy)
			cfg.Problems.Set(problem.NoBaseline.Name, problem.NoBaseline.New(noBaseline))
			if time.Since(logged) >= reportAfter {
				logged = time.Now()
				cfg.Logger.Warn(noBaseline, zap.String("remedy", problem.NoBaseline.Remedy))
			}
			pause = pollMax
		}
		if !clock.Sleep(ctx, pause) {
			return false
		}
	}
}

func requireBaseline(ctx context.Context, p Placement) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return p.RequireFeatures(ctx, catalog.Baseline()...)
}

// LacksBaseline reports whether AwaitBaseline has found that the cluster lacks the baseline, and still waits. The node
// should then lead no data range.
func (g *Gate) LacksBaseline() bool { return g.lacksBaseline.Load() }
