package multiraft

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// A voter that has not applied a removal still counts the removed replica, and may need its vote. So the
// removed replica keeps running until a quorum of the remaining voters has applied the change:
//
//	removed replica                  remaining voter
//	  │◄─ noteGone(quorum) ────────────│ once it has applied the change durably, and after any later message
//	  │── noteWake to all voters ─────►│ with every tick, until a quorum has responded
//
// Every later quorum then includes a voter that knows of the change. That voter either wins the election, or
// tells the voters with longer logs what is committed (tellRejecter).
//
// A replica that sleeps sends no messages, and one that was away may know too few of the remaining voters. So the node
// also compares its replicas with the directory, and passes on what they have missed (LearnChange). It deletes a removed
// replica of a data range without such a quorum, because the remaining voters can learn of the commit in the same way.

// fromRemoved records the sender of a message, and reports whether it was removed. Such a replica is ignored. It is told
// that this one has applied its removal, and how many voters form a quorum.
func (g *Group) fromRemoved(replica uint64, node ids.NodeID) bool {
	removed := g.members.saw(ids.ReplicaID(replica), node)
	if removed {
		g.sendNote(replica, note{kind: noteGone, commit: uint64(len(g.log.Conf.GetVoters())/2 + 1)})
	}
	return removed
}

// announceRemovals confirms their removal to the replicas that the next descriptor drops. The leader stops replicating to
// them, perhaps before they know of the change. Until a timeout made them ask, their watchers would get no events.
func (g *Group) announceRemovals(next *ids.Descriptor) {
	if self, ok := next.On(g.members.node); !ok || self.Replica != g.replica || self.Learner || self.Leaving {
		return // only the remaining voters count
	}
	for _, r := range g.Descriptor().Replicas {
		if _, stays := next.NodeOf(r.Replica); !stays && r.Replica < next.NextReplica {
			n := note{kind: noteGone, from: uint64(g.replica), term: g.appender.hard.GetTerm(), commit: uint64(next.Voters()/2 + 1)}
			g.sender.send(uint64(r.Replica), n.encode())
		}
	}
}

// dismissed counts a noteGone. It reports whether the replica has to stay awake and ask other voters.
func (g *Group) dismissed(n note) (awake bool) {
	if first, confirmed := g.members.dismiss(n.from, n.commit); !confirmed {
		if first {
			g.probeVoters()
		}
		return true
	}
	if g.host.cfg.OnRemoved != nil {
		g.host.cfg.OnRemoved(g.r, g.replica)
	}
	return false
}

// tellRejecter tells a voter that rejects this candidate which entries are committed. That voter has the
// longer log, but may be unable to win because it still counts a removed replica.
func (g *Group) tellRejecter(m *raftpb.Message) {
	if m.GetReject() && g.role() == Candidate {
		g.probe(m.GetFrom())
	}
}

// LearnChange tells the replica of a committed descriptor of its range. If it has no leader and its log has the
// descriptor's replica change, it applies that change. If the descriptor has removed it, it asks that descriptor's
// voters to confirm the removal. Any goroutine may call it.
func (g *Group) LearnChange(d *ids.Descriptor) {
	if d.ID != g.r || d.Generation <= g.Descriptor().Generation {
		return
	}
	g.inbox.enqueue(command{kind: commandCommitted, entry: storage.EntryID{Term: d.ChangeTerm, Index: d.ChangeIndex}})
	if _, listed := d.NodeOf(g.replica); listed {
		return
	}
	probe := note{kind: noteWake, from: uint64(g.replica)}
	for _, r := range d.Replicas {
		if !r.Learner && r.Node != g.host.cfg.Node {
			g.host.cfg.Transport.SendRaft(r.Node, []*pontoonpb.RaftMessage{{
				RangeId: uint64(g.r), ToReplica: uint64(r.Replica), Message: probe.encode(),
			}})
		}
	}
}
