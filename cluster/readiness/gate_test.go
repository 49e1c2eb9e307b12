package readiness

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/agent/reconcile"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	self, peer, third ids.NodeID  = 1, 2, 3
	theRange          ids.RangeID = 7
)

// state is a cluster with one range, whose commit index rises from 100. The zero value is healthy.
type state struct {
	behind, missing, learner, stopped bool // the local replica
	leaderless, full, unseen          bool
	active, blocked                   uint32
	copying, memberDown, undetected   bool
	noBaseline                        bool
	pending                           string
	err                               error
}

// cluster is in a state for a while, and healthy afterwards.
type cluster struct {
	state state
	began time.Time
}

const healedAfter = time.Hour

func (c cluster) now() state {
	if time.Since(c.began) < healedAfter {
		return c.state
	}
	return state{}
}

func (c cluster) seconds() uint64 { return uint64(time.Since(c.began) / time.Second) }

func (c cluster) Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	s := c.now()
	p := &pontoonpb.PlanReply{
		Nodes:   []*pontoonpb.NodeStanding{{Node: &pontoonpb.NodeRecord{Id: uint64(self)}, Live: !s.unseen}},
		Repairs: &pontoonpb.Repairs{Active: s.active, Blocked: s.blocked},
	}
	if s.copying {
		p.Repairs.SentBytes = c.seconds()
	}
	if s.memberDown {
		p.Nodes = append(p.Nodes, &pontoonpb.NodeStanding{Replicas: 1, SilentMs: time.Since(c.began).Milliseconds()})
	}
	p.Nodes = append(p.Nodes, &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: uint64(third)}, Live: true})
	if s.pending != "" {
		p.Pending, p.PendingReason = 1, s.pending
	}
	return p, s.err
}

func (cluster) Listing(context.Context, uint64) (*pontoonpb.ReplicaListing, error) {
	return &pontoonpb.ReplicaListing{Ranges: []uint64{uint64(theRange)}, Voters: []uint64{1}}, nil
}

func descriptor(learner bool) *ids.Descriptor {
	return &ids.Descriptor{ID: theRange, Replicas: []ids.ReplicaDesc{{Node: self, Replica: 1, Learner: learner}, {Node: peer, Replica: 2}}}
}

func (cluster) Range(context.Context, ids.RangeID) (*ids.Descriptor, error) {
	return descriptor(false), nil
}

func (c cluster) RequireFeatures(_ context.Context, features ...string) error {
	if c.now().noBaseline {
		return catalog.Check(features, nil)
	}
	return c.now().err
}

func (cluster) HandOver()             {}
func (cluster) Alive(ids.NodeID) bool { return true }
func (c cluster) DiskFull() bool      { return c.now().full }

func (c cluster) Replicas() []reconcile.Replica {
	s := c.now()
	own := reconcile.Replica{Desc: descriptor(s.learner), ID: 1, Stopped: s.stopped, Leader: peer, Applied: 100 + c.seconds()}
	switch {
	case s.missing:
		return nil
	case s.leaderless:
		own.Leader = 0
	case s.behind:
		own.Applied = 99
	case c.state.behind:
		own.Applied = 100 // it never reaches the current commit index
	}
	return []reconcile.Replica{own}
}

func (c cluster) PeerReplicas(_ context.Context, node ids.NodeID, _ []uint64) ([]*pontoonpb.ReplicaStatus, error) {
	if node == third && c.now().undetected {
		return nil, errors.New("no response")
	}
	s := &pontoonpb.ReplicaStatus{Range: &pontoonpb.Descriptor{Id: uint64(theRange)}, Node: uint64(peer), CommitIndex: 100 + c.seconds()}
	if !c.now().leaderless {
		s.Leader = s.Node
	}
	return []*pontoonpb.ReplicaStatus{s}, nil
}

func TestGate(t *testing.T) {
	for _, tc := range []struct {
		name  string
		start Start
		state state
		opens time.Duration
	}{
		{"healthy", Ordinary, state{}, 0},
		{"slow snapshot", Ordinary, state{behind: true, copying: true}, healedAfter},
		{"missed split", Ordinary, state{missing: true, copying: true}, healedAfter},
		{"unapplied promotion", Joined, state{learner: true, copying: true}, healedAfter},
		{"slow repair", Ordinary, state{active: 1, blocked: 1, copying: true}, healedAfter},
		{"no placement quorum", Ordinary, state{err: errors.New("no leader")}, healedAfter},
		{"stalled replica", Ordinary, state{behind: true}, stallTimeout},
		{"long repairAfter", Joined, state{active: 1, memberDown: true}, healedAfter},
		{"stalled repair", Joined, state{active: 1}, stallTimeout},
		{"unknown to placement", Joined, state{unseen: true}, stallTimeout},
		{"undetected failure", Joined, state{undetected: true, copying: true}, stallTimeout},
		{"restart beside an undetected failure", Ordinary, state{undetected: true}, 0},
		{"blocked repair", Joined, state{blocked: 1, copying: true}, blockedGrace},
		{"no quorum", Ordinary, state{leaderless: true}, blockedGrace},
		{"missing without quorum", Ordinary, state{missing: true, leaderless: true}, blockedGrace},
		{"stopped replica", Ordinary, state{stopped: true}, blockedGrace},
		{"full disk", Ordinary, state{behind: true, full: true}, blockedGrace},
		{"decommission", Joined, state{pending: "range 7 is being replicated"}, 0},
		{"paused new member", NewMember, state{blocked: 1, pending: "replication is paused"}, healedAfter},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, g, board := cluster{tc.state, time.Now()}, New(), &problem.Board{}
				go g.Await(t.Context(), Config{Self: self, Start: tc.start, Placement: c, Node: c, Problems: board, Logger: zap.NewNop()})
				if tc.opens > 0 {
					time.Sleep(tc.opens - time.Second)
					if g.Check(t.Context()) == nil {
						t.Fatalf("open before %v", tc.opens)
					}
					if reported := len(board.List()) > 0; reported != (tc.opens > reportAfter) {
						t.Errorf("reported as a problem: %v", reported)
					}
					time.Sleep(time.Second + 2*pollMax)
				}
				if err := g.Check(t.Context()); err != nil || len(board.List()) > 0 {
					t.Fatalf("after %v: %v, with the problems %v", tc.opens, err, board.List())
				}
			})
		})
	}
}
