package placement

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// TestChangesVoters: an overview needs a new snapshot if a change of voters was planned or in progress.
func TestChangesVoters(t *testing.T) {
	for _, step := range []balancer.Step{{Kind: balancer.Promote}, {Kind: balancer.RemoveReplica}, {Kind: balancer.TransferLeader}} {
		planned := changesVoters(&balancer.Cluster{}, &balancer.Plan{Steps: []balancer.Step{step}})
		underWay := changesVoters(&balancer.Cluster{Ranges: []balancer.Range{{Doing: &step}}}, nil)
		if want := step.Kind != balancer.TransferLeader; planned != want || underWay != want {
			t.Errorf("%v: planned %v, in progress %v, want %v", step.Kind, planned, underWay, want)
		}
	}
}
