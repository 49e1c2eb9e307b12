package snapshot

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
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
// meanwhile. A rejection is forgotten if the sender does not retry within that time.
const crampedAfter = time.Minute

// freeEvery is the pause between the defragmentations that rejections start. They may come several times a second.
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

// rejection is a series of snapshots or replays for one replica that did not fit.
type rejection struct {
	replica     ids.ReplicaID
	first, last time.Time
	retried     time.Time // the last attempt, even if that had to wait, or failed for another reason
	index       uint64    // of the last one
	lacks       int64
	misjudged   bool // the last one was admitted, so its estimate was too low
}

// room is the disk's space from the view of one snapshot or replay.
type room struct {
	free    int64
	spare   int64 // what it may take
	keep    int64 // what it should leave free
	working int64 // what the engine needs to keep running

	forQuorum bool
}

// diskFree measures the disk for a snapshot or replay. A range without quorum cannot delete its keys either, so it may take
// the space that is reserved for that.
func (r *Receiver) diskFree(forQuorum bool) (free, capacity uint64, err error) {
	if forQuorum {
		return r.env.Engine.FileSystemFree()
	}
	return r.env.Engine.DiskFree()
}

func (r *Receiver) roomFor(free, capacity uint64, forQuorum bool) room {
	reserve := int64(diskio.Reserve(capacity))
	disk := room{
		free:    int64(free),
		spare:   diskio.Spare(free, capacity),
		keep:    reserve,
		working: min(reserve, r.env.Engine.IO.WorkingBytes),
	}
	if forQuorum {
		disk.forQuorum = true
		disk.keep = disk.working
		disk.spare = max(disk.spare, disk.free-disk.keep)
	}
	return disk
}

// lacks returns how much has to be freed for something that does not fit.
func (r room) lacks(bytes int64) int64 { return bytes + r.keep - r.free }

