package admincmd

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
)

// stoppedOnNode3 has ranges 1 and 7 on three live nodes. All replicas respond, but one on node 3 has stopped.
type stoppedOnNode3 struct {
	pontoonpb.AdminClient
	rangeID uint64
}

func (s stoppedOnNode3) Plan(context.Context, *pontoonpb.PlanQuery, ...grpc.CallOption) (*pontoonpb.PlanReply, error) {
	p := &pontoonpb.PlanReply{}
	for node := range uint64(3) {
		p.Nodes = append(p.Nodes, &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: node + 1}, Live: true})
	}
	p.Nodes[2].FailedRanges = []uint64{s.rangeID}
	return p, nil
}

func (stoppedOnNode3) info(id uint64) *pontoonpb.RangeInfo {
	var f fakeCluster
	f.add(id, nil, nil, 1, 2, 3)
	return f.info(f.ranges[0], false)
}

func (s stoppedOnNode3) RangeList(context.Context, *pontoonpb.RangeListRequest, ...grpc.CallOption) (*pontoonpb.RangeListResponse, error) {
	return &pontoonpb.RangeListResponse{Ranges: []*pontoonpb.RangeInfo{s.info(7)}}, nil
}

func (s stoppedOnNode3) RangeShow(context.Context, *pontoonpb.RangeShowRequest, ...grpc.CallOption) (*pontoonpb.RangeShowResponse, error) {
	return &pontoonpb.RangeShowResponse{Range: s.info(1)}, nil
}

func TestMayStopCountsFailedReplicas(t *testing.T) {
	for _, id := range []uint64{1, 7} {
		a := &cli.Conn{AdminClient: stoppedOnNode3{rangeID: id}, Names: map[uint64]string{}, Gone: map[uint64]bool{}}
		if _, err := mayStop(t.Context(), a, 2); err == nil || !strings.Contains(err.Error(), "1 range has no quorum") {
			t.Errorf("range %d, stopping a working replica: %v", id, err)
		}
		if _, err := mayStop(t.Context(), a, 3); err != nil {
			t.Errorf("range %d, stopping the failed replica: %v", id, err)
		}
	}
}

// laggingOnNode3 is a cluster whose replica on node 3 lacks committed entries until a given time.
type laggingOnNode3 struct {
	stoppedOnNode3
	until time.Time
}

func (l laggingOnNode3) RangeList(context.Context, *pontoonpb.RangeListRequest, ...grpc.CallOption) (*pontoonpb.RangeListResponse, error) {
	info := l.info(7)
	for _, rep := range info.Replicas {
		if rep.CommitIndex, rep.LastIndex = 100, 100; rep.Node == 3 && time.Now().Before(l.until) {
			rep.CommitIndex, rep.LastIndex = 1, 1
		}
	}
	return &pontoonpb.RangeListResponse{Ranges: []*pontoonpb.RangeInfo{info}}, nil
}

func TestMayStopCountsLaggingReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tc := range []struct {
			lag  time.Duration
			node uint64
			safe bool
		}{{time.Second, 2, true}, {time.Minute, 2, false}, {time.Minute, 3, true}} {
			a := &cli.Conn{AdminClient: laggingOnNode3{until: time.Now().Add(tc.lag)}, Names: map[uint64]string{}, Gone: map[uint64]bool{}}
			if _, err := mayStop(t.Context(), a, tc.node); (err == nil) != tc.safe {
				t.Errorf("%+v: %v", tc, err)
			}
		}
	})
}

// TestMajorityWhileVotersChange: node 5 replaces node 4, and nodes 3 and 4 are down. Of the new voters three
// answer, but of the old ones only two of four.
func TestMajorityWhileVotersChange(t *testing.T) {
	d := &pontoonpb.Descriptor{Id: 7}
	for _, node := range []uint64{1, 2, 3, 4, 5} {
		d.Replicas = append(d.Replicas, &pontoonpb.ReplicaDescriptor{Node: node, Replica: node, Leaving: node == 4})
	}
	r := &pontoonpb.RangeInfo{Range: d}
	for _, node := range []uint64{1, 2, 3, 5} {
		r.Replicas = append(r.Replicas, &pontoonpb.ReplicaStatus{Node: node, Replica: node})
	}
	if !hasMajority(r) {
		t.Error("no majority with four of five replicas")
	}
	if hasMajority(r, 3) {
		t.Error("a majority with two of the four old voters")
	}
}

// troubledNode is a cluster in which n2 reports a problem.
type troubledNode struct {
	*newerCluster
	problem *pontoonpb.NodeProblem
}

func (c troubledNode) Overview(context.Context, *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error) {
	p, err := c.Plan(context.Background(), &pontoonpb.PlanQuery{})
	return &pontoonpb.OverviewResponse{Leader: 1, Nodes: []*pontoonpb.NodeOverview{
		{Standing: p.GetNodes()[1], Problems: []*pontoonpb.NodeProblem{c.problem}},
	}}, err
}

func TestDrainChecksRestart(t *testing.T) {
	for refused, problem := range map[string]*pontoonpb.NodeProblem{
		"": {Severe: true}, "n2": {BlocksRestart: true}, "n1 n2": {BlocksRestart: true, BlocksPeers: true},
	} {
		c := troubledNode{newNewerCluster(), problem}
		addr := c.serveAs(t, c)
		for _, node := range []string{"n1", "n2"} {
			out := runLine(t, "node drain --dry-run "+node, addr)
			if strings.Contains(out, "cannot restart "+node+" safely: n2: ") != strings.Contains(refused, node) {
				t.Errorf("draining %s with the problem %v: %s", node, problem, out)
			}
		}
	}
}
