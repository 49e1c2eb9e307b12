package multiraft

import (
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// seenMax bounds the replicas that are known only from their messages.
const seenMax = 64

// members maps the replicas of a group to their nodes. Any goroutine may load desc; the rest belongs to the
// worker that holds the group.
type members struct {
	self  ids.ReplicaID
	alive func(ids.NodeID) bool
	desc  atomic.Pointer[ids.Descriptor]
	seen  map[ids.ReplicaID]ids.NodeID // replicas that have sent messages, but are not in desc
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
