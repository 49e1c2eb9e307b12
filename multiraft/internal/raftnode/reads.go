package raftnode

import (
	"slices"

	"go.etcd.io/raft/v3"
)

// read is a ReadIndex request.
type read struct {
	context string
	term    uint64
}

// ReadIndex starts a ReadIndex request of the leader of a term.
func (n *Node) ReadIndex(context string, term uint64) {
	n.reads = append(n.reads, read{context, term})
	n.RawNode.ReadIndex([]byte(context))
}

// Reading reports whether any ReadIndex request is in flight.
func (n *Node) Reading() bool { return len(n.reads) > 0 }

// RepeatReadsIfAlone repeats the requests of a leader that has become the only voter. Raft serves new requests at
// once then. But it would wait forever for responses to the older ones, because it ignores replicas that were removed.
func (n *Node) RepeatReadsIfAlone() {
	conf := n.cfg.Log.Conf
	if v := conf.GetVoters(); len(v) != 1 || v[0] != n.cfg.ID || len(conf.GetVotersOutgoing()) > 0 {
		return
	}
	for _, r := range n.reads {
		n.RawNode.ReadIndex([]byte(r.context))
	}
}

// HasReadStates reports whether TakeReadStates would return any.
func (n *Node) HasReadStates() bool { return len(n.readStates) > 0 }

// TakeReadStates returns the results that TakeReady has collected. Raft also returns them to a replica that has lost
// its leadership meanwhile, so only those that pass FinishRead are valid.
func (n *Node) TakeReadStates() (states []raft.ReadState) {
	states, n.readStates = n.readStates, nil
	return states
}

// FinishRead ends a request, and reports whether it was in flight and started in the given term.
func (n *Node) FinishRead(context string, term uint64) bool {
	i := slices.Index(n.reads, read{context, term})
	if i >= 0 {
		n.reads = slices.Delete(n.reads, i, i+1)
	}
	return i >= 0
}

// DropReads forgets the requests in flight, as Raft does when a leader's term ends.
func (n *Node) DropReads() { n.reads = nil }
