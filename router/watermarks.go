package router

import (
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup"
)

// watermarks record what clients of this node may have seen, so that later reads do not go back behind it.
type watermarks struct {
	revision atomic.Int64 // the greatest revision in the header of any response
	floor    atomic.Int64 // the greatest compaction floor on which a response was based

	connectedBy atomic.Pointer[time.Time] // when a restarted node should have reached its peers; see connectTimeouts
}

// fresh reports whether a serializable read may use a local claim without asking the leader. The claim must
// be recent, and not older than what clients of this node have seen.
func (w *watermarks) fresh(claim rangegroup.Claim, ok bool) bool {
	return ok && time.Since(claim.At) < freshFor && int64(claim.Revision) >= w.revision.Load() &&
		max(int64(claim.Floor), 0) >= w.floor.Load()
}

// raise sets a to r, unless a is greater.
func raise(a *atomic.Int64, r int64) {
	for {
		old := a.Load()
		if r <= old || a.CompareAndSwap(old, r) {
			return
		}
	}
}
