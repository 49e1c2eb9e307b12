package adopt

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestCutKeepsHistory: a cut compacts the destination once the history below the base revision is old enough, and no later.
func TestCutKeepsHistory(t *testing.T) {
	const keep = 3 * time.Minute
	const slack = time.Minute
	for _, age := range []time.Duration{0, keep} {
		following(t, func(w *world, _ *fake) {
			time.Sleep(age)
			var compactedAt time.Time
			w.before = func(_ link, req any) error {
				if _, compacts := req.(*pb.CompactionRequest); compacts {
					compactedAt = time.Now()
				}
				return nil
			}
			options := stopSource
			options.KeepHistory = keep
			w.must(w.cut(unlimited, options))
			if kept := compactedAt.Sub(w.raised); kept < keep || kept > keep+slack {
				w.failf("a cut after %v kept the history for %v, want %v", age, kept, keep)
			}
		})
	}
}
