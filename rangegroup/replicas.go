package rangegroup

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// proposeReplicas appends a step of a change of the range's replicas; see multiraft.PlanReplicas.
func (r *Replica) proposeReplicas(g group, op *pontoonpb.ChangeReplicasRequest) (uint64, error) {
	d, cc, err := multiraft.PlanReplicas(r.desc, r.replica, op)
	if err != nil {
		return 0, err
	}
	for _, node := range op.Promote {
		rep, _ := d.On(ids.NodeID(node))
		if behind, ok := g.Behind(rep.Replica); !ok || behind > multiraft.PromoteBehindMax {
			return 0, errNotNow(r.id, fmt.Sprintf("the learner on node %v has not caught up", ids.NodeID(node)))
		}
	}
	if len(op.Promote) == 0 && d.Voters() < r.desc.Voters() && !r.hasLiveQuorum(g, d) {
		return 0, errNotNow(r.id, "too few of the remaining voters are reachable to form a quorum")
	}
	index, err := g.ProposeConfChange(cc)
	if err != nil {
		return 0, errNotNow(r.id, err.Error())
	}
	return index, nil
}

// hasLiveQuorum reports whether a majority of d's voters follows this leader. A voter can help to commit its own
// removal, and so leave a range that cannot commit anything else.
func (r *Replica) hasLiveQuorum(g group, d *ids.Descriptor) bool {
	live := 0
	for _, rep := range d.Replicas {
		if _, ok := g.Behind(rep.Replica); (ok || rep.Replica == r.replica) && !rep.Learner && !rep.Leaving {
			live++
		}
	}
	return live > d.Voters()/2
}

// applyReplicas applies a change of configuration.
func (r *Replica) applyReplicas(b *storage.Batch, g group, e *raftpb.Entry) error {
	d, cc, err := multiraft.ReadReplicas(r.desc, e)
	if err != nil {
		return err
	}
	r.conf, r.desc = g.ApplyConfChange(cc), d
	b.SetDescriptor(r.id, d, r.conf)
	_, here := d.NodeOf(r.replica)
	r.outcome = outcomeOfChange{ranges: []*ids.Descriptor{d}, removed: !here}
	return nil
}
