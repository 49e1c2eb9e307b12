package catalog

import (
	"maps"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	labelsMax     = 64
	labelBytesMax = 512
	// reservedLabels is the prefix of the labels that record a node's kind of membership.
	reservedLabels = "pontoon."
)

// Relabeled returns a node with some of its labels changed, or an error if the change is invalid. An empty value
// removes a label.
func (k *Catalog) Relabeled(id ids.NodeID, changes map[string]string) (Node, error) {
	if err := k.needs(FeatureManualPlacement); err != nil {
		return Node{}, err
	}
	n, ok := k.nodes[id]
	if !ok || n.State == pontoonpb.NodeState_NODE_GONE {
		return Node{}, rpctypes.ErrGRPCMemberNotFound
	}
	labels := map[string]string{}
	maps.Copy(labels, n.Labels)
	for name, value := range changes {
		switch {
		case strings.HasPrefix(name, reservedLabels):
			return Node{}, status.Errorf(codes.InvalidArgument, "pontoon: invalid label %q: names that start with %q are reserved",
				name, reservedLabels)
		case value == "":
			delete(labels, name)
		case name == "" || strings.ContainsAny(name, "=, ") || strings.Contains(value, ",") || len(name+value) > labelBytesMax:
			return Node{}, status.Errorf(codes.InvalidArgument,
				"pontoon: invalid label %.80q: expected NAME=VALUE, without commas and of at most %d bytes", name+"="+value, labelBytesMax)
		default:
			labels[name] = value
		}
	}
	if len(labels) > max(labelsMax, len(n.Labels)) {
		return Node{}, status.Errorf(codes.InvalidArgument, "pontoon: a node can have at most %d labels: remove one first", labelsMax)
	}
	if n.Labels = labels; len(labels) == 0 {
		n.Labels = nil // as it is read from disk
	}
	return n, nil
}

func (k *Catalog) setLabels(id ids.NodeID, changes map[string]string) (Result, []Record) {
	n, err := k.Relabeled(id, changes)
	if err != nil {
		return Result{Err: err}, nil
	}
	k.nodes[id] = n
	return Result{}, []Record{nodeRecord(n)}
}
