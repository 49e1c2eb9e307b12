package control

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// jobWorld returns a range with voters on some nodes, and a job that moves its replica to node 4.
func jobWorld(from ids.NodeID, learner bool, voters ...ids.NodeID) (*Service, *balancer.Cluster) {
	d := &ids.Descriptor{ID: 3, Span: ids.UserSpace, Generation: 5}
	for _, n := range voters {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: n, Replica: ids.ReplicaID(n)})
	}
	if learner {
		d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: 4, Replica: 4, Learner: true})
	}
	s := newService(Config{})
	s.fake().catalog = catalog.New(catalog.Bootstrap{Ranges: []*ids.Descriptor{d}})
	s.fake().catalog.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutJob{
		PutJob: &pontoonpb.JobRecord{Kind: catalog.JobMove, RangeId: 3, From: uint64(from), To: 4}}})
	c := &balancer.Cluster{Now: time.Hour, Ranges: []balancer.Range{{Desc: d, Leader: voters[1], CaughtUp: voters}}}
	for n := range ids.NodeID(6) {
		c.Nodes = append(c.Nodes, balancer.Node{ID: n + 1, Live: true})
	}
	return s, c
}

// TestMoveToNodeThatIsGone: a replica was to move to a node, but the node was removed from the cluster before
// the new replica could vote. The move can never complete, and must not block other changes of the range.
func TestMoveToNodeThatIsGone(t *testing.T) {
	s, c := jobWorld(1, true, 1, 2, 3)
	c.Nodes[3].Live, c.Nodes[3].Silent, c.Nodes[3].State = false, time.Hour, balancer.Gone
	c.Nodes[2].Live, c.Nodes[2].Silent, c.Nodes[2].State = false, time.Hour, balancer.Gone // a voter is lost
	steps := s.jobSteps(c)
	if plan := balancer.MakePlan(c); len(steps)+len(plan.Steps) == 0 {
		t.Errorf("nothing is ever done for the range: busy=%q, %v", c.Ranges[0].Busy, plan.Refusals)
	}
}

// TestMoveOfTwoToOneNode: two replicas of a range were to move to the same node. After the first move, the
// second has no place there.
func TestMoveOfTwoToOneNode(t *testing.T) {
	s, c := jobWorld(2, false, 2, 3, 4) // that on node 1 has moved to 4
	for _, step := range s.jobSteps(c) {
		if step.Kind == balancer.RemoveReplica {
			t.Errorf("a move takes a replica away without another in its place: %v", step)
		}
	}
}

// TestMoveOfLeaderPastDeadVoter: the leader's replica moves, and the first of the other voters is on a dead
// node. That voter was idle when its node died, so the leader reports it as caught up. A live voter has to
// get the leadership.
func TestMoveOfLeaderPastDeadVoter(t *testing.T) {
	s, c := jobWorld(2, true, 1, 2, 3) // 2 leads
	c.Nodes[0].Live, c.Nodes[0].Silent = false, time.Minute
	steps := s.jobSteps(c)
	if len(steps) != 1 || steps[0].Kind != balancer.TransferLeader || steps[0].Node != 3 {
		t.Errorf("the range is kept busy with %v", steps)
	}
}

// TestMoveOfRemovedReplica: the replica that was to move was removed, for example because its data differed.
// Its successor was already a learner then. It is now treated like any other learner.
func TestMoveOfRemovedReplica(t *testing.T) {
	s, c := jobWorld(1, true, 2, 3)
	c.Ranges[0].Leader, c.Ranges[0].CaughtUp = 3, []ids.NodeID{2, 3, 4}
	steps := s.jobSteps(c)
	if plan := balancer.MakePlan(c); len(steps) > 0 || len(plan.Steps) != 1 || plan.Steps[0].Kind != balancer.Promote {
		t.Errorf("the learner does not become a voter: %v, %v, %v", steps, plan.Steps, plan.Refusals)
	}
}

// TestJobThatIsDone: a completed move is not listed as waiting, although the catalog has it until the next
// plan.
func TestJobThatIsDone(t *testing.T) {
	for _, done := range []bool{false, true} {
		s, c := jobWorld(1, !done, 2, 3, map[bool]ids.NodeID{false: 1, true: 4}[done])
		s.cfg.Clock = clock.Machine{}
		var out pontoonpb.PlanReply
		if s.describeNodes(c, &out); (len(out.Jobs) == 0) != done {
			t.Errorf("done: %v, listed: %v", done, out.Jobs)
		}
	}
}
