package rangefeed

import (
	"maps"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/watch"
)

// A node can be fed by another one although it has a follower of the range: it prefers the leader (see prefersLeader), or
// got its replica later. Each event then crosses the network twice, and its previous version once more. That is cheaper
// than announcing each commit to the follower only while the batches are small. A range with large ones is bulky, and
// its feed moves to the local replica.

// Each batch has an allowance of bulkyBytes/bulkyBatches. A feed moves once its batches have exceeded their allowances by
// bulkyBytes in total.
var bulkyBytes = threshold.New("rangefeed.bulkyBytes", 256<<10, 128)

const (
	bulkyBatches = 128
	// bulkyFor is how long a range stays bulky without a local feed.
	bulkyFor = time.Minute
)

// weigh records a batch that a feed has received. Calls must not overlap.
func (f *remoteFeed) weigh(events []*watch.Event) {
	most := int64(bulkyBytes.Get())
	excess := f.excess.Load() - most/bulkyBatches
	for _, ev := range events {
		if excess += int64(eventSize(ev)); ev.Prev != nil {
			excess += int64(len(ev.Prev.Value))
		}
	}
	f.excess.Store(min(max(excess, 0), 2*most))
}

// redundant reports whether a feed carries many bytes that the local replica could serve. It marks the range as bulky,
// so that the next subscription is local.
func (s *Source) redundant(f *remoteFeed, d *ids.Descriptor) bool {
	if f.excess.Load() < int64(bulkyBytes.Get()) || !rangeclient.Readable(d, s.self) {
		return false
	}
	s.mu.Lock()
	s.mu.bulky[d.ID] = time.Now()
	s.mu.Unlock()
	return s.serves(d)
}

func (s *Source) isBulky(id ids.RangeID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, bulky := s.mu.bulky[id]
	return bulky
}

// expireBulkyLocked forgets the ranges that are no longer watched here.
func (s *Source) expireBulkyLocked(now time.Time) {
	if len(s.mu.bulky) == 0 {
		return
	}
	for f := range s.mu.local {
		if _, bulky := s.mu.bulky[f.id]; bulky {
			s.mu.bulky[f.id] = now
		}
	}
	maps.DeleteFunc(s.mu.bulky, func(_ ids.RangeID, seen time.Time) bool { return now.Sub(seen) > bulkyFor })
}
