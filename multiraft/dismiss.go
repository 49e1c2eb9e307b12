package multiraft

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// A voter that has not applied a removal still counts the removed replica, and may need its vote. So the
// removed replica keeps running until a quorum of the remaining voters has applied the change:
//
//	removed replica                  remaining voter
//	  │── any message ────────────────►│ has applied the change, durably
//	  │◄─ noteGone(quorum) ────────────│
//	  │── noteWake to all voters ─────►│ with every tick, until a quorum has answered
//
// Every later quorum then includes a voter that knows of the change. That voter either wins the election, or
// tells the voters with longer logs what is committed (tellRejecter).

// dismiss tells a removed replica that this one has applied its removal, and how many voters form a quorum.
func (g *Group) dismiss(replica uint64) {
	g.sendNote(replica, note{kind: noteGone, commit: uint64(len(g.log.conf.GetVoters())/2 + 1)})
}

// dismissed counts a noteGone. It reports whether the replica has to stay awake and ask other voters.
func (g *Group) dismissed(n note) (awake bool) {
	first := len(g.dismissedBy) == 0
	if !slices.Contains(g.dismissedBy, n.from) {
		g.dismissedBy = append(g.dismissedBy, n.from)
	}
	quorum := n.commit
	if quorum == 0 { // an earlier release does not send it
		others := slices.DeleteFunc(slices.Clone(g.log.conf.GetVoters()), func(id uint64) bool { return id == uint64(g.replica) })
		quorum = uint64(len(others)/2 + 1)
	}
	if uint64(len(g.dismissedBy)) < quorum {
		if first {
			g.show()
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
		g.showTo(m.GetFrom())
	}
}
