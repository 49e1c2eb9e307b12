package snapshot

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/diskio"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A snapshot is staged beside the replica that it replaces, so the disk must hold both. The receiver admits what fits
// by the sender's estimate. That may be too low or missing, so it also watches the free space while it receives.

// smallBytes always fit, because the engine's own log writes as much at any time.
var smallBytes = threshold.New("snapshot.smallBytes", 1<<20, 64)

// crampedAfter is how long a replica's snapshots must not fit before it is given up. Compactions may free space
// meanwhile. A rejection is forgotten if no other follows within that time.
const crampedAfter = time.Minute

// Senders match on these texts.
var (
	errNoSpace     = errors.New("too little disk space")
	errTooMany     = errors.New("too many incoming snapshots, try later")
	errOverlapping = errors.New("an overlapping snapshot is being received")
)

// LacksSpace reports whether a snapshot has failed because it does not fit on its receiver's disk.
func LacksSpace(err error) bool { return strings.Contains(err.Error(), errNoSpace.Error()) }

// Busy reports whether a snapshot has failed only because its receiver has to finish others first.
func Busy(err error) bool {
	return strings.Contains(err.Error(), errTooMany.Error()) || strings.Contains(err.Error(), errOverlapping.Error())
}

// rejection is a series of snapshots for one replica that did not fit.
type rejection struct {
	replica     ids.ReplicaID
	first, last time.Time
	misjudged   bool // the last one was admitted, so its estimate was too low
}

// claimSpace admits a snapshot if it fits beside those that were admitted earlier.
func (r *Receiver) claimSpace(in *incoming) error {
	free, capacity, err := r.env.Engine.DiskFree()
	if err != nil || capacity == 0 {
		return nil // unknown
	}
	spare, size, small := diskio.Spare(free, capacity), in.header.Bytes, int64(smallBytes.Get())
	in.freeMin = max(free-uint64(spare), uint64(2*small)) / 2
	if size <= small {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var claimed int64
	for _, other := range r.mu.incoming {
		claimed += other.claimed
	}
	// The others may already have staged what they have claimed, and free as much when they replace their replicas.
	if size > spare+claimed {
		return fmt.Errorf("%w: the snapshot needs about %s, and %s can be spared",
			errNoSpace, humanize.Bytes(uint64(size)), humanize.Bytes(uint64(spare)))
	}
	if size > spare-claimed {
		return errTooMany
	}
	in.claimed = size
	return nil
}

// checkSpace fails if a snapshot is about to fill the disk.
func (r *Receiver) checkSpace(in *incoming, received int64) error {
	if received <= int64(smallBytes.Get()) {
		return nil
	}
	if free, capacity, err := r.env.Engine.DiskFree(); err == nil && capacity > 0 && free < in.freeMin {
		return fmt.Errorf("%w: only %s is free after %s of the snapshot", errNoSpace, humanize.Bytes(free), humanize.Bytes(uint64(received)))
	}
	return nil
}

// noteSpaceLocked records the result of a snapshot, and reports whether it starts a series of rejections.
func (r *Receiver) noteSpaceLocked(in *incoming, err error) (first bool) {
	h := &in.header
	id, now := h.State.Descriptor.ID, time.Now()
	if !errors.Is(err, errNoSpace) {
		delete(r.mu.rejected, id)
		return false
	}
	series := r.mu.rejected[id]
	if first = series.replica != h.To; first {
		series = rejection{replica: h.To, first: now}
	}
	series.last, series.misjudged = now, in.claimed > 0
	r.mu.rejected[id] = series
	return first
}

// forgetRejectionsLocked ends the series whose senders have stopped retrying.
func (r *Receiver) forgetRejectionsLocked() {
	maps.DeleteFunc(r.mu.rejected, func(id ids.RangeID, series rejection) bool {
		return r.mu.incoming[id] == nil && time.Since(series.last) > crampedAfter
	})
}

// Cramped returns the replicas whose snapshots have not fitted on the disk for a minute.
func (r *Receiver) Cramped() map[ids.RangeID]ids.ReplicaID {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetRejectionsLocked()
	cramped := map[ids.RangeID]ids.ReplicaID{}
	for id, series := range r.mu.rejected {
		// A replica whose snapshot has been admitted after all gets the time to receive it. But if the estimate is too
		// low, every retry is admitted, and one is nearly always in flight.
		admitted := r.mu.incoming[id] != nil && r.mu.incoming[id].claimed > 0 && !series.misjudged
		if series.last.Sub(series.first) >= crampedAfter && !admitted {
			cramped[id] = series.replica
		}
	}
	return cramped
}
