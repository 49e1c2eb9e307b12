package multiraft

import (
	"math"

	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// A replica can learn of a commit outside Raft's messages. If its log has an entry with the same index and term, then
// by Raft's log matching property it has all committed entries up to there.

// noReplica is a replica ID that is never assigned. Messages to it are dropped.
const noReplica uint64 = math.MaxInt64

// NoteCommitted tells a follower that an entry is committed, which saves the leader's announcement and the response to it.
// The entry need not have arrived yet. Any goroutine may call it.
func (g *Group) NoteCommitted(at storage.EntryID) {
	if g.inbox.noteCommitted(at) {
		g.inbox.raise(evInbox)
	}
}

// followCommitted raises the commit index of a replica that follows a leader.
func (g *Group) followCommitted(at storage.EntryID) {
	g.takeReady() // of earlier messages
	leader := g.raft.Soft.Lead
	if leader == 0 || leader == uint64(g.replica) || !g.mayCommit(at) {
		return
	}
	g.stepCommit(leader, at.Index)
	g.takeReady()
	g.sender.queue.retract(raftpb.MsgHeartbeatResp)
}

// hearCommitted raises the commit index of a replica without a leader to an entry that some replica has applied.
// That entry may have removed a replica whose vote this one would otherwise wait for.
func (g *Group) hearCommitted(at storage.EntryID) {
	g.takeReady() // of earlier messages
	if g.raft.Soft.Lead != 0 || !g.mayCommit(at) {
		return
	}
	g.stepCommit(noReplica, at.Index)
	_ = g.raft.ForgetLeader()
	if g.role() == Candidate { // this message has made it a follower
		g.election.Schedule(1)
	}
}

// mayCommit reports whether the log has a committed entry beyond the commit index.
func (g *Group) mayCommit(at storage.EntryID) bool {
	replacingLog := g.appender.installing || g.reloading
	inUncommittedTail := g.status.Commit < at.Index && at.Index <= g.status.Last
	if replacingLog || !inUncommittedTail {
		return false
	}
	term, err := g.log.Term(at.Index)
	return err == nil && term == at.Term // otherwise it is another leader's entry, which will be overwritten
}

// stepCommit raises Raft's commit index with a heartbeat, because Raft accepts it only from a leader.
func (g *Group) stepCommit(from, index uint64) {
	g.raft.Step(&raftpb.Message{
		Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(g.replica)), From: new(from),
		Term: new(g.appender.hard.GetTerm()), Commit: new(index),
	})
}
