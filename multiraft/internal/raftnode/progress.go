package raftnode

import (
	"math"

	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// The methods in this file are meaningful only on a leader. Their parameter last is the last index of its log.

// Peers calls fn with the progress of every other replica.
func (n *Node) Peers(fn func(id uint64, pr tracker.Progress)) {
	n.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id != n.cfg.ID {
			fn(id, pr)
		}
	})
}

// CaughtUp reports whether all live replicas have the whole log.
func (n *Node) CaughtUp(last uint64) bool {
	all := true
	n.Peers(func(id uint64, pr tracker.Progress) {
		all = all && (quiesce.CaughtUp(pr, last) || !n.cfg.Alive(id))
	})
	return all
}

// AcksMissing returns how many more voters must have the last entry to commit it. justAppended means that no voter
// can have it yet.
func (n *Node) AcksMissing(last uint64, justAppended bool) int {
	missing := len(n.cfg.Log.Conf.GetVoters())/2 + 1
	if justAppended {
		return missing
	}
	n.WithProgress(func(_ uint64, typ raft.ProgressType, pr tracker.Progress) {
		if typ == raft.ProgressTypePeer && pr.Match >= last {
			missing--
		}
	})
	return missing
}

// Replicated returns the greatest index that this replica has applied and all others have stored.
func (n *Node) Replicated() uint64 {
	index := n.cfg.Log.Applied.Index
	n.Peers(func(_ uint64, pr tracker.Progress) { index = min(index, pr.Match) })
	return index
}

// LowestMatch returns the index after which a follower still needs the log, or math.MaxUint64. It considers those that
// are live and responsive, and do not need a snapshot anyway.
func (n *Node) LowestMatch(responsive func(id uint64) bool) uint64 {
	lowest := uint64(math.MaxUint64)
	n.Peers(func(id uint64, pr tracker.Progress) {
		if pr.State != tracker.StateSnapshot && pr.Next > n.cfg.Log.Truncated() && responsive(id) && n.cfg.Alive(id) {
			lowest = min(lowest, pr.Match)
		}
	})
	return lowest
}

// View returns the input of package quiesce. It allocates, so it is meant for ticks rather than for every turn.
func (n *Node) View(last, commit uint64) *quiesce.View {
	conf := n.cfg.Log.Conf
	v := &quiesce.View{Last: last, Commit: commit, Transferring: n.Transferring}
	v.Peers = make([]quiesce.Peer, 0, len(conf.GetVoters())+len(conf.GetLearners()))
	n.Peers(func(id uint64, pr tracker.Progress) {
		v.Peers = append(v.Peers, quiesce.Peer{ID: id, Progress: pr, Alive: n.cfg.Alive(id)})
	})
	return v
}