// claimSpace admits a snapshot if it fits beside the snapshots and replays that were admitted earlier.
func (r *Receiver) claimSpace(in *incoming) error {
	free, capacity, err := r.diskFree(in.header.ForQuorum)
	if err != nil || capacity == 0 {
		return nil // unknown
	}
	disk := r.roomFor(free, capacity, in.header.ForQuorum)
	unspared := free - uint64(diskio.Spare(free, capacity))
	in.freeMin = max(unspared/2, uint64(smallBytes.Get()))
	if in.header.ForQuorum {
		in.freeMin = min(in.freeMin, uint64(disk.keep)) // not halved, because the engine may stop with less
	}
	size := in.header.Bytes
	if Small(size) {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.fitLocked(size, disk) {
	case Refused:
		in.lacks = disk.lacks(size)
		return fmt.Errorf("%w: the snapshot needs about %s, and %s can be spared",
			errNoSpace, humanize.Bytes(uint64(size)), humanize.Bytes(uint64(disk.spare)))
	case Queued:
		return errTooMany
	}
	in.claimed = size
	return nil
}

// fitLocked decides whether a new snapshot or replay fits beside the others.
//
// A follower that is slower than its leader never ends its replay. So a range without quorum does not wait for the
// replays of ranges that have one: they lose their claims, and queue again.
func (r *Receiver) fitLocked(bytes int64, disk room) Admission {
	claimed := r.claimsLocked()
	unclaimed := disk.spare - claimed.all
	switch {
	case bytes <= unclaimed:
		return Admitted
	case disk.forQuorum && bytes <= unclaimed+claimed.revocable:
		maps.DeleteFunc(r.mu.replays, func(_ ids.RangeID, claim replayClaim) bool { return !claim.forQuorum })
		return Admitted
	case bytes <= disk.spare+claimed.ending:
		return Queued // the others may already have stored what they have claimed, and free as much when they end
	}
	return Refused
}

// claims sums up the space of the admitted snapshots and replays.
type claims struct {
	all       int64
	revocable int64 // of replays that quorum does not depend on
	ending    int64 // of those that can be expected to end, which excludes replays older than crampedAfter
}

// claimsLocked drops the claims of replays that have ended, and adds up all others.
func (r *Receiver) claimsLocked() (sum claims) {
	for _, in := range r.mu.incoming {
		sum.all += in.claimed
		sum.ending += in.claimed
	}
	now := time.Now()
	maps.DeleteFunc(r.mu.replays, func(_ ids.RangeID, claim replayClaim) bool { return claim.expired(now) })
	for _, claim := range r.mu.replays {
		sum.all += claim.bytes
		if !claim.forQuorum {
			sum.revocable += claim.bytes
		}
		if now.Sub(claim.began) < crampedAfter {
			sum.ending += claim.bytes
		}
	}
	return sum
}

// checkSpace fails if a snapshot is about to fill the disk. received includes the chunk, which is not written yet.
func (r *Receiver) checkSpace(in *incoming, received int64, chunkBytes int) error {
	if Small(received) {
		return nil
	}
	least := max(in.freeMin, uint64(chunkBytes))
	if free, capacity, err := r.diskFree(in.header.ForQuorum); err == nil && capacity > 0 && free < least {
		// Twice freeMin has to stay free; see claimSpace. If the estimate was too low, the rest is unknown.
		in.lacks = int64(in.freeMin+least-free) + max(in.header.Bytes-received, 0)
		return fmt.Errorf("%w: only %s is free after %s of the snapshot", errNoSpace, humanize.Bytes(free), humanize.Bytes(uint64(received)))
	}
	return nil
}

// freeGarbageLocked starts a defragmentation, which may provide the space that a replica lacks. By itself, the engine
// lets garbage take half of the spare space.
//
// A defragmentation takes space while it runs, which can make a retry fail. So it is followed by a pause, and none
// starts beside an admitted snapshot. A retry that begins in the pause then has the disk to itself.
func (r *Receiver) freeGarbageLocked() {
	if r.mu.closed || r.mu.freeing || time.Since(r.mu.freedAt) < freeEvery {
		return
	}
	for _, in := range r.mu.incoming {
		if in.claimed > 0 {
			return
		}
	}
	r.mu.freeing = true
	r.running.Go(func() {
		if r.DropHistory != nil {
			r.DropHistory(r.ctx)
		}
		_ = r.compact(r.ctx) // the retries find out how much it has freed
		r.mu.Lock()
		defer r.mu.Unlock()
		r.mu.freeing = false
		r.mu.freedAt = time.Now()
	})
}

// noteSpaceLocked records the result of a snapshot, and reports whether it starts a series of rejections.
func (r *Receiver) noteSpaceLocked(in *incoming, err error) (first bool) {
	h := &in.header
	id := h.State.Descriptor.ID
	admitted := in.claimed > 0
	if errors.Is(err, errNoSpace) {
		return r.rejectLocked(id, rejection{replica: h.To, index: h.State.Applied.Index, lacks: in.lacks, misjudged: admitted})
	}
	// Only a snapshot that fits ends the series. One that had to wait, or broke off, says nothing about its size, unless
	// it was admitted by an estimate that has been right so far.
	fits := err == nil || admitted && !r.mu.rejected[id].misjudged
	if fits {
		delete(r.mu.rejected, id)
	} else {
		r.noteRetryLocked(id, h.To)
	}
	return false
}

// noteRetryLocked keeps a replica's series of rejections, if it has one, from being forgotten.
func (r *Receiver) noteRetryLocked(id ids.RangeID, replica ids.ReplicaID) {
	if series, found := r.mu.rejected[id]; found && series.replica == replica {
		series.retried = time.Now()
		r.mu.rejected[id] = series
	}
}

// rejectLocked adds a rejection to its replica's series, and reports whether it is the first.
func (r *Receiver) rejectLocked(id ids.RangeID, latest rejection) (first bool) {
	earlier := r.mu.rejected[id]
	latest.last = time.Now()
	latest.retried = latest.last
	latest.first = earlier.first
	first = earlier.replica != latest.replica
	if first {
		latest.first = latest.last
	}
	r.mu.rejected[id] = latest
	r.freeGarbageLocked()
	return first
}

// forgetRejectionsLocked ends the series whose senders have stopped retrying.
func (r *Receiver) forgetRejectionsLocked() {
	maps.DeleteFunc(r.mu.rejected, func(id ids.RangeID, series rejection) bool {
		return r.mu.incoming[id] == nil && time.Since(series.retried) > crampedAfter
	})
}

// A Refusal describes a replica whose snapshots or replays do not fit on the disk.
type Refusal struct {
	Range   ids.RangeID
	Replica ids.ReplicaID
	// Index is the last entry of the latest one, and LacksBytes about how much more space that needed.
	Index      uint64
	LacksBytes int64
	// For is the time between the first and the latest rejection.
	For time.Duration
}

// Lasting reports whether the replica should be given up.
func (r Refusal) Lasting() bool { return r.For >= crampedAfter }

// Refusals returns the replicas whose latest snapshots or replays did not fit, by range.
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
