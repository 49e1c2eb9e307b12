package multiraft

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// An append to a follower that is far behind has a snapshot.Replay in its Context, so that the follower can check its
// disk space. Raft does not use that field in appends, and earlier releases ignore it. Appends without it are never
// refused for space, so a follower that keeps up gets the deletes and compactions that free its disk.

// prepareReplay adds a snapshot.Replay to a message if it needs one. It returns false if the message must be dropped,
// because that replay is paused.
func (g *Group) prepareReplay(m *raftpb.Message) (send bool) {
	entries, applied := m.GetEntries(), g.log.Applied.Index
	if m.GetType() != raftpb.MsgApp || len(entries) == 0 || m.GetIndex() >= applied {
		return true
	}
	bytes := entriesBytes(entries)
	last := entries[len(entries)-1].GetIndex()
	if last < applied {
		// This is too low for a log from before a restart, so the follower checks its disk even if it seems small.
		bytes += int64(applied-last) * g.truncator.MeanEntryBytes()
	} else if snapshot.Small(bytes) {
		return true
	}
	if g.replayPaused(m.GetTo()) {
		return false
	}
	forQuorum := g.members.needsForQuorum(ids.ReplicaID(m.GetTo()), g.keepsUp)
	m.Context = snapshot.Replay{Bytes: bytes, ForQuorum: forQuorum}.Encode()
	return true
}

func (g *Group) replayPaused(follower uint64) bool {
	return g.host.ticks.Load() < g.snapshots.replayAt[follower]
}

// keepsUp reports whether a leader can expect a replica to acknowledge new entries without a replay or a snapshot.
func (g *Group) keepsUp(id ids.ReplicaID) bool {
	behind := false
	g.raft.Peers(func(peer uint64, pr tracker.Progress) {
		if peer == uint64(id) {
			// A new leader does not know the replica's log before its first response. A rejection lowers Next.
			unknown := pr.Match == 0 && pr.State == tracker.StateProbe && pr.Next > g.log.Applied.Index
			behind = pr.Match < g.log.Applied.Index && !unknown
		}
	})
	return !behind && g.snapshots.acknowledges(id)
}

// admitsReplay reports whether the disk has space for the replay that an append belongs to, if any.
func (g *Group) admitsReplay(m *raftpb.Message) bool {
	rest, ok := snapshot.DecodeReplay(m.GetContext())
	if !ok {
		return true
	}
	g.takeReady() // of earlier appends
	if m.GetTerm() < g.appender.hard.GetTerm() || m.GetIndex() > g.log.Last() {
		return true // Raft rejects it. After a gap, it would understate the rest.
	}
	a := snapshot.Append{Range: g.r, Replica: g.replica, Bytes: entriesBytes(m.GetEntries()), Rest: rest, Commit: m.GetCommit()}
	n := note{kind: noteNoSpace, commit: m.GetIndex()}
	switch g.host.receiver.AdmitReplay(a) {
	case snapshot.Admitted:
		return true
	case snapshot.Refused:
		n.serial = uint64(g.host.receiver.ReplacementBytes(a))
	}
	g.sendNote(m.GetFrom(), n)
	return false
}

// pauseReplay handles a noteNoSpace. Raft would otherwise send the entries again with every heartbeat.
//
// If the replay is refused and a snapshot fits instead, the leader also deletes the entry that the follower needs
// next, so that Raft sends one. A copy that needs this entry has to end first.
func (g *Group) pauseReplay(n note) {
	if g.status.Role != Leader || g.status.Term != n.term {
		return
	}
	s := &g.snapshots
	if s.replayAt == nil {
		s.replayAt = map[uint64]int64{}
	}
	s.replayAt[n.from] = g.host.ticks.Load() + int64(g.host.electionTicks)

	index, replacementBytes := n.commit, n.serial
	if replacementBytes == 0 || !g.mayTruncate() {
		return
	}
	_, snapshotBytes := s.sender.Estimate(g.Descriptor().Span, s.dataBytes())
	if uint64(snapshotBytes) < replacementBytes {
		g.truncator.TruncateBeyond(index, s.copies.Hold())
	}
}
