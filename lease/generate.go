package lease

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Generated IDs are uniformly distributed, so they spread over the lease ranges. But independent IDs would give
// each range a tiny batch of grants. So consecutive IDs form a run: they share their high bits, and therefore
// almost always their range.
const (
	runLength = 256
	runTime   = 20 * time.Millisecond
	runMask   = 1<<47 - 1 // the bits that vary within a run
	// runDraws limits the search for a range with quorum.
	runDraws = 16
)

// generator chooses lease IDs.
type generator struct {
	mu    sync.Mutex
	base  int64     // guarded by mu
	left  int       // guarded by mu: IDs left in the run
	until time.Time // guarded by mu: the end of the run
}

// next returns a random positive ID, preferably outside the ranges for which avoid returns true.
func (g *generator) next(avoid func(id int64) bool) int64 {
	g.mu.Lock()
	base, running := g.base, g.left > 0 && time.Now().Before(g.until)
	g.left--
	g.mu.Unlock()
	if !running {
		base = drawRun(avoid)
		g.mu.Lock()
		g.base, g.left, g.until = base, runLength-1, time.Now().Add(runTime)
		g.mu.Unlock()
	}
	return base + 1 + rand.Int64N(runMask)
}

// drawRun returns the high bits of a new run.
func drawRun(avoid func(id int64) bool) (base int64) {
	for range runDraws {
		if base = rand.Int64N(math.MaxInt64) &^ runMask; !avoid(base) {
			break
		}
	}
	return base
}

// unavailable reports whether the range of a lease seems to be stuck.
func (s *Service) unavailable(ctx context.Context, id int64) bool {
	ds, err := s.records.Locate(ctx, ids.LeaseRecordSpan(id))
	return err == nil && slices.ContainsFunc(ds, s.cfg.Breakers.Suspect) // the grant reports the error
}
