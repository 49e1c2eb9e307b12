package fsm

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// AddReplica copies a group to a running node, and makes that node a voter once it has restored the state and caught up.
// It is idempotent. An error may leave a learner: call it again, or call RemoveReplica.
func (n *Node) AddReplica(ctx context.Context, id GroupID, node NodeID) error {
	if node == 0 || node != n.cfg.ID && n.cfg.Resolve(node) == "" {
		return fmt.Errorf("fsm: invalid node %d: Config.Resolve has no address for it", node)
	}
	var lagging atomic.Bool
	err := n.reconfigure(ctx, id, func(g *multiraft.Group, healthOf map[ids.ReplicaID]health) (*step, error) {
		r, exists := g.Descriptor().On(ids.NodeID(node))
		switch behind, known := g.Behind(r.Replica); {
		case !exists:
			return &step{Add: uint64(node)}, nil
		case !r.Learner:
			return nil, nil
		case healthOf[r.Replica] == stopped:
			return nil, fmt.Errorf("fsm: the new replica of group %d has stopped: see the log of node %d, and call RemoveReplica", id, node)
		case healthOf[r.Replica] != working || !known || behind > multiraft.PromoteBehindMax:
			lagging.Store(true)
			return nil, errUnfinished
		}
		lagging.Store(false)
		return &step{Promote: []uint64{uint64(node)}}, nil
	})
	if err != nil && ctx.Err() != nil && lagging.Load() {
		return fmt.Errorf("%w: node %d has not caught up with group %d; check that it runs at its address with the same "+
			"Config.ClusterID and a new ID or its own data, and then retry or call RemoveReplica", err, node, id)
	}
	return err
}

// RemoveReplica removes a node from a group, unless it leads or the remaining voters would lack a working quorum.
// The node erases its replica when it learns of that; a stopped replica stays until it is added again. RemoveReplica is
// idempotent, and may take effect despite an error.
func (n *Node) RemoveReplica(ctx context.Context, id GroupID, node NodeID) error {
	return n.reconfigure(ctx, id, func(g *multiraft.Group, healthOf map[ids.ReplicaID]health) (*step, error) {
		voters, usable := 0, 0
		for _, r := range g.Descriptor().Replicas {
			if !r.Learner && NodeID(r.Node) != node {
				if voters++; healthOf[r.Replica] == working {
					usable++
				}
			}
		}
		switch _, exists := g.Descriptor().On(ids.NodeID(node)); {
		case !exists:
			return nil, nil
		case node == n.cfg.ID:
			return nil, fmt.Errorf("fsm: node %d leads group %d: call TransferLeader first", node, id)
		case usable <= voters/2:
			return nil, fmt.Errorf("fsm: group %d would lose quorum without node %d: remove failed replicas first", id, node)
		}
		return &step{Remove: []uint64{uint64(node)}}, nil
	})
}

type step = pontoonpb.ChangeReplicasRequest

// A planner runs on the group's worker, and returns the next step of a replica change, or nil if there is none.
type planner func(*multiraft.Group, map[ids.ReplicaID]health) (*step, error)

var errUnfinished = errors.New("fsm: the replica change is unfinished")

func (n *Node) reconfigure(ctx context.Context, id GroupID, plan planner) error {
	for {
		_, g, err := n.find(id)
		if err != nil {
			return err
		}
		healthOf := map[ids.ReplicaID]health{}
		// A deposed leader must not conclude from its stale members that there is nothing to do.
		if _, err := n.ReadBarrier(ctx, id); err != nil {
			return err
		}
		for _, r := range g.Descriptor().Replicas {
			healthOf[r.Replica] = n.probe(ctx, id, r)
		}
		q := &request{plan: func(g *multiraft.Group) (*step, error) { return plan(g, healthOf) }}
		if _, err := n.submit(ctx, id, q); err != errUnfinished {
			return err
		}
		clock.Sleep(ctx, n.cfg.ElectionTimeout/50)
	}
}

// TransferLeader hands a group's leadership to a voter, and waits until it leads. Proposals are rejected meanwhile.
func (n *Node) TransferLeader(ctx context.Context, id GroupID, to NodeID) error {
	_, barrierErr := n.ReadBarrier(ctx, id)
	r, g, err := n.find(id)
	if err = cmp.Or(barrierErr, err); err != nil || to == n.cfg.ID {
		return err
	}
	target, exists := g.Descriptor().On(ids.NodeID(to))
	if !exists || target.Learner || n.probe(ctx, id, target) != working {
		return fmt.Errorf("fsm: invalid node %d: expected a reachable voter of group %d", to, id)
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

// health is the response to a probe. Raft's progress cannot replace it: a replica acknowledges entries while it restores,
// and the leader of an idle group does not notice that one has stopped.
type health byte

const (
	unavailable health = iota
	working
	stopped
)

func (n *Node) probe(ctx context.Context, id GroupID, r ids.ReplicaDesc) health {
	if NodeID(r.Node) == n.cfg.ID {
		return working
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.ElectionTimeout)
	defer cancel()
	response, err := transport.Call(ctx, n.net, r.Node, transport.MethodNode, appendNumbers(nil, uint64(id), uint64(r.Replica)))
	if err != nil || len(response) == 0 {
		return unavailable
	}
	return health(response[0])
}

func (n *Node) handleProbe(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	var probe struct{ Group, Replica uint64 }
	_, malformed := binary.Decode(payload, binary.BigEndian, &probe)
	h := unavailable
	switch r, g, err := n.find(GroupID(probe.Group)); {
	case g == nil || uint64(g.Status().Replica) != probe.Replica:
	case errors.Is(err, ErrStopped):
		h = stopped
	case err == nil && r.loaded.Load():
		h = working
	}
	reply([]byte{byte(h)}, malformed)
}
