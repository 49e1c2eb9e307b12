package multiraft

import (
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Every replica truncates its own log. It keeps the entries that it has applied within the last election
// timeout, up to logKeepBytes, for followers that are slightly behind. A follower keeps them too, because it
// may lead next.
//
// For a live follower that is further behind, the leader keeps up to logHoldBytes. Beyond that, the follower
// gets a snapshot, and so does one that was dead for longer. A group that falls asleep deletes its whole log,
// unless that is too small to be worth a write, or a replica still needs it.
//
// Entries that every replica has are deleted as soon as they add up to markBytes. Otherwise the logs of several
// busy ranges would outlive the memtable, and every value would be flushed and compacted twice.
const (
	logKeepBytes = 4 << 20
	logHoldBytes = 256 << 20 // the writes to a busy range while a snapshot of its largest size is sent
	// truncateTicks is how often a log is truncated, unless it is too large. Each time costs as much as an
	// entry.
	truncateTicks = 5
	// A sleeping group keeps less than idleBytes and idleEntries of a log that all replicas have.
	idleBytes, idleEntries = 8 << 10, 32
	// tailTrimBytes is how much a leader keeps in memory between ticks without a check which followers need
	// it.
	tailTrimBytes = 64 << 10
	// tailBytesMax bounds the applied entries in memory that are kept for followers.
	tailBytesMax = 1 << 20
	// markBytes is how much is applied between two marks. marksMax bounds the marks.
	markBytes = 64 << 10
	marksMax  = 128
)

// truncator decides up to which entry a log is deleted.
type truncator struct {
	bytes   int64  // of everything applied since the start
	deleted int64  // how much of that is deleted
	now     int    // ticks since the start
	marks   []mark // rising
	// replicated is an index that all replicas have, or 0. The leader sends it to its followers. It is only a
	// hint: deleting an applied entry too early costs a snapshot at worst.
	replicated uint64
}

// truncation deletes the entries above index from, up to and including another one.
type truncation struct {
	from uint64
	to   storage.EntryID
}

// mark records how far the replica had applied its log at some moment.
type mark struct {
	at    storage.EntryID
	bytes int64
	tick  int
}

func (t *truncator) applied(at storage.EntryID, ents []*raftpb.Entry) {
	for _, e := range ents {
		t.bytes += entryBytes(e)
	}
	if n := len(t.marks); n == 0 && t.bytes >= markBytes || n > 0 && t.bytes-t.marks[n-1].bytes >= markBytes {
		t.mark(at)
	}
}

// tick records the applied entry at a tick.
func (t *truncator) tick(at, truncated storage.EntryID) {
	t.now++
	if n := len(t.marks); n == 0 && at.Index > truncated.Index || n > 0 && at.Index > t.marks[n-1].at.Index {
		t.mark(at)
	}
}

func (t *truncator) mark(at storage.EntryID) {
	if len(t.marks) >= marksMax {
		t.thin()
	}
	t.marks = append(t.marks, mark{at, t.bytes, t.now})
}

// thin drops the old mark that leaves the smallest gap. So the marks keep covering the whole log evenly, however
// long a follower holds it.
func (t *truncator) thin() {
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
func (t *truncator) take(i int) storage.EntryID {
	m := t.marks[i]
	t.marks, t.deleted = slices.Delete(t.marks, 0, i+1), m.bytes
	return m.at
}

// choose returns the last entry to delete. ok is false if none should be. hold is the lowest index that a
// live follower has, or the greatest number.
func (t *truncator) choose(hold uint64, keepTicks int) (storage.EntryID, bool) {
	for i := len(t.marks) - 1; i >= 0; i-- {
		m := t.marks[i]
		kept := t.bytes - m.bytes
		if (t.now-m.tick >= keepTicks || kept >= logKeepBytes) && (m.at.Index <= hold || kept >= logHoldBytes) {
			return t.take(i), true
		}
	}
	return storage.EntryID{}, false
}

// hold returns the lowest index that a live replica has, as far as a leader knows, or the greatest number.
func (g *Group) hold() uint64 {
	hold := uint64(math.MaxUint64)
	if g.status.Role != Leader {
		return hold
	}
	g.peers(func(id uint64, pr tracker.Progress) {
		at := pr.Match
		for _, s := range g.sending {
			if s.replica == id {
				at = max(at, s.index)
			}
		}
		if pr.State == tracker.StateSnapshot || g.heartbeats.Responsive(id, g.host.electionTicks) && g.members.lives(id) {
			hold = min(hold, at)
		}
	})
	return hold
}

// mayTruncate reports whether applied entries may be deleted. Raft learns that entries are applied only when
// their whole batch is. Until then it reads them before it campaigns, and panics if they are gone.
func (g *Group) mayTruncate() bool { return len(g.toApply) == 0 && !g.installing }

// maybeTruncate truncates the log if no replica needs its oldest entries. Groups take turns.
func (g *Group) maybeTruncate() {
	t := &g.truncator
	t.tick(g.applied, g.log.truncated)
	g.truncateReplicated()
	if len(t.marks) == 0 || !g.mayTruncate() {
		return
	}
	if (t.now+int(g.r))%truncateTicks != 0 && t.bytes-t.marks[0].bytes < logKeepBytes {
		return
	}
	if to, ok := g.truncator.choose(g.hold(), g.host.electionTicks); ok {
		g.truncate(to)
	}
}

// truncateReplicated deletes the entries that all replicas have, if they are large enough to be worth a write.
func (g *Group) truncateReplicated() {
	t := &g.truncator
	if t.bytes-t.deleted < markBytes || !g.mayTruncate() {
		return
	}
	g.updateReplicated()
	for i := len(t.marks) - 1; i >= 0 && t.marks[i].bytes-t.deleted >= markBytes; i-- {
		if t.marks[i].at.Index <= t.replicated {
			g.truncate(t.take(i))
			return
		}
	}
}

// updateReplicated sets truncator.replicated on a leader.
func (g *Group) updateReplicated() {
	if t := &g.truncator; g.status.Role == Leader {
		t.replicated = g.applied.Index
		g.peers(func(_ uint64, pr tracker.Progress) { t.replicated = min(t.replicated, pr.Match) })
	}
}

// truncateIdle truncates the log of a group that falls asleep. It keeps up to logKeepBytes for a replica on a
// dead node, which saves a snapshot after a short outage.
func (g *Group) truncateIdle() {
	t := &g.truncator
	g.updateReplicated()
	bytes, entries := t.bytes-t.deleted, g.applied.Index-g.log.truncated.Index
	if bytes >= logKeepBytes || t.replicated >= g.applied.Index && (bytes >= idleBytes || entries >= idleEntries) {
		g.truncate(g.applied)
		t.deleted = t.bytes
	}
	t.marks = nil
}

// carriesReplicated reports whether a message has truncator.replicated in its RejectHint. Raft does not use
// that field in a leader's messages, and earlier releases ignore it.
func carriesReplicated(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgApp || m.GetType() == raftpb.MsgHeartbeat
}

// truncate deletes the log up to an applied entry. The deletion is written with the next append. The batch
// that applied the entry was committed before. So after a crash, a replica has the entry or its effect.
func (g *Group) truncate(to storage.EntryID) {
	if to.Index <= g.log.truncated.Index {
		return
	}
	if g.truncatePending == (truncation{}) {
		g.truncatePending.from = g.log.truncated.Index
	}
	g.truncatePending.to = to
	g.log.truncate(to)
	g.host.metrics.truncations.Inc()
}

// trimTail drops entries from memory that are applied here and that the followers have.
func (g *Group) trimTail() {
	if len(g.log.tail) == 0 || g.log.tail[0].GetIndex() > g.applied.Index {
		return
	}
	upTo := g.applied.Index
	if g.status.Role == Leader && g.log.tailBytes < tailBytesMax {
		upTo = min(upTo, g.hold())
	}
	g.log.dropTail(upTo)
}
