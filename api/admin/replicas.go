package admin

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/unfinished"
)

// localReplicas serves the status requests that concern this node's replicas.
type localReplicas struct {
	node      ids.NodeID
	replicas  Replicas
	spanBytes func(ids.Span) int64
}

func (l *localReplicas) status(st rangegroup.Status, countKeys bool) *pontoonpb.ReplicaStatus {
	p := &pontoonpb.ReplicaStatus{
		Range: wire.DescriptorToProto(st.Descriptor), Node: uint64(l.node), Replica: uint64(st.Raft.Replica),
		Leader: uint64(st.Leader), Term: st.Raft.Term, CommitIndex: st.Raft.Commit, AppliedIndex: st.Raft.Applied,
		LastIndex: st.Raft.Last, Asleep: st.Raft.Asleep, AppliedRevision: int64(st.MaxRevision),
		ResolvedRevision: int64(st.Resolved), GcFloor: int64(st.GCFloor), Keys: -1,
		Load: &pontoonpb.RangeLoad{
			Writes: st.Writes, Reads: st.Reads, WriteBytes: st.WriteBytes, ReadBytes: st.ReadBytes,
		},
	}
	// Only the leader counts keys, because all replicas hold the same keys.
	count := countKeys && st.Leader == l.node
	if u, err := l.replicas.Usage(st.Descriptor.ID, count); err == nil {
		p.SizeBytes = u.Bytes
		if count || u.Stored {
			p.Keys = u.Keys
		}
	}
	return p
}

// hash returns the hash of a replica at a log index. If q.Fence is set, it quarantines the replica instead.
func (l *localReplicas) hash(ctx context.Context, q *pontoonpb.HashQuery) *pontoonpb.NodeStatusResponse {
	resp := &pontoonpb.NodeStatusResponse{Node: uint64(l.node), Hash: &pontoonpb.ReplicaHash{Node: uint64(l.node), Replica: q.Replica}}
	if q.Fence {
		l.replicas.Quarantine(ids.RangeID(q.RangeId), ids.ReplicaID(q.Replica))
		return resp
	}
	ctx, cancel := context.WithTimeout(ctx, hashPollWait)
	defer cancel()
	sum, replica, err := l.replicas.Hash(ctx, ids.RangeID(q.RangeId), q.Index)
	resp.Hash.Hash = sum
	switch {
	case err != nil:
		resp.Hash.Error = err.Error()
		if working, ok := errors.AsType[*unfinished.Error](err); ok {
			resp.Hash.Progress = working.Progress
		}
	case uint64(replica) != q.Replica:
		resp.Hash.Error = "the replica has been replaced"
	}
	return resp
}

// measureBelow is the size below which a whole range is measured too: a replica's own estimate may omit what was
// not flushed when it was first computed.
const measureBelow = 1 << 20

// sizes estimates the sizes of spans that each lie within a range on this node.
func (l *localReplicas) sizes(q *pontoonpb.SpanSizes) *pontoonpb.SpanSizes {
	whole := map[[2]string]ids.RangeID{}
	for _, st := range l.replicas.Statuses() {
		if d := st.Descriptor; d != nil {
			whole[[2]string{string(d.Span.Start), string(d.Span.End)}] = d.ID
		}
	}
	out := &pontoonpb.SpanSizes{}
	for i := range min(len(q.Starts), len(q.Ends)) {
		bytes := int64(0)
		if id, ok := whole[[2]string{string(q.Starts[i]), string(q.Ends[i])}]; ok {
			usage, _ := l.replicas.Usage(id, false) // 0 if the replica has just left
			bytes = int64(usage.Bytes)
		}
		if bytes < measureBelow {
			bytes = l.spanBytes(ids.Span{Start: q.Starts[i], End: q.Ends[i]})
		}
		out.Bytes = append(out.Bytes, bytes)
	}
	return out
}

// collect removes the history below a compaction floor, for at most collectTimeout.
func (l *localReplicas) collect(ctx context.Context, floor ids.Revision) *pontoonpb.NodeStatusResponse {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	resp := &pontoonpb.NodeStatusResponse{Node: uint64(l.node)}
	if err := l.replicas.CollectNow(ctx, floor); err != nil {
		resp.Refused = "history is left"
	}
	return resp
}
