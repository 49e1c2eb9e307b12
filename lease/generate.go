package lease

import (
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/optional"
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

// next returns a random positive ID.
func (g *generator) next(ctx context.Context, records Records) int64 {
	g.mu.Lock()
	base, running := g.base, g.left > 0 && time.Now().Before(g.until)
	g.left--
	g.mu.Unlock()
	if !running {
		base = drawRun(ctx, records)
		g.mu.Lock()
		g.base, g.left, g.until = base, runLength-1, time.Now().Add(runTime)
		g.mu.Unlock()
	}
	return base + 1 + rand.Int64N(runMask)
}

// drawRun returns the high bits of a new run, preferably in a range that has quorum.
func drawRun(ctx context.Context, records Records) (base int64) {
	for range runDraws {
		if base = rand.Int64N(math.MaxInt64) &^ runMask; !unavailable(ctx, records, base) {
			break
		}
	}
	return base
}

// unavailable reports whether the range of a lease is known to lack quorum.
func unavailable(ctx context.Context, records Records, id int64) bool {
	if _, ok := records.(optional.Liveness); !ok {
		return false
	}
	ds, err := records.Locate(ctx, ids.LeaseRecordSpan(id))
	return err == nil && lacksQuorum(records, ds[0]) // the grant reports the error
}

// lacksQuorum reports whether most voters of a range are known to be unreachable.
func lacksQuorum(records Records, d *ids.Descriptor) bool {
	nodes, ok := records.(optional.Liveness)
	if !ok {
		return false
	}
	alive := 0
	for _, r := range d.Replicas {
		if !r.Learner && !r.Leaving && nodes.Alive(r.Node) {
			alive++
		}
	}
	return 2*alive <= d.Voters()
}
