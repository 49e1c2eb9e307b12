package admin

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/unfinished"
)

// hashingNode has a replica that works on its hash.
type hashingNode struct {
	Replicas
	began time.Time
	takes time.Duration
	stops time.Duration // when it stops making progress; 0: never
	// fails and loses are the numbers of the calls that fail, or get no response. 0 stands for all.
	fails, loses []int
	calls        int
}

func (n *hashingNode) Hash(ctx context.Context, _ ids.RangeID, _ uint64) (uint64, ids.ReplicaID, error) {
	if clock.Sleep(ctx, max(n.takes-time.Since(n.began), 1)) {
		return 42, 7, nil
	}
	worked := time.Since(n.began)
	if n.stops > 0 {
		worked = min(worked, n.stops)
	}
	return 0, 7, &unfinished.Error{Progress: uint64(worked), Cause: ctx.Err()}
}

func (n *hashingNode) answer(ctx context.Context, call int, q *pontoonpb.HashQuery) (*pontoonpb.NodeStatusResponse, error) {
	switch among := func(calls []int) bool { return slices.Contains(calls, 0) || slices.Contains(calls, call) }; {
	case among(n.fails):
		return nil, errors.New("connection lost")
	case among(n.loses):
		<-ctx.Done()
		return nil, ctx.Err()
	}
	resp := (&localReplicas{replicas: n}).hash(ctx, q)
	return resp, ctx.Err()
}

func TestCheckWaitsForProgress(t *testing.T) {
	const patience, long = 10 * time.Second, 30 * time.Minute
	for name, tc := range map[string]struct {
		others time.Duration // how long the other two replicas take
		third  hashingNode
		hashed bool
		within time.Duration
	}{
		"small range":   {0, hashingNode{}, true, time.Millisecond},
		"large range":   {long, hashingNode{takes: long}, true, long + time.Second},
		"one slow disk": {time.Second, hashingNode{takes: long}, true, long + time.Second},
		"stuck":         {time.Second, hashingNode{takes: long, stops: time.Minute}, false, time.Minute + 2*patience},
		"down":          {0, hashingNode{fails: []int{0}}, false, time.Millisecond},
		"silent":        {0, hashingNode{loses: []int{0}}, false, patience + time.Second},
		"lost messages": {0, hashingNode{takes: long, loses: []int{1, 9}, fails: []int{5, 6}}, true, long + time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes, d := []*hashingNode{{takes: tc.others}, {takes: tc.others}, &tc.third}, &ids.Descriptor{ID: 3}
			for i, n := range nodes {
				n.began, d.Replicas = time.Now(), append(d.Replicas, ids.ReplicaDesc{Node: ids.NodeID(i), Replica: 7})
			}
			var calls sync.WaitGroup
			defer calls.Wait()
			ask := func(ctx context.Context, id ids.NodeID, req *pontoonpb.NodeStatusRequest, done func(*pontoonpb.NodeStatusResponse, error)) {
				nodes[id].calls++
				call := nodes[id].calls
				calls.Go(func() { done(nodes[id].answer(ctx, call, req.Hash)) })
			}
			got := collectHashes(t.Context(), ask, d, 5, patience)
			for i, h := range got {
				if want := i < 2 || tc.hashed; (h.Error == "") != want || (h.Hash == 42) != want {
					t.Errorf("%s: replica %d: %v", name, i, h)
				}
			}
			if took := time.Since(tc.third.began); took > tc.within {
				t.Errorf("%s: took %v, want at most %v", name, took, tc.within)
			}
		})
	}
}
