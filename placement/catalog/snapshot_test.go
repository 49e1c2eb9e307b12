package catalog

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// TestSnapshot: a snapshot has all earlier changes, and no later ones.
func TestSnapshot(t *testing.T) {
	changes := map[string]struct {
		command *pontoonpb.PlacementCommand
		isIn    func(*Catalog) bool
	}{
		"a setting": {
			&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
				PutSetting: &pontoonpb.SettingRecord{Name: "a", Value: []byte("1")}}},
			func(k *Catalog) bool { return len(k.Settings()) == 1 },
		},
		"a node's state": {
			&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_SetNodeState{
				SetNodeState: &pontoonpb.SetNodeState{Node: 1, State: pontoonpb.NodeState_NODE_LEAVING}}},
			(*Catalog).Leaving,
		},
		"a job": {
			&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutJob{
				PutJob: &pontoonpb.JobRecord{Kind: JobMove, RangeId: 3}}},
			func(k *Catalog) bool { return len(k.Jobs()) == 1 },
		},
		"a range": {
			&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_UpdateRange{
				UpdateRange: wire.DescriptorToProto(&ids.Descriptor{
					ID: 3, Span: ids.UserSpace, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}},
				})}},
			func(k *Catalog) bool { return k.Directory().Len() == 1 },
		},
	}
	for name, change := range changes {
		k := New(Bootstrap{Nodes: []Node{{ID: 1, DiskID: 1}}})
		before := k.Snapshot()
		if result, _ := k.Apply(change.command); result.Err != nil {
			t.Fatalf("%s: %v", name, result.Err)
		}
		if after := k.Snapshot(); change.isIn(before) || !change.isIn(after) {
			t.Errorf("%s: in the earlier snapshot: %v; in the later one: %v", name, change.isIn(before), change.isIn(after))
		}
	}
}
