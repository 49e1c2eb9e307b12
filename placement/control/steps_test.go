package control

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

type executorFunc func(s balancer.Step) error

func (f executorFunc) Execute(_ context.Context, s balancer.Step, _ *ids.Descriptor) ([]*ids.Descriptor, error) {
	return nil, f(s)
}

// stepWorld returns the leader of a cluster whose only range is on nodes 1 to 3, and has to move to node 4.
func stepWorld(execute executorFunc) *Service {
	d := &ids.Descriptor{ID: 3, Span: ids.UserSpace, Generation: 1}
	var nodes []catalog.Node
	for n := range ids.NodeID(4) {
		nodes = append(nodes, catalog.Node{ID: n + 1, DiskID: 1, Labels: map[string]string{ids.JoinedLabel: "true"}})
		if n < 3 {
			d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: n + 1, Replica: ids.ReplicaID(n + 1)})
		}
	}
	s := newService(Config{Node: 1, Clock: clock.NewVirtual(1, time.Hour), Executor: execute})
	s.fake().catalog, s.fake().leading = catalog.New(catalog.Bootstrap{Ranges: []*ids.Descriptor{d}, Nodes: nodes}), true
	s.reports.forget()
	s.reports.take(s.cfg.Clock.Now(), &pontoonpb.NodeReport{Node: 1, Whole: true, Ranges: []*pontoonpb.RangeReport{{RangeId: 3}}})
	s.reports.plan = &balancer.Plan{Moves: map[ids.RangeID]*balancer.Move{3: {To: []ids.NodeID{1, 2, 4}, Scheduler: balancer.Hot}}}
	s.reports.plan = balancer.MakePlan(s.cluster())
	s.reports.take(s.cfg.Clock.Now(), &pontoonpb.NodeReport{Node: 4, Whole: true})
	s.reports.followCopies(s.cluster())
	return s
}

// TestAdvanceSendsStepOnce: between two plans, a step is not repeated while the directory lags behind its result,
// nor after it has failed.
func TestAdvanceSendsStepOnce(t *testing.T) {
	for _, outcome := range []error{nil, errors.New("not now")} {
		sent := 0
		s := stepWorld(func(balancer.Step) error { sent++; return outcome })
		for range 3 {
			s.advance(t.Context(), new(balancer.Planner))
			s.steps.Wait()
		}
		if sent != 1 {
			t.Errorf("a step with the outcome %v was sent %d times", outcome, sent)
		}
	}
}

func TestStepsAreLimitedPerNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		s := stepWorld(func(balancer.Step) error { sent.Add(1); time.Sleep(time.Second); return nil })
		var steps []balancer.Step
		for node := range uint64(3) {
			report := &pontoonpb.NodeReport{Node: node + 1, Whole: true}
			for range 2 * balancer.StepsPerNode {
				id := ids.RangeID(10 + len(steps))
				report.Ranges = append(report.Ranges, &pontoonpb.RangeReport{RangeId: uint64(id)})
				steps = append(steps, balancer.Step{Kind: balancer.AddLearner, Range: id, Node: 4})
			}
			s.reports.take(s.cfg.Clock.Now(), report)
		}
		s.execute(t.Context(), steps, balancer.Settings{})
		s.execute(t.Context(), steps, balancer.Settings{})
		s.steps.Wait()
		if got := sent.Load(); got != 3*balancer.StepsPerNode {
			t.Errorf("three nodes got %d steps at once", got)
		}
	})
}
