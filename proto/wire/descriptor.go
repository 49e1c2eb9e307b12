package wire

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// DescriptorToProto returns the wire form of d, or nil for nil. The bounds' bytes are shared, not copied.
func DescriptorToProto(d *ids.Descriptor) *pontoonpb.Descriptor {
	if d == nil {
		return nil
	}
	p := &pontoonpb.Descriptor{
		Id:         uint64(d.ID),
		Start:      d.Span.Start,
		End:        d.Span.End,
		Generation: uint64(d.Generation), NextReplica: uint64(d.NextReplica),
		StartSince: uint64(d.StartSince), EndSince: uint64(d.EndSince),
	}
	p.Kept, p.ChangeIndex, p.ChangeTerm = d.Kept, d.ChangeIndex, d.ChangeTerm
	if m := d.Frozen; m != nil {
		p.Frozen = &pontoonpb.Merge{Left: uint64(m.Left), Generation: uint64(m.Generation)}
	}
	for _, r := range d.Replicas {
		p.Replicas = append(p.Replicas, &pontoonpb.ReplicaDescriptor{
			Node: uint64(r.Node), Replica: uint64(r.Replica), Learner: r.Learner, Leaving: r.Leaving,
		})
	}
	return p
}

// DescriptorFromProto returns the descriptor for its wire form p, or nil for nil. The bounds' bytes are
// shared, not copied. The result is not checked: call Validate before using it.
func DescriptorFromProto(p *pontoonpb.Descriptor) *ids.Descriptor {
	if p == nil {
		return nil
	}
	d := &ids.Descriptor{
		ID:         ids.RangeID(p.GetId()),
		Span:       ids.Span{Start: p.GetStart(), End: p.GetEnd()},
		Generation: ids.Generation(p.GetGeneration()), NextReplica: ids.ReplicaID(p.GetNextReplica()),
		StartSince: ids.Generation(p.GetStartSince()), EndSince: ids.Generation(p.GetEndSince()),
	}
	d.Kept, d.ChangeIndex, d.ChangeTerm = p.GetKept(), p.GetChangeIndex(), p.GetChangeTerm()
	if m := p.GetFrozen(); m != nil {
		d.Frozen = &ids.Merge{Left: ids.RangeID(m.GetLeft()), Generation: ids.Generation(m.GetGeneration())}
	}
	for _, r := range p.GetReplicas() {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{
			Node: ids.NodeID(r.GetNode()), Replica: ids.ReplicaID(r.GetReplica()), Learner: r.GetLearner(),
			Leaving: r.GetLeaving(),
		})
	}
	return d
}

// DescriptorsToProto converts several descriptors.
func DescriptorsToProto(ds []*ids.Descriptor) []*pontoonpb.Descriptor {
	var out []*pontoonpb.Descriptor
	for _, d := range ds {
		if d != nil {
			out = append(out, DescriptorToProto(d))
		}
	}
	return out
}

// DescriptorsFromProto converts several descriptors. It leaves out those that are not valid.
func DescriptorsFromProto(ps []*pontoonpb.Descriptor) []*ids.Descriptor {
	var out []*ids.Descriptor
	for _, p := range ps {
		if d := DescriptorFromProto(p); d != nil && d.Validate() == nil {
			out = append(out, d)
		}
	}
	return out
}
