package multiraft

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A group's replicas change in steps. Each step is a configuration change whose entry contains the new
// descriptor:
//
//	add n4        1 2 3 + learner 4      a learner gets a snapshot and the log, and does not count
//	promote 4,    1 2 4 / leaving 3      joint: both majorities are needed
//	remove 3      1 2 4                  Raft ends the joint configuration by itself, with an entry of its own
//
// The descriptor shows how far a change has come. A replica's id is never used again, so that messages of an
// old replica cannot be mistaken for those of a new one.

// PromoteBehindMax is how many entries a learner may lack when it becomes a voter. Raft would promote a
// learner without any entries, and then wait for it.
const PromoteBehindMax = 100

// PlanReplicas returns the descriptor after a step, and the configuration change to propose. leader is the
// replica that will propose it.
func PlanReplicas(
	was *ids.Descriptor, leader ids.ReplicaID, op *pontoonpb.ChangeReplicasRequest,
) (*ids.Descriptor, *raftpb.ConfChangeV2, error) {
	p := replicaPlan{d: *was, leader: leader, joint: len(op.Promote)+len(op.Remove) > 1 || op.Add != 0 && len(op.Promote)+len(op.Remove) > 0}
	p.d.Replicas = slices.Clone(was.Replicas)
	p.d.Generation++
	if slices.ContainsFunc(was.Replicas, func(r ids.ReplicaDesc) bool { return r.Leaving }) {
		return nil, nil, p.refuse("an earlier replica change is still in progress")
	}
	if op.Add != 0 {
		if err := p.add(ids.NodeID(op.Add)); err != nil {
			return nil, nil, err
		}
	}
	for _, n := range op.Promote {
		if err := p.promote(ids.NodeID(n)); err != nil {
			return nil, nil, err
		}
	}
	for _, n := range op.Remove {
		if err := p.remove(ids.NodeID(n)); err != nil {
			return nil, nil, err
		}
	}
	switch {
	case len(p.cc.Changes) == 0:
		return nil, nil, p.refuse("the replica change is empty")
	case p.d.Voters() == 0:
		return nil, nil, p.refuse("no voter would remain")
	}
	context, err := proto.Marshal(wire.DescriptorToProto(&p.d))
	if err != nil {
		return nil, nil, err
	}
	p.cc.Context = context
	return &p.d, &p.cc, p.d.Validate()
}

// replicaPlan is a step while it is being planned.
type replicaPlan struct {
	d      ids.Descriptor
	cc     raftpb.ConfChangeV2
	leader ids.ReplicaID
	joint  bool // there is more than one change, so Raft uses a joint configuration
}

func (p *replicaPlan) refuse(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: range %d: %s", p.d.ID, fmt.Sprintf(format, args...))
}

func (p *replicaPlan) on(n ids.NodeID) int {
	return slices.IndexFunc(p.d.Replicas, func(r ids.ReplicaDesc) bool { return r.Node == n })
}

func (p *replicaPlan) change(kind raftpb.ConfChangeType, id ids.ReplicaID) {
	p.cc.Changes = append(p.cc.Changes, &raftpb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(uint64(id))})
}

func (p *replicaPlan) add(n ids.NodeID) error {
	if p.on(n) >= 0 {
		return p.refuse("node %v already has a replica", n)
	}
	r := ids.ReplicaDesc{Node: n, Replica: p.d.NewReplica(), Learner: true}
	p.d.NextReplica = r.Replica + 1
	p.d.Replicas = append(p.d.Replicas, r)
	p.change(raftpb.ConfChangeAddLearnerNode, r.Replica)
	return nil
}

func (p *replicaPlan) promote(n ids.NodeID) error {
	i := p.on(n)
	if i < 0 || !p.d.Replicas[i].Learner {
		return p.refuse("node %v has no learner", n)
	}
	p.d.Replicas[i].Learner = false
	p.change(raftpb.ConfChangeAddNode, p.d.Replicas[i].Replica)
	return nil
}

func (p *replicaPlan) remove(n ids.NodeID) error {
	i := p.on(n)
	switch {
	case i < 0:
		return p.refuse("node %v has no replica", n)
	case p.d.Replicas[i].Replica == p.leader:
		return p.refuse("its leader is on node %v: transfer leadership first", n)
	}
	p.change(raftpb.ConfChangeRemoveNode, p.d.Replicas[i].Replica)
	p.d.NextReplica = p.d.NewReplica()
	if p.d.Replicas[i].Learner || !p.joint {
		p.d.Replicas = slices.Delete(p.d.Replicas, i, i+1)
	} else {
		p.d.Replicas[i].Leaving = true
	}
	return nil
}

// ReadReplicas returns the descriptor after a committed configuration change, and the change for
// Group.ApplyConfChange. A change that Raft made itself ends a joint configuration.
func ReadReplicas(was *ids.Descriptor, e *raftpb.Entry) (*ids.Descriptor, *raftpb.ConfChangeV2, error) {
	cc := &raftpb.ConfChangeV2{}
	var err error
	if e.GetType() == raftpb.EntryConfChange {
		v1 := &raftpb.ConfChange{}
		err = proto.Unmarshal(e.GetData(), v1)
		cc = v1.AsV2()
	} else {
		err = proto.Unmarshal(e.GetData(), cc)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("failed to decode a configuration change: %w", err)
	}
	if cc.LeaveJoint() {
		d := *was
		d.Generation++
		d.ChangeIndex, d.ChangeTerm = e.GetIndex(), e.GetTerm()
		d.Replicas = slices.DeleteFunc(slices.Clone(d.Replicas), func(r ids.ReplicaDesc) bool { return r.Leaving })
		return &d, cc, nil
	}
	m := &pontoonpb.Descriptor{}
	if err := proto.Unmarshal(cc.Context, m); err != nil {
		return nil, nil, fmt.Errorf("failed to decode the descriptor in a configuration change: %w", err)
	}
	d := wire.DescriptorFromProto(m)
	if d.ID != was.ID || d.Generation != was.Generation+1 {
		// The leader makes one change at a time, after all earlier ones are applied.
		return nil, nil, fmt.Errorf("invalid configuration change from generation %d to %d", was.Generation, d.Generation)
	}
	d.ChangeIndex, d.ChangeTerm = e.GetIndex(), e.GetTerm()
	return d, cc, nil
}
