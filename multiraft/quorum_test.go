package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestNeedsForQuorum has a letter for each replica: it works, is down, or is a learner. The first needs a snapshot.
func TestNeedsForQuorum(t *testing.T) {
	for replicas, want := range map[string]bool{
		"www": false, "wwd": true, "ww": true, "wwdl": true, "lwd": false, "wwwwd": false, "wwwdd": true, "wwwd": true,
	} {
		d := &ids.Descriptor{}
		for i, letter := range replicas {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Replica: ids.ReplicaID(i + 1), Learner: letter == 'l'})
		}
		var m members
		m.desc.Store(d)
		if got := m.needsForQuorum(1, func(id ids.ReplicaID) bool { return replicas[id-1] != 'd' }); got != want {
			t.Errorf("%s: got %v", replicas, got)
		}
	}
}
