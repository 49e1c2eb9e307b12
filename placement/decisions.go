package placement

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// This file connects package decider to the group's worker, its log and its sequencer.

// Decide sends a step of a transaction to the placement leader. Only Open is not resent if its response is lost.
func (c *Client) Decide(ctx context.Context, step *pontoonpb.DecideCall) (*pontoonpb.DecideReply, error) {
	r, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Decide{Decide: step}}, step.Open == nil)
	return r.GetDecided(), err
}

// Outcomes returns the number of decisions in this node's replica, if it has one.
func (s *Service) Outcomes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.Present() {
		return 0
	}
	return len(s.mu.catalog.Decisions())
}

// decideStepsMax limits the steps in progress, so that they leave room for other proposals and reads. Callers retry.
const decideStepsMax = proposalsMax / 2

// decisions is the Service's part in transactions.
type decisions struct {
	leader *decider.Leader // nil unless this replica leads; the group's worker owns it
	steps  atomic.Int64
	stored atomic.Int64 // leader.Stored, for the metrics
}

// decide passes a step to the group's worker.
func (s *Service) decide(step *pontoonpb.DecideCall, done func(*pontoonpb.PlacementReply, error)) {
	r := &decider.Request{DecideCall: step, Done: func(reply *pontoonpb.DecideReply, err error) {
		s.decisions.steps.Add(-1)
		done(&pontoonpb.PlacementReply{Decided: reply}, err)
	}}
	if s.decisions.steps.Add(1) > decideStepsMax {
		r.Done(nil, s.notLeader())
		return
	}
	s.enqueue(proposal{step: r, done: func(res catalog.Result) { r.Done(nil, res.Err) }})
}

// tickDecisions runs the decider, and creates it once this replica leads and has applied all earlier terms.
func (s stateMachine) tickDecisions(g *multiraft.Group) {
	d := &s.decisions
	if d.leader == nil && s.state.Applied.Term == s.term && s.leads() {
		s.mu.Lock()
		stored := s.mu.catalog.Decisions()
		s.mu.Unlock()
		var err error
		if d.leader, err = decider.NewLeader(decidingGroup{s, g}, stored); err != nil {
			s.log.Error("failed to load the outcomes of transactions", zap.Error(err))
		}
	}
	if d.leader != nil {
		d.leader.Tick()
		d.stored.Store(int64(d.leader.Stored()))
	}
}

func (s stateMachine) serveStep(g *multiraft.Group, r *decider.Request) {
	l := s.decisions.leader
	if l == nil {
		r.Done(nil, s.notLeader())
		return
	}
	if l.Serve(*r); l.Stalled() {
		g.Schedule() // the next turn proposes a higher ceiling
	}
}

func (d *decisions) stalled() bool { return d.leader != nil && d.leader.Stalled() }

// stop ends the decider's term, which aborts its open attempts.
func (d *decisions) stop(why error) {
	if d.leader != nil {
		d.leader.Stop(why)
	}
	d.leader = nil
	d.stored.Store(0)
}

// drainDecisions precedes the release of the sequencer, which then skips no revision. It takes one proof of leadership.
func (s *Service) drainDecisions(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.LeaseDuration/2)
	defer cancel()
	for drained := false; ; {
		if s.seq.with(func(m *sequencer.Machine) { drained = m.Drain() }); drained || !clock.Sleep(ctx, time.Millisecond) {
			return
		}
	}
}

// decidingGroup implements decider.Group.
type decidingGroup struct {
	s stateMachine
	g *multiraft.Group
}

func (d decidingGroup) Now() time.Duration         { return d.s.cfg.Clock.Now() }
func (d decidingGroup) Generation() ids.Generation { return d.s.state.Descriptor.Generation }

func (d decidingGroup) Counter() (counter ids.Revision, serving bool) {
	d.s.seq.with(func(m *sequencer.Machine) { _, counter, serving = m.Serving() })
	return counter, serving
}

func (d decidingGroup) Allocate(c exchange.Condition, auth uint64) (current ids.Revision, err error) {
	d.s.seq.with(func(m *sequencer.Machine) { current, err = m.Allocate(c, auth) })
	return current, err
}

func (d decidingGroup) AuthFence() uint64 {
	d.s.mu.Lock()
	defer d.s.mu.Unlock()
	return d.s.mu.catalog.Auth().Fence()
}

func (d decidingGroup) MayStore(spans []ids.Span) bool {
	d.s.mu.Lock()
	defer d.s.mu.Unlock()
	k := d.s.mu.catalog
	excludesReplica := func(r *rule.Rule) bool {
		return r != nil && slices.ContainsFunc(d.s.state.Descriptor.Replicas, func(replica ids.ReplicaDesc) bool {
			n, _ := k.Node(replica.Node)
			return !r.Allows(n.Labels)
		})
	}
	all := k.Rules()
	return !slices.ContainsFunc(spans, func(span ids.Span) bool {
		_, rules := all.Within(span)
		return slices.ContainsFunc(rules, excludesReplica)
	})
}

func (d decidingGroup) Propose(c *pontoonpb.DecisionCommand, done func(error)) {
	command := &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Decide{Decide: c}}
	d.s.proposeOne(d.g, proposal{command: command, done: func(r catalog.Result) { done(r.Err) }})
}

func (d decidingGroup) Confirm(done func(error)) {
	d.s.beginRead(d.g, func(r catalog.Result) { done(r.Err) })
}

func (d decidingGroup) Unforgotten(u decider.Unforgotten) { d.s.cfg.Unforgotten(u) }
