package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/diskio"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A snapshot is staged beside the replica that it replaces, so the disk must hold both. The receiver admits what fits
// by the sender's estimate. That may be too low or missing, so it also watches the free space while it receives.
//
// A snapshot leaves the disk's reserve free, because a node without it rejects puts. But a range without quorum serves
// nothing at all, so the snapshot that would restore it leaves only what the engine needs to keep running.

// smallBytes always fit, because the engine's own log writes as much at any time.
var smallBytes = threshold.New("snapshot.smallBytes", 1<<20, 64)

// crampedAfter is how long a replica's snapshots must not fit before it is given up. Compactions may free space
// meanwhile. A rejection is forgotten if no other follows within that time.
const crampedAfter = time.Minute

// freeEvery limits how often rejections make the engine free its garbage. They may come several times a second.
const freeEvery = crampedAfter / 4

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
	index       uint64 // of the last one
	lacks       int64
	misjudged   bool // the last one was admitted, so its estimate was too low
}

// claimSpace admits a snapshot if it fits beside those that were admitted earlier.
func (r *Receiver) claimSpace(in *incoming) error {
	free, capacity, err := r.env.Engine.DiskFree()
	if err != nil || capacity == 0 {
		return nil // unknown
	}
	spare, size, small := diskio.Spare(free, capacity), in.header.Bytes, int64(smallBytes.Get())
	keep := int64(diskio.Reserve(capacity))
	in.freeMin = max(free-uint64(spare), uint64(2*small)) / 2
	if in.header.ForQuorum {
		keep = min(keep, r.env.Engine.IO.WorkingBytes)
		spare = max(spare, int64(free)-keep)
		in.freeMin = min(in.freeMin, uint64(keep)) // not halved, because the engine may stop with less
	}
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
		in.lacks = size + keep - int64(free)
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
		// Twice freeMin has to stay free; see claimSpace. If the estimate was too low, the rest is unknown.
		in.lacks = int64(2*in.freeMin-free) + max(in.header.Bytes-received, 0)
		return fmt.Errorf("%w: only %s is free after %s of the snapshot", errNoSpace, humanize.Bytes(free), humanize.Bytes(uint64(received)))
	}
	return nil
}

// freeGarbage starts a defragmentation, which may provide the space that a snapshot lacks. By itself, the engine lets
// garbage take half of the spare space.
func (r *Receiver) freeGarbage() {
	r.mu.Lock()
	due := time.Since(r.mu.freedAt) >= freeEvery
	if due {
		r.mu.freedAt = time.Now()
	}
	r.mu.Unlock()
	if due {
		noWait, cancel := context.WithCancel(context.Background())
		cancel()
		_ = r.env.Engine.Compact(noWait) // the work continues, and the sender's retries find the space
	}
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
	series.last = now
	series.misjudged = in.claimed > 0
	series.index = h.State.Applied.Index
	series.lacks = in.lacks
	r.mu.rejected[id] = series
	return first
}

// forgetRejectionsLocked ends the series whose senders have stopped retrying.
func (r *Receiver) forgetRejectionsLocked() {
	maps.DeleteFunc(r.mu.rejected, func(id ids.RangeID, series rejection) bool {
		return r.mu.incoming[id] == nil && time.Since(series.last) > crampedAfter
	})
}

// A Refusal describes a replica whose snapshots do not fit on the disk.
type Refusal struct {
	Range   ids.RangeID
	Replica ids.ReplicaID
	// Index is the last entry of the latest snapshot, and LacksBytes about how much more space that needed.
	Index      uint64
	LacksBytes int64
	// For is the time between the first and the latest rejection.
	For time.Duration
}

// Lasting reports whether the replica should be given up.
func (r Refusal) Lasting() bool { return r.For >= crampedAfter }

// Refusals returns the replicas whose latest snapshots did not fit, by range.
func (r *Receiver) Refusals() (all []Refusal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetRejectionsLocked()
	for id, series := range r.mu.rejected {
		// A replica whose snapshot has been admitted after all gets the time to receive it. But if the estimate is too
		// low, every retry is admitted, and one is nearly always in flight.
		admitted := r.mu.incoming[id] != nil && r.mu.incoming[id].claimed > 0 && !series.misjudged
		if !admitted {
			all = append(all, Refusal{
				Range: id, Replica: series.replica, Index: series.index, LacksBytes: series.lacks, For: series.last.Sub(series.first),
			})
		}
	}
	slices.SortFunc(all, func(a, b Refusal) int { return cmp.Compare(a.Range, b.Range) })
	return all
}
