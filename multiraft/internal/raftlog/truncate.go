package raftlog

import (
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
)

// Every replica truncates its own log. It keeps the entries that it has applied within the last election
// timeout, up to KeepBytes, for followers that are slightly behind. A follower keeps them too, because it
// may lead next.
//
// The leader keeps all that a copy needs (see package catchup). For a live follower that is further behind, it keeps up
// to the range's size, or lagBytes if that is more. For one that is down, all replicas keep up to missedPercent of the
// range's size. Beyond that, or if all logs together exceed their Budget, the follower gets a snapshot. A
// group that falls asleep deletes its whole log, unless that is too small to be worth a write, or a replica still needs it.
//
// Entries that every replica has are deleted as soon as they add up to MarkBytes. Otherwise the logs of several
// busy ranges would outlive the memtable, and every value would be flushed and compacted twice.
const (
	KeepBytes = 4 << 20
	// truncateTicks is how often a log is truncated, unless it is too large. Each time costs as much as an
	// entry.
	truncateTicks = 5
	// A sleeping group keeps less than idleBytes and IdleEntries of a log that all replicas have.
	idleBytes, IdleEntries = 8 << 10, 32
	// MarkBytes is how much is applied between two marks. marksMax bounds the marks.
	MarkBytes = 64 << 10
	marksMax  = 128
)

// missedPercent keeps the cost of a restart in proportion to the writes that it has missed: a range is copied only after
// writes of this share of its size. It is also the extra disk space that a node needs while another one is down.
var missedPercent = threshold.New("raftlog.missedPercent", 25, 0)

// lagBytes lets a follower of a small, busy range fall behind for some seconds without a snapshot.
var lagBytes = threshold.New("raftlog.lagBytes", 256<<20, 256)

// sleepingBytes lets even a small range that sleeps bring a restarted replica up to date without a snapshot.
var sleepingBytes = threshold.New("raftlog.sleepingBytes", KeepBytes, MarkBytes)

// spareBytesMax stands for a small disk in simulations.
var spareBytesMax = threshold.New("raftlog.spareBytesMax", math.MaxInt, 8<<10)

// Truncator decides up to which entry a log is deleted.
type Truncator struct {
	log     *Log
	budget  *Budget
	count   prometheus.Counter
	pending Truncation // not written yet; zero: none

	bytes   int64  // of everything applied since the start
	deleted int64  // how much of that is deleted
	charged int64  // to the budget
	now     int    // ticks since the start
	marks   []mark // rising
	// abandoned is the end of the last truncation, if a replica lacked it. That one needs a snapshot anyway.
	abandoned uint64
	// Replicated is an index that all replicas have, or 0. The leader sends it to its followers. It is only a
	// hint: deleting an applied entry too early costs a snapshot at worst.
	Replicated uint64
	// SnapshotBytes estimates the size of a snapshot. It may be nil.
	SnapshotBytes func(ids.RangeID) int64
}

// NewTruncator returns a truncator that counts its truncations in count.
func NewTruncator(l *Log, budget *Budget, count prometheus.Counter) Truncator {
	return Truncator{log: l, budget: budget, count: count}
}

// charge brings the log's part of the budget up to date.
func (t *Truncator) charge() {
	kept := t.bytes - t.deleted
	if kept != t.charged {
		t.budget.used.Add(kept - t.charged)
		t.charged = kept
	}
}

// Truncation deletes the entries after index From, up to and including To.
type Truncation struct {
	From uint64
	To   storage.EntryID
}

// mark records how far the replica had applied its log at some moment.
type mark struct {
	at    storage.EntryID
	bytes int64
	tick  int
}

// Applied records entries that were just applied. Log.Applied must be the last of them.
func (t *Truncator) Applied(ents []*raftpb.Entry) {
	for _, e := range ents {
		t.bytes += EntryBytes(e)
	}
	if n := len(t.marks); n == 0 && t.bytes >= MarkBytes || n > 0 && t.bytes-t.marks[n-1].bytes >= MarkBytes {
		t.mark()
	}
}

// Tick records the applied entry at a tick.
func (t *Truncator) Tick() {
	at, truncated := t.log.Applied, t.log.truncated
	t.now++
	if n := len(t.marks); n == 0 && at.Index > truncated.Index || n > 0 && at.Index > t.marks[n-1].at.Index {
		t.mark()
	}
}

func (t *Truncator) mark() {
	if len(t.marks) >= marksMax {
		t.thin()
	}
	t.marks = append(t.marks, mark{t.log.Applied, t.bytes, t.now})
	t.charge()
}

// thin drops the old mark that leaves the smallest gap. So the marks keep covering the whole log evenly, however
// long a follower holds it.
func (t *Truncator) thin() {
	gap := func(i int) int64 { return t.marks[i+1].bytes - t.marks[i-1].bytes }
	best := 1
	for i := 2; i < len(t.marks)/2; i++ {
		if gap(i) < gap(best) {
			best = i
		}
	}
	t.marks = slices.Delete(t.marks, best, best+1)
}

// take drops the marks up to and including one, and returns its entry.
func (t *Truncator) take(i int) storage.EntryID {
	m := t.marks[i]
	t.marks, t.deleted = slices.Delete(t.marks, 0, i+1), m.bytes
	t.charge()
	return m.at
}

