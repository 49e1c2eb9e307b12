package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// AddReplica copies a group to a running node, and makes that node a voter once it has restored the state and caught up.
// It fails if the node has another group with this ID, or is a voter that is known to lack its replica; a voter that
// is merely down is no error. It is idempotent. An error may leave a learner: call it again, or call RemoveReplica.
func (n *Node) AddReplica(ctx context.Context, id GroupID, node NodeID) error {
	if node == 0 || node != n.cfg.ID && n.cfg.Resolve(node) == "" {
		return fmt.Errorf("fsm: invalid node %d: Config.Resolve has no address for it", node)
	}
	var lagging atomic.Bool
	heard := time.Now()
	err := n.reconfigure(ctx, id, func(d *ids.Descriptor) planner {
		r, exists := d.On(ids.NodeID(node))
		voter := exists && !r.Learner
		lagging.Store(true)
		target := n.probe(ctx, node, id, query{Descriptor: d, Adding: !voter})
		if !voter || target.Busy || target.health == working {
			heard = time.Now()
		}
		_, wiped := n.wiped.Load(ids.NodeID(node))
		missing := voter && wiped || time.Since(heard) > connectTimeouts*n.cfg.ElectionTimeout
		return func(g *multiraft.Group) (*step, error) {
			switch behind, known := g.Behind(r.Replica); {
			case node == n.cfg.ID, voter && !target.reached && !wiped:
				return nil, nil
			case target.Conflict != "":
				return nil, fmt.Errorf("fsm: failed to add node %d to group %d: %s", node, id, target.Conflict)
			case target.health == stopped:
				return nil, fmt.Errorf("fsm: the replica of group %d on node %d has stopped: see its log, and call RemoveReplica", id, node)
			case missing:
				return nil, fmt.Errorf("fsm: node %d is a voter of group %d, but lacks its replica: "+
					"call RemoveReplica; a node that has lost its data needs a new ID", node, id)
			case !exists && target.reached:
				return &step{add: node, above: target.Erased}, nil
			case r.Learner && r.Replica <= target.Erased: // the node will never accept this replica ID again
				return &step{remove: node}, nil
			case target.health != working || !known || behind > multiraft.PromoteBehindMax:
				return nil, errUnfinished
			case voter:
				return nil, nil
			}
			lagging.Store(false)
			return &step{promote: node}, nil
		}
	})
	if err != nil && ctx.Err() != nil && lagging.Load() {
		return fmt.Errorf("%w: node %d has not caught up with group %d; check that it runs at its address with the same "+
			"Config.ClusterID and a new ID or its own data, and then retry or call RemoveReplica", err, node, id)
	}
	return err
}

// RemoveReplica removes a node from a group, unless it leads or the remaining voters would lack a working quorum.
// The node erases its replica when it learns of that; a stopped replica stays until it is discarded or added again.
// RemoveReplica is idempotent, and may take effect despite an error.
func (n *Node) RemoveReplica(ctx context.Context, id GroupID, node NodeID) error {
	return n.reconfigure(ctx, id, func(d *ids.Descriptor) planner {
		voters, usable, busy := 0, 0, 0
		for _, r := range d.Replicas {
			if !r.Learner && NodeID(r.Node) != node {
				voters++
				if p := n.probeMember(ctx, d, r); p.health == working {
					usable++
				} else if p.Busy {
					busy++
				}
			}
		}
		return func(*multiraft.Group) (*step, error) {
			switch _, exists := d.On(ids.NodeID(node)); {
			case !exists:
				return nil, nil
			case node == n.cfg.ID:
				return nil, fmt.Errorf("fsm: node %d leads group %d: call TransferLeader first", node, id)
			case usable+busy <= voters/2:
				return nil, fmt.Errorf("fsm: group %d would lose quorum without node %d: remove failed replicas first", id, node)
			case usable <= voters/2:
				return nil, errUnfinished
			}
			return &step{remove: node}, nil
		}
	})
}

// A step changes one replica.
type step struct {
	add, promote, remove NodeID
	above                ids.ReplicaID // an added replica gets a greater ID
}

func (s *step) encode(g *multiraft.Group) (*raftpb.ConfChangeV2, error) {
	request := &pontoonpb.ChangeReplicasRequest{Add: uint64(s.add)}
	if s.promote != 0 {
		request.Promote = []uint64{uint64(s.promote)}
	} else if s.remove != 0 {
		request.Remove = []uint64{uint64(s.remove)}
	}
	d := *g.Descriptor()
	setOrigin(&d, stampOf(&d).Origin) // it cannot be derived from later members
	d.NextReplica = max(d.NextReplica, s.above+1)
	_, change, err := multiraft.PlanReplicas(&d, g.Status().Replica, request)
	return change, err
}

// A planner runs on the group's worker, and returns the next step of a replica change, or nil if no step remains.
type planner func(*multiraft.Group) (*step, error)

var errUnfinished = errors.New("fsm: the replica change is unfinished")

// reconfigure changes a group step by step. Before each step, survey asks the nodes for what its planner needs.
func (n *Node) reconfigure(ctx context.Context, id GroupID, survey func(*ids.Descriptor) planner) error {
	for {
		// A deposed leader must not conclude from its stale members that there is nothing to do.
		_, barrierErr := n.ReadBarrier(ctx, id)
		_, g, err := n.find(id)
		if err = cmp.Or(barrierErr, err); err != nil {
			return err
		}
		d := g.Descriptor()
		plan := survey(d)
		q := &request{plan: func(g *multiraft.Group) (*step, error) {
			if g.Descriptor() != d {
				return nil, errUnfinished
			}
			return plan(g)
		}}
		if _, err := n.submit(ctx, id, q); err != errUnfinished {
			return err
		}
		clock.Sleep(ctx, n.cfg.ElectionTimeout/50)
	}
}

// TransferLeader hands a group's leadership to a voter, and waits until it leads. Proposals are rejected meanwhile.
func (n *Node) TransferLeader(ctx context.Context, id GroupID, to NodeID) error {
	r, g, err := n.find(id)
	if err != nil {
		return err
	}
	// A barrier would wait for the very Snapshot or Restore that the caller may want to get away from.
	if !r.busy.Load() || g.Status().Role != multiraft.Leader || to == n.cfg.ID {
		_, err = n.ReadBarrier(ctx, id)
	}
	if err != nil || to == n.cfg.ID {
		return err
	}
	target, exists := g.Descriptor().On(ids.NodeID(to))
	if !exists || target.Learner || n.probeMember(ctx, g.Descriptor(), target).health != working {
		return fmt.Errorf("fsm: invalid node %d: expected a reachable voter of group %d that can apply commands", to, id)
	}
	g.TransferLeader(target.Replica)
	ctx, cancel := context.WithTimeout(ctx, 2*n.cfg.ElectionTimeout) // Raft gives up after one
	defer cancel()
	for leaderOf(g) != to {
		if err := cmp.Or(ctx.Err(), context.Cause(r.ctx)); err != nil {
			return fmt.Errorf("%w: node %d has not taken over: %w", ErrOutcomeUnknown, to, err)
		}
		clock.Sleep(ctx, n.cfg.ElectionTimeout/100)
	}
	return nil
}
