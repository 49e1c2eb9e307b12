package agent

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// splitSearch is a request to find the split key of a range. That may read the range, so reports do not wait for it.
type splitSearch struct {
	id   ids.RangeID
	size rangegroup.DataSize // at the time of the request; it shows whether another search has run since
}

// splitSearchesMax limits the queued requests. A later report repeats one that was dropped.
const splitSearchesMax = 1024

func (a *Agent) runSplitSearches(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case s := <-a.searches:
			a.searchSplit(s)
		}
	}
}

// searchSplit serves a request, unless an earlier one for the same replica has made it unnecessary.
func (a *Agent) searchSplit(s splitSearch) {
	if now := a.ranges.DataSize(s.id); now.Added < s.size.Added || now.Keys != s.size.Keys {
		return
	}
	if _, err := a.ranges.FindSplitKey(s.id); err != nil {
		a.log.Debug("failed to find a split key", zap.Uint64("range", uint64(s.id)), zap.Error(err))
	}
}

// splitKey returns the key at which a range can be split for its size or its leases, or nil. It requests a search
// if the last one is missing or outdated.
func (r *reporter) splitKey(s *rangegroup.Status, size rangegroup.DataSize) []byte {
	limit := r.splitBytes
	if s.LeasedBytes > balancer.LeasedBytesMax { // a larger splitBytes must not slow down elections
		limit = min(limit, uint64(setting.SplitBytes.Default))
	}
	// History counts only against a higher limit, because the next compaction usually removes it.
	exceeds := func(bytes uint64) bool {
		return bytes > size.History+limit || bytes > balancer.HistoryFactor*limit
	}
	// The bytes written since the last search may have overwritten keys or added new ones. Up to a quarter of the split
	// size is assumed to be growth; the rest counts towards a split only after another search.
	unscanned := size.Added - min(size.Added, limit/4)
	large, due := exceeds(size.Bytes), exceeds(size.Bytes-min(size.Bytes, unscanned))
	outdated := large && (unscanned > 0 || !size.Measured)
	if ids.SystemSpan.Covers(s.Descriptor.Span) { // its records are not versioned, so their size is not tracked
		most := int64(balancer.SplitLeases(r.splitLoad))
		due = due || s.Leases > most && size.Keys > most*3/4
		outdated = !size.Measured || max(s.Leases-size.Keys, size.Keys-s.Leases) > size.Keys/4
	}
	if outdated {
		select {
		case r.a.searches <- splitSearch{s.Descriptor.ID, size}:
		default:
		}
	}
	if !due {
		return nil
	}
	return size.Middle
}
