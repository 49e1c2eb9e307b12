package snapshot

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// A follower that catches up from the log needs disk space as well. Its leader keeps the log by its own free space, and
// the follower cannot remove any of the history in it before it reaches the entry that allows that, which is often
// the last. If all ranges of a returning node caught up at once, they could fill its disk before any got that far.
//
// So such a replay claims space as a snapshot does. Replays that do not fit together take turns, and one that does not
// fit alone is refused. Its leader then sends a snapshot instead, if that fits.

// claimLife is how long a replay keeps its claim after an append. Its leader may have gone, and does not announce its end.
const claimLife = time.Second

// A Replay is what a leader tells a follower about the applied entries that it lacks.
type Replay struct {
	// Bytes estimates their size.
	Bytes int64
	// ForQuorum means that the range commits nothing until the follower has them.
	ForQuorum bool
}

// Small reports whether a snapshot or a replay of some size fits on any disk.
func Small(bytes int64) bool { return bytes <= int64(smallBytes.Get()) }

// Encode returns a byte of flags, and the size as a varint.
func (r Replay) Encode() []byte {
	var flags byte
	if r.ForQuorum {
		flags = 1
	}
	return binary.AppendUvarint([]byte{flags}, uint64(r.Bytes))
}

// DecodeReplay reports whether b starts with a Replay, and returns it.
func DecodeReplay(b []byte) (_ Replay, ok bool) {
	if len(b) == 0 {
		return Replay{}, false
	}
	bytes, n := binary.Uvarint(b[1:])
	if n <= 0 || bytes > math.MaxInt64/8 {
		return Replay{}, false
	}
	return Replay{Bytes: int64(bytes), ForQuorum: b[0]&1 != 0}, true
}

// replayClaim is the space for the rest of a replay, as of its latest append.
type replayClaim struct {
	bytes          int64
	forQuorum      bool
	began, renewed time.Time
}

func (c replayClaim) expired(now time.Time) bool { return now.Sub(c.renewed) > claimLife }

// An Append is the part of a replay that a replica is about to store.
type Append struct {
	Range   ids.RangeID
	Replica ids.ReplicaID
	Bytes   int64
	// Rest includes this append, and ends at the index Commit.
	Rest   Replay
	Commit uint64
}

// peakBytes returns the disk space for storing the append. An entry is written to the log and as data, and the WAL has
// both once more until they are flushed.
func (a Append) peakBytes() int64 { return 4 * a.Bytes }

// NeededBytes returns the disk space for the rest of the replay.
func (a Append) NeededBytes() int64 { return a.peakBytes() + 2*max(a.Rest.Bytes-a.Bytes, 0) }

// An Admission says whether a replica may store an append. If not, it drops it, and its leader sends it again.
type Admission uint8

const (
	// Admitted means that the replay has a claim.
	Admitted Admission = iota
	// Queued means that it may fit once other replays or snapshots have ended.
	Queued
	// Refused means that it does not fit. The replica is then among the Refusals.
	Refused
)

// AdmitReplay decides about an append, and renews the claim of its replay.
func (r *Receiver) AdmitReplay(a Append) Admission {
	free, capacity, err := r.diskFree(a.Rest.ForQuorum)
	if err != nil || capacity == 0 {
		return Admitted // unknown
	}
	admission, first := r.claimForReplay(a, r.roomFor(free, capacity, a.Rest.ForQuorum))
	if first {
		r.env.Logger.Warn("too little disk space to catch up from the log; the replica counts as failed until there is enough",
			zap.Uint64("range", uint64(a.Range)), zap.Int64("needed-bytes", a.NeededBytes()))
	}
	return admission
}

// ReplacementBytes returns the size below which a snapshot should replace a refused replay. It has to take less space,
// and to fit: otherwise the leader would give up a log that may fit later, for a snapshot that grows with each write.
func (r *Receiver) ReplacementBytes(a Append) int64 {
	free, capacity, _ := r.diskFree(a.Rest.ForQuorum)
	fits := max(r.roomFor(free, capacity, a.Rest.ForQuorum).spare, int64(smallBytes.Get()))
	return min(a.NeededBytes(), fits)
}

// claimForReplay also reports whether a refusal is the first of a series.
func (r *Receiver) claimForReplay(a Append, disk room) (admission Admission, first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	needed := a.NeededBytes()
	claim, found := r.mu.replays[a.Range]
	stopsEngine := disk.free-a.peakBytes() < disk.working
	switch {
	case stopsEngine:
		admission = Refused
	case found && !claim.expired(now):
		admission = Admitted // whatever its size, because it may free no space before its end
	default:
		admission = r.fitLocked(needed, disk)
		claim.began = now
	}
	switch admission {
	case Admitted:
		r.mu.replays[a.Range] = replayClaim{bytes: needed, forQuorum: disk.forQuorum, began: claim.began, renewed: now}
		delete(r.mu.rejected, a.Range)
	case Queued:
		r.noteRetryLocked(a.Range, a.Replica)
	case Refused:
		delete(r.mu.replays, a.Range)
		r.forgetRejectionsLocked()
		first = r.rejectLocked(a.Range, rejection{replica: a.Replica, index: a.Commit, lacks: disk.lacks(needed)})
	}
	return admission, first
}
