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
	node     ids.NodeID
	replicas Replicas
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

// estimateVersions is how many versions a node may read for the estimates of one request, in about 100 ms.
const estimateVersions = 200_000

// sizes estimates spans that each lie within a range on this node. It returns nil if it fails for any.
func (l *localReplicas) sizes(q *pontoonpb.SpanSizes) *pontoonpb.SpanSizes {
	out := &pontoonpb.SpanSizes{}
	spans := min(len(q.Starts), len(q.Ends))
	for i := range spans {
		keys, bytes, err := l.replicas.Estimate(ids.Span{Start: q.Starts[i], End: q.Ends[i]}, estimateVersions/spans)
		if err != nil {
			return nil
		}
		out.Keys, out.Bytes = append(out.Keys, keys), append(out.Bytes, bytes)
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
