package agent

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

// scan is a request to read a replica, to learn its size and split key. That can take seconds, so reports do not wait
// for it.
type scan struct {
	id ids.RangeID
	// These come from the size estimate that triggered the request. They show whether another scan has run since.
	added    uint64
	keys     int64
	measured bool
}

// scans has a queue for each priority. If a queue is full, a later report retries the request.
type scans struct {
	splits    chan scan // ranges led here that may need a split
	leaders   chan scan // other ranges led here
	followers chan scan // so that their size is known when they begin to lead
}

const (
	scansMax = 4096
	// scanRest is the pause after a scan, as a multiple of its duration. After a restart, all data is read.
	scanRest = 4
)

func newScans() scans {
	return scans{make(chan scan, scansMax), make(chan scan, scansMax), make(chan scan, scansMax)}
}

func request(queue chan<- scan, id ids.RangeID, size rangegroup.DataSize) {
	select {
	case queue <- scan{id, size.Added, size.Keys, size.Measured}:
	default:
	}
}

// runScans reads one replica at a time, the most urgent first. It rests in between, unless a split is waiting.
func (a *Agent) runScans(ctx context.Context) {
	q, sweep := &a.scans, time.NewTimer(reportEvery)
	defer sweep.Stop()
	for ctx.Err() == nil {
		leaders, followers := q.leaders, q.followers
		if len(q.splits) > 0 {
			leaders, followers = nil, nil
		} else if len(q.leaders) > 0 {
			followers = nil
		}
		var s scan
		select {
		case <-ctx.Done():
			return
		case <-sweep.C:
			a.requestFollowers()
			sweep.Reset(wholeEvery * reportEvery)
			continue
		case s = <-q.splits:
		case s = <-leaders:
		case s = <-followers:
		}
		began := time.Now()
		a.scan(s)
		if took := time.Since(began); took > time.Millisecond && len(q.splits) == 0 {
			clock.Sleep(ctx, scanRest*took)
		}
	}
}

// scan serves a request, unless an earlier one for the same replica has made it unnecessary.
func (a *Agent) scan(s scan) {
	now := a.ranges.DataSize(s.id)
	if now.Measured && (!s.measured || now.Added < s.added || now.Keys != s.keys) {
		return
	}
	if _, err := a.ranges.FindSplitKey(s.id); err != nil {
		a.log.Debug("failed to measure a range", zap.Uint64("range", uint64(s.id)), zap.Error(err))
	}
}

// requestFollowers requests scans of the replicas whose size is unknown.
func (a *Agent) requestFollowers() {
	for _, s := range a.ranges.Statuses() {
		if size := a.ranges.DataSize(s.Descriptor.ID); !size.Measured {
			request(a.scans.followers, s.Descriptor.ID, size)
		}
	}
}

// splitKey returns the key at which a range should be split for its size or its leases, or nil. It requests a scan if
// the last one is missing or outdated.
func (r *reporter) splitKey(s *rangegroup.Status, size rangegroup.DataSize) []byte {
	// History counts only against a higher limit, because the next compaction usually removes it.
	exceeds := func(bytes uint64) bool {
		return bytes > size.History+r.splitBytes || bytes > balancer.HistoryFactor*r.splitBytes
	}
	// The bytes written since the last scan may have overwritten keys or added new ones. Up to a quarter of the split
	// size is assumed to be growth; the rest counts towards a split only after another scan.
	unscanned := size.Added - min(size.Added, r.splitBytes/4)
	large, due := exceeds(size.Bytes), exceeds(size.Bytes-min(size.Bytes, unscanned))
	outdated := large && unscanned > 0
	if ids.SystemSpan.Covers(s.Descriptor.Span) { // its records are not versioned, so their size is not tracked
		most := int64(balancer.SplitLeases(r.splitLoad))
		large, due = large || s.Leases > most, due || s.Leases > most && size.Keys > most*3/4
		outdated = max(s.Leases-size.Keys, size.Keys-s.Leases) > size.Keys/4
	}
	switch {
	case size.Measured && !outdated:
	case large:
		request(r.a.scans.splits, s.Descriptor.ID, size)
	default:
		request(r.a.scans.leaders, s.Descriptor.ID, size)
	}
	if !due {
		return nil
	}
	return size.Middle
}
