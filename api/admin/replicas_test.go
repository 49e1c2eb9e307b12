package admin

import (
	"context"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// oneReplica is replica 7 of every range. It has 5 keys.
type oneReplica struct {
	Replicas
	bytes       uint64
	quarantined []ids.ReplicaID
}

func (r *oneReplica) Usage(ids.RangeID, bool) (rangegroup.Usage, error) {
	return rangegroup.Usage{Bytes: r.bytes, Keys: 5}, nil
}

func (r *oneReplica) Hash(_ context.Context, _ ids.RangeID, index uint64) (uint64, ids.ReplicaID, error) {
	return 100 + index, 7, nil
}

func (r *oneReplica) Quarantine(_ ids.RangeID, id ids.ReplicaID) {
	r.quarantined = append(r.quarantined, id)
}

func TestOnlyLeaderCountsKeys(t *testing.T) {
	l := localReplicas{node: 1, replicas: &oneReplica{bytes: 9}}
	for _, tc := range []struct {
		leader ids.NodeID
		count  bool
		want   int64
	}{{1, true, 5}, {1, false, -1}, {2, true, -1}} {
		got := l.status(rangegroup.Status{Descriptor: &ids.Descriptor{ID: 3}, Leader: tc.leader}, tc.count)
		if got.Keys != tc.want || got.SizeBytes != 9 {
			t.Errorf("%+v: %v", tc, got)
		}
	}
}

func TestHashQuery(t *testing.T) {
	r := &oneReplica{}
	l := localReplicas{node: 1, replicas: r}
	if got := l.hash(t.Context(), &pontoonpb.HashQuery{Replica: 7, Index: 4}).Hash; got.Hash != 104 || got.Error != "" {
		t.Errorf("current replica: %v", got)
	}
	if got := l.hash(t.Context(), &pontoonpb.HashQuery{Replica: 6}).Hash; got.Error == "" {
		t.Errorf("replaced replica: %v", got)
	}
	l.hash(t.Context(), &pontoonpb.HashQuery{Replica: 7, Fence: true})
	if !slices.Equal(r.quarantined, []ids.ReplicaID{7}) {
		t.Errorf("quarantined %v, want only the fenced replica", r.quarantined)
	}
}
