package catalog

import (
	"maps"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A learner is a node with ids.LearnerLabel:
//
//	AddNode with the label ──► learner ──AddNode with its id, without the label──► full member

// promote makes a learner a full member.
func (k *Catalog) promote(id ids.NodeID) (Result, []Record) {
	n := k.nodes[id]
	if n.State == pontoonpb.NodeState_NODE_GONE {
		return Result{Err: rpctypes.ErrGRPCMemberNotFound}, nil
	}
	if !ids.IsLearner(n.Labels) {
		return Result{Err: rpctypes.ErrGRPCMemberNotLearner}, nil
	}
	n.Labels = maps.Clone(n.Labels)
	delete(n.Labels, ids.LearnerLabel)
	k.nodes[id] = n
	return Result{}, []Record{nodeRecord(n)}
}

// keepLearner returns the labels of a node that registers. Its own labels do not say that it is a learner.
func keepLearner(old, own map[string]string) map[string]string {
	if !ids.IsLearner(old) {
		return own
	}
	labels := map[string]string{ids.LearnerLabel: old[ids.LearnerLabel]}
	maps.Copy(labels, own)
	return labels
}
