package multiraft

import (
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// awaited tells the inbox which acknowledgements need a turn. The worker sets it at the end of each turn.
// During a turn, every event causes another one.
//
// Most acknowledgements need no turn. Only one of those for an entry commits it: the second of three. The
// others stay in the inbox until the next turn, which comes at the next tick at the latest. The same holds
// for a completed append of a follower. Its answer has already left, and a later message tells it what is
// committed.
//
//	leader     propose ─────── own log ──── 1st follower ──── 2nd follower ── …
//	turn          ■               ·               ■                 ·
//
// An answer to a heartbeat needs a turn only if the leader has something for the follower: entries that it
// lacks, or a read that waits for the answer.
type awaited struct {
	on bool
	// entry is the last entry of a leader's log. A follower that acknowledges it has the whole log.
	entry storage.EntryID
	// missing is how many more acknowledgements commit the entry. If it is 0 or less, further ones need no
	// turn.
	missing int
	// whole is set if all live replicas have the leader's whole log.
	whole bool
}

// answered reports whether a plain answer of another replica needs a turn.
func (a *awaited) answered(typ raftpb.MessageType, at storage.EntryID) (turn bool) {
	if typ == raftpb.MsgHeartbeatResp {
		return !a.on || !a.whole || at.Term != a.entry.Term
	}
	return a.acknowledged(at)
}

// acknowledged counts an acknowledgement, and reports whether it needs a turn. It may count one twice, or
// count one of a learner. Then the turn comes too early, never too late.
func (a *awaited) acknowledged(at storage.EntryID) (turn bool) {
	if !a.on || at != a.entry {
		return true
	}
	a.missing--
	return a.missing == 0
}

// completed does the same for an append that is durable.
func (a *awaited) completed(c *completion) (turn bool) {
	if !a.on || c.err != nil || c.installed != nil {
		return true
	}
	for _, m := range c.responses {
		switch m.GetType() {
		case raftpb.MsgStorageAppendResp:
		case raftpb.MsgAppResp:
			turn = m.GetReject() || a.acknowledged(storage.EntryID{Term: m.GetTerm(), Index: m.GetIndex()}) || turn
		default:
			return true
		}
	}
	return turn
}

// awaits returns which events need a turn after this one. appended means that entries were appended in this
// turn.
func (g *Group) awaits(appended bool) (a awaited) {
	s := &g.status
	if !g.sleep.awake || g.again || g.appender.installing ||
		g.raft.Transferring || g.raft.Reading() || g.snapshots.copies.Sending() ||
		s.Commit != g.log.Applied.Index { // a committed entry is not durable here yet
		return a
	}
	switch s.Role {
	case Follower, Learner:
		a.on = s.Leader != 0
	case Leader:
		a.entry = storage.EntryID{Term: s.Term, Index: s.Last}
		a.on = len(g.log.Conf.GetVotersOutgoing()) == 0
		if s.Commit < s.Last {
			a.missing = g.raft.AcksMissing(s.Last, appended)
			a.on = a.on && a.missing > 0
		} else {
			a.whole = g.raft.CaughtUp(g.status.Last)
		}
	}
	return a
}

// ackLenMax is larger than any encoded acknowledgement.
const ackLenMax = 9 * 11

// plainAnswer returns the type of an answer to an append or to a heartbeat, and the entry that it names as
// the last one of its sender's log. ok is false for other messages, for refusals, and if a read waits for the
// answer.
func plainAnswer(b []byte) (typ raftpb.MessageType, at storage.EntryID, ok bool) {
	if len(b) > ackLenMax || len(b) < 2 || b[0] != byte(fieldType)<<3 {
		return typ, at, false
	}
	if typ = raftpb.MessageType(b[1]); typ != raftpb.MsgAppResp && typ != raftpb.MsgHeartbeatResp {
		return typ, at, false
	}
	for len(b) > 0 {
		num, kind, n := protowire.ConsumeTag(b)
		if n < 0 || kind != protowire.VarintType {
			return typ, at, false
		}
		v, m := protowire.ConsumeVarint(b[n:])
		if m < 0 {
			return typ, at, false
		}
		switch num {
		case fieldTerm:
			at.Term = v
		case fieldIndex:
			at.Index = v
		case fieldReject:
			return typ, at, false
		}
		b = b[n+m:]
	}
	return typ, at, true
}
