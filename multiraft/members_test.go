package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
)

// testMembers returns the members of range 7 as replica 1 sees them. Replicas 1 and 2 are on the live nodes 10 and 20,
// and replica 3 was removed.
func testMembers() *members {
	m := &members{r: 7, self: 1, node: 10, dropped: testCounter(), alive: func(ids.NodeID) bool { return true }}
	m.desc.Store(&ids.Descriptor{NextReplica: 4, Replicas: []ids.ReplicaDesc{{Replica: 1, Node: 10}, {Replica: 2, Node: 20}}})
	return m
}

func testCounter() prometheus.Counter {
	return prometheus.NewCounter(prometheus.CounterOpts{Name: "test"})
}

func TestMembersSortResponses(t *testing.T) {
	m := testMembers()
	if !m.saw(3, 10) || m.saw(4, 40) {
		t.Error("only a replica below NextReplica can have been removed")
	}
	var responses []*raftpb.Message
	for to := range uint64(5) {
		responses = append(responses, &raftpb.Message{To: new(to + 1)})
	}
	var remote []outMessage
	local := m.sortResponses(responses, func(p outMessage) { remote = append(remote, p) })
	if len(local) != 1 || len(remote) != 2 || remote[0].to != 20 || remote[1].to != 40 || remote[1].msg.GetRangeId() != 7 {
		t.Errorf("local %v, remote %v", local, remote)
	}
	if n := count(m.dropped); n != 2 {
		t.Errorf("dropped %v messages, want the one to this node and the one to an unknown node", n)
	}
}

func TestMembersDismiss(t *testing.T) {
	conf := &raftpb.ConfState{Voters: []uint64{1, 2, 3, 4}}
	m := &members{self: 1}
	if m.removed(conf) || m.removed(&raftpb.ConfState{VotersOutgoing: []uint64{1}}) || !m.removed(&raftpb.ConfState{}) {
		t.Error("removed disagrees with the configuration")
	}
	for i, from := range []uint64{2, 2, 3} {
		first, confirmed := m.dismiss(from, 2)
		if first != (i == 0) || confirmed != (i == 2) || !m.removed(conf) {
			t.Errorf("report %d: first %v, confirmed %v", i, first, confirmed)
		}
	}
}
