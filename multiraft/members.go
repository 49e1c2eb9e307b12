package multiraft

import (
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
)

// seenMax bounds the replicas that are known only from their messages.
const seenMax = 64

// members maps the replicas of a group to their nodes, and knows which were removed. Any goroutine may use the
// fields up to desc; the rest belongs to the worker that holds the group.
type members struct {
	r       ids.RangeID
	self    ids.ReplicaID
	node    ids.NodeID         // this one
	dropped prometheus.Counter // messages to a replica whose node is unknown
	alive   func(ids.NodeID) bool
	desc    atomic.Pointer[ids.Descriptor]
	seen    map[ids.ReplicaID]ids.NodeID // replicas that have sent messages, but are not in desc

	dismissedBy []uint64 // replicas that have applied this one's removal
}

// nodeOf returns the node of a replica, or 0 if it is unknown.
func (m *members) nodeOf(id ids.ReplicaID) ids.NodeID {
	if n, ok := m.desc.Load().NodeOf(id); ok {
		return n
	}
	return m.seen[id]
}

// lives reports whether the node of a replica is alive.
func (m *members) lives(id uint64) bool {
	return id == uint64(m.self) || m.alive(m.nodeOf(ids.ReplicaID(id)))
}

func (m *members) dead(id uint64) bool { return !m.lives(id) }

// hasQuorum reports whether a majority of the voters is on live nodes. Any goroutine may call it.
func (m *members) hasQuorum() bool {
	lead := 0
	for _, r := range m.desc.Load().Replicas {
		switch {
		case r.Learner:
		case m.alive(r.Node):
			lead++
		default:
			lead--
		}
	}
	return lead > 0
}

// repairs reports whether the range tolerates fewer failures than it should until a replica has its snapshot. The
// replication factor is unknown here, but an even number of voters nearly always means that one is missing.
func (m *members) repairs(to ids.ReplicaID) bool {
	d := m.desc.Load()
	lacking := func(r ids.ReplicaDesc) bool { return !r.Learner && (r.Replica == to || !m.alive(r.Node)) }
	return d.Voters()%2 == 0 || slices.ContainsFunc(d.Replicas, lacking)
}

// needsForQuorum reports whether a replica is a voter, and the other voters that work are no majority.
func (m *members) needsForQuorum(id ids.ReplicaID, works func(ids.ReplicaID) bool) bool {
	isVoter := false
	voters, working := 0, 0
	for _, r := range m.desc.Load().Replicas {
		if r.Learner {
			continue
		}
		voters++
		if r.Replica == id {
			isVoter = true
		} else if works(r.Replica) {
			working++
		}
	}
	return isVoter && 2*working <= voters
}

// saw records the node from which a replica has sent a message, and reports whether that replica was removed.
func (m *members) saw(id ids.ReplicaID, node ids.NodeID) (removed bool) {
	d := m.desc.Load()
	if _, ok := d.NodeOf(id); ok {
		return false
	}
	if m.seen[id] != node {
		if m.seen == nil || len(m.seen) > seenMax {
			m.seen = make(map[ids.ReplicaID]ids.NodeID)
		}
		m.seen[id] = node
	}
	return id < d.NextReplica
}

// preferred reports whether this replica is the live voter with the lowest ID, which campaigns first.
func (m *members) preferred(voters []uint64) bool {
	self := uint64(m.self)
	return slices.Contains(voters, self) && !slices.ContainsFunc(voters, func(id uint64) bool { return id < self && m.lives(id) })
}

// address makes an encoded message ready for the outbox. ok is false if the replica's node is unknown.
func (m *members) address(to uint64, payload []byte) (_ outMessage, ok bool) {
	node := m.nodeOf(ids.ReplicaID(to))
	if node == 0 || node == m.node {
		m.dropped.Inc()
		return outMessage{}, false
	}
	msg := &pontoonpb.RaftMessage{RangeId: uint64(m.r), ToReplica: to, Message: payload}
	return outMessage{node, msg}, true
}

// sortResponses encodes the responses to other replicas and passes them to remote. It returns the rest.
func (m *members) sortResponses(responses []*raftpb.Message, remote func(outMessage)) (local []*raftpb.Message) {
	for _, r := range responses {
		if r.GetTo() == uint64(m.self) {
			local = append(local, r)
		} else if p, ok := m.address(r.GetTo(), encodeMessage(quiesce.Announce(r))); ok {
			remote(p)
		}
	}
	return local
}

// removed reports whether this replica was removed from its group. It keeps voting until a quorum confirms
// the removal; see dismiss.go.
func (m *members) removed(conf *raftpb.ConfState) bool {
	id := uint64(m.self)
	member := slices.Contains(conf.GetVoters(), id) || slices.Contains(conf.GetVotersOutgoing(), id) ||
		slices.Contains(conf.GetLearners(), id) || slices.Contains(conf.GetLearnersNext(), id)
	return len(m.dismissedBy) > 0 || !member
}

// dismiss records that another replica has applied this one's removal. It reports whether that is the first report,
// and whether a quorum has reported.
func (m *members) dismiss(from, quorum uint64) (first, confirmed bool) {
	first = len(m.dismissedBy) == 0
	if !slices.Contains(m.dismissedBy, from) {
		m.dismissedBy = append(m.dismissedBy, from)
	}
	return first, uint64(len(m.dismissedBy)) >= quorum
}
