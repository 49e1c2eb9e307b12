package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestOnlyVotersAnnounceRemoval: a removed replica stops after a quorum of confirmations, so a learner must not send one.
func TestOnlyVotersAnnounceRemoval(t *testing.T) {
	old := &ids.Descriptor{NextReplica: 5, Replicas: []ids.ReplicaDesc{
		{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 3, Learner: true}, {Node: 4, Replica: 4},
	}}
	next := &ids.Descriptor{NextReplica: 5, Replicas: old.Replicas[:3]}
	for _, self := range next.Replicas {
		g := &Group{replica: self.Replica}
		g.members.node, g.sender.members, g.sender.out = self.Node, &g.members, newOutbox(nil)
		g.members.desc.Store(old)
		g.announceRemovals(next)
		sent := g.sender.out.nodes
		if told := len(sent) == 1 && sent[0].id == 4; told == self.Learner {
			t.Errorf("%+v sent %v", self, sent)
		}
	}
}
