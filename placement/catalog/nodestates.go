package catalog

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// errStatesChanged tells a caller to judge its change again. Callers recognize it by its code.
var errStatesChanged = status.Error(codes.Aborted,
	"pontoon: the states of nodes changed while the request was checked, so nothing was changed: try again")

// CheckNodeStates returns an error unless the condition of a change holds. A node that already has the requested state
// meets the condition, so that a repeated command succeeds.
//
// Which transitions an operator may ask for is up to package nodechange. Those rules may change, and the result of an
// old log entry must not.
func (k *Catalog) CheckNodeStates(c *pontoonpb.ChangeNodeStates) error {
	done := true
	for _, id := range c.Nodes {
		n, known := k.nodes[ids.NodeID(id)]
		if !known {
			return rpctypes.ErrGRPCMemberNotFound
		}
		if n.State == pontoonpb.NodeState_NODE_GONE && c.State != n.State {
			return removedError(n)
		}
		done = done && n.State == c.State
	}
	if done {
		return nil
	}
	for id, seen := range c.Seen {
		now := k.nodes[ids.NodeID(id)].State
		isOwnChange := now == c.State && slices.Contains(c.Nodes, id)
		if now != seen && !isOwnChange {
			return errStatesChanged
		}
	}
	return nil
}

// changeNodeStates changes all of the nodes, or none.
func (k *Catalog) changeNodeStates(c *pontoonpb.ChangeNodeStates) (Result, []Record) {
	if err := k.CheckNodeStates(c); err != nil {
		return Result{Err: err}, nil
	}
	var records []Record
	for _, id := range c.Nodes {
		_, changed := k.setNodeState(ids.NodeID(id), c.State) // the check has ruled out its errors
		records = append(records, changed...)
	}
	return Result{}, records
}

func removedError(n Node) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: node %v %s was removed", n.ID, n.Name)
}
