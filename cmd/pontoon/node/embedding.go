package node

import (
	"bytes"
	"context"
	"math"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// RangeOf returns the range that holds an etcd key, as far as this node knows.
func (n *Node) RangeOf(ctx context.Context, at []byte) (*ids.Descriptor, error) {
	return n.frontend.client.RangeOf(ctx, ids.UserKey(at))
}

// Directory lists the cluster's ranges.
func (n *Node) Directory(ctx context.Context) ([]*ids.Descriptor, error) {
	return n.client.StaleDirectory(ctx)
}

// SetNodeState sets the state that the operator wants for a node, without a verdict or a condition.
func (n *Node) SetNodeState(ctx context.Context, id ids.NodeID, s pontoonpb.NodeState) error {
	return n.client.ChangeNodeStates(ctx, &pontoonpb.SetNodeState{Node: uint64(id), State: s}, nil)
}

// PutSetting sets one of the cluster's settings. It rejects an invalid value.
func (n *Node) PutSetting(ctx context.Context, name string, value []byte) error {
	if err := setting.Check(name, value); err != nil { // the placement leader checks too, but may run an earlier release
		return setting.Invalid(err)
	}
	return n.client.PutSetting(ctx, name, value)
}

// executor implements control.Executor.
type executor struct{ n *Node }

func (e executor) Execute(
	ctx context.Context, s balancer.Step, d *ids.Descriptor,
) ([]*ids.Descriptor, error) {
	return e.n.agent.Execute(ctx, s, d)
}

// Carry executes one step of a rebalancing plan. It sends the step to the leader of the range.
func (n *Node) Carry(ctx context.Context, s balancer.Step, d *ids.Descriptor) ([]*ids.Descriptor, error) {
	return n.agent.Execute(ctx, s, d)
}

// Split splits the range that holds an etcd key at this key.
func (n *Node) Split(ctx context.Context, at []byte) (*pontoonpb.ChangeReply, error) {
	return n.agent.Split(ctx, ids.UserKey(at), true)
}

// ChangeReplicas executes one step of a change of replicas, for the range that holds an etcd key. It fills in
// the range's generation.
func (n *Node) ChangeReplicas(
	ctx context.Context, at []byte, req *pontoonpb.ChangeReplicasRequest,
) (*pontoonpb.ChangeReply, error) {
	key := ids.UserKey(at)
	d, err := n.frontend.client.RangeOf(ctx, key)
	if err != nil {
		return nil, err
	}
	req.Generation = uint64(d.Generation)
	return n.frontend.client.ChangeRange(ctx, key, req)
}

// Merge merges the range that holds an etcd key with its right neighbour. The result keeps the id of the left
// range. Both must have their replicas on the same nodes. Requests wait for some milliseconds meanwhile.
// After an error the call may be repeated: either nothing has changed by then, or the merge will take effect
// soon.
func (n *Node) Merge(ctx context.Context, at []byte) (*ids.Descriptor, error) {
	return n.agent.Merge(ctx, ids.UserKey(at))
}

// CheckRange compares the replicas of a range now.
func (n *Node) CheckRange(ctx context.Context, id ids.RangeID) (*pontoonpb.RangeCheckResponse, error) {
	return n.frontend.services.CheckRange(ctx, id, false)
}

// TxnRecords counts the records of transactions over several ranges in all replicas of this node. These are
// locks that are held, and outcomes that are still needed. Without transactions under way there are none.
func (n *Node) TxnRecords() (locks, outcomes int, err error) {
	v := n.data.View()
	defer v.Close()
	count := func(into *int) func(key, suffix, value []byte) bool {
		return func(_, _, _ []byte) bool { *into++; return true }
	}
	if err := v.ScanKeyed(storage.KeyedLock, ids.UserSpace, count(&locks)); err != nil {
		return 0, 0, err
	}
	if err := v.ScanKeyed(storage.KeyedOutcome, ids.UserSpace, count(&outcomes)); err != nil {
		return 0, 0, err
	}
	return locks, outcomes + n.placement.Outcomes(), nil
}

// TxnLocks calls fn for each transaction that holds locks in a range that this node leads, with addressed keys. Unlike
// TxnRecords, it sees the locks that exist only in memory.
func (n *Node) TxnLocks(ctx context.Context, fn func(anchor []byte, locked []ids.Span)) {
	held, _ := n.ranges.Held(ctx, 0)
	for _, h := range held {
		fn(h.Anchor, h.Spans)
	}
}

// Versions calls fn for every version of every user key in this node's engine. Keys come in order, and the
// newest version of a key comes first. op is the position of the event within its revision. For a deletion,
// only key and mod revision are set.
func (n *Node) Versions(fn func(kv *mvccpb.KeyValue, op uint32, deleted bool)) error {
	view := n.data.View()
	defer view.Close()
	return view.Versions(ids.UserSpace, 0, math.MaxInt64, func(key []byte, v *storage.Version) bool {
		fn(&mvccpb.KeyValue{
			Key: bytes.Clone(ids.EtcdKey(key)), Value: bytes.Clone(v.Value), ModRevision: int64(v.Mod),
			CreateRevision: int64(v.Create), Version: v.Version, Lease: v.Lease,
		}, v.Op, v.Tombstone)
		return true
	})
}