// Due reports whether TruncateOld should run in this tick. Groups take turns, unless a log is too large.
func (t *Truncator) Due() bool {
	return len(t.marks) > 0 && ((t.now+int(t.log.r))%truncateTicks == 0 || t.bytes-t.marks[0].bytes >= KeepBytes)
}

// TruncateOld deletes the entries that are older than keepTicks or beyond KeepBytes, except those that are kept for
// other replicas. Live followers need the entries after the index live, and copies those after copied.
func (t *Truncator) TruncateOld(live, copied uint64, keepTicks int) {
	var most *limits // not needed while all replicas keep up
	for i, m := range slices.Backward(t.marks) {
		kept := t.bytes - m.bytes
		if t.now-m.tick < keepTicks && kept < KeepBytes {
			continue
		}
		if m.at.Index > min(t.Replicated, live, copied) {
			if most == nil {
				most = new(t.limits())
			}
			if m.at.Index > copied && kept < most.copied || m.at.Index > live && kept < most.live ||
				m.at.Index > t.Replicated && t.bytes-t.deleted < most.missed {
				continue
			}
		}
		t.Truncate(t.take(i))
		return
	}
}

// limits says how much of the log is kept for a copy, for a live follower, for a replica that is down, and for that
// replica while the group sleeps.
type limits struct{ copied, live, missed, asleep int64 }

func (t *Truncator) limits() limits {
	spare, forDown := t.budget.left(t.charged)
	spare = min(spare, int64(spareBytesMax.Get()))
	var size int64
	if t.SnapshotBytes != nil {
		size = t.SnapshotBytes(t.log.r)
	}
	l := limits{copied: spare, live: min(max(size, int64(lagBytes.Get())), spare)}
	if t.Replicated >= t.abandoned {
		l.missed = min(size*int64(missedPercent.Get())/100, spare, forDown)
	}
	l.asleep = min(max(l.missed, int64(sleepingBytes.Get())), forDown)
	return l
}

// MeanEntryBytes estimates the size of the entries in the log.
func (t *Truncator) MeanEntryBytes() int64 {
	return max((t.bytes-t.deleted)/int64(max(t.log.Applied.Index-t.log.truncated.Index, 1)), 1)
}

// Large reports whether enough is applied for TruncateReplicated to have any effect.
func (t *Truncator) Large() bool { return t.bytes-t.deleted >= MarkBytes }

// TruncateReplicated deletes the entries that all replicas have, if they are large enough to be worth a write.
func (t *Truncator) TruncateReplicated() {
	for i := len(t.marks) - 1; i >= 0 && t.marks[i].bytes-t.deleted >= MarkBytes; i-- {
		if t.marks[i].at.Index <= t.Replicated {
			t.Truncate(t.take(i))
			return
		}
	}
}

// TruncateIdle truncates the log of a group that falls asleep. For a replica on a dead node, it keeps up to sleepingBytes
// or limits.missed, whichever is more, within the budget.
func (t *Truncator) TruncateIdle() {
	applied := t.log.Applied
	bytes, entries := t.bytes-t.deleted, applied.Index-t.log.truncated.Index
	unneeded := t.Replicated >= applied.Index && (bytes >= idleBytes || entries >= IdleEntries)
	t.charge()
	if unneeded || bytes >= MarkBytes && bytes >= t.limits().asleep {
		t.Truncate(applied)
		t.deleted = t.bytes
		t.charge()
	}
	t.marks = nil
}

// TruncateBeyond deletes the entry after an index, and as few later ones as it can. It does nothing if that entry is
// not applied, or if it would have to delete one after the index copied.
func (t *Truncator) TruncateBeyond(index, copied uint64) {
	if index < t.log.truncated.Index || index >= t.log.Applied.Index {
		return
	}
	beyond := func(m mark) bool { return m.at.Index > index }
	if !slices.ContainsFunc(t.marks, beyond) {
		t.mark()
	}
	if i := slices.IndexFunc(t.marks, beyond); t.marks[i].at.Index <= copied {
		t.Truncate(t.take(i))
	}
}

// Truncate deletes the log up to an applied entry. The deletion is written with the next append. The batch
// that applied the entry was committed before. So after a crash, a replica has the entry or its effect.
func (t *Truncator) Truncate(to storage.EntryID) {
	if to.Index <= t.log.truncated.Index {
		return
	}
	if !t.HasPending() {
		t.pending.From = t.log.truncated.Index
	}
	t.pending.To, t.abandoned = to, 0
	if to.Index > t.Replicated {
		t.abandoned = to.Index
	}
	t.log.truncate(to)
	t.count.Inc()
}

// HasPending reports whether a truncation has yet to be written.
func (t *Truncator) HasPending() bool { return t.pending != Truncation{} }

// TakePending returns all truncations since its last call as one, or the zero value.
func (t *Truncator) TakePending() (p Truncation) {
	p, t.pending = t.pending, Truncation{}
	return p
}

// Reset forgets the applied entries, after a snapshot has replaced them or the replica was removed.
func (t *Truncator) Reset() {
	t.bytes, t.deleted, t.marks, t.abandoned, t.Replicated = 0, 0, nil, 0, 0
	t.charge()
}
