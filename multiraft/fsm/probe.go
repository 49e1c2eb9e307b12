package fsm

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A probe asks a node about one group. The query and the report are JSON:
//
//	request    group(8) replica(8) query
//	response   health(1) report

// connectTimeouts is how many election timeouts a node gets to respond before it counts as lost.
const connectTimeouts = 5

// health is the state of the probed replica. Raft's progress cannot replace it: a replica acknowledges entries while it
// restores, and the leader of an idle group does not notice that one has stopped.
type health byte

const (
	unavailable health = iota
	working
	stopped
)

type query struct {
	Descriptor *ids.Descriptor `json:",omitempty"` // the sender's
	Adding     bool            `json:",omitempty"` // the sender leads, and wants to create a replica on the node
	Fence      *fence          `json:",omitempty"` // to be applied first
}

type report struct {
	reached bool // the node has responded
	health  health

	Descriptor          *ids.Descriptor  `json:",omitempty"` // nil without a replica
	LastTerm, LastIndex uint64           // of its log
	Busy                bool             // Snapshot or Restore is running
	Erased              ids.ReplicaID    // the node accepts only greater replica IDs
	Conflict            string           `json:",omitempty"` // why the node cannot serve the sender's group, and the remedy
	BootstrapRecord     *bootstrapRecord `json:",omitempty"`
	Fence               *fence           `json:",omitempty"`
}

func (n *Node) probeMember(ctx context.Context, d *ids.Descriptor, member ids.ReplicaDesc) report {
	return n.probe(ctx, NodeID(member.Node), GroupID(d.ID), query{Descriptor: d})
}

// probe returns the zero report if the node, which may be this one, does not respond.
func (n *Node) probe(ctx context.Context, node NodeID, id GroupID, q query) (p report) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.ElectionTimeout)
	defer cancel()
	var member ids.ReplicaDesc
	if q.Descriptor != nil {
		member, _ = q.Descriptor.On(ids.NodeID(node))
	}
	if node == n.cfg.ID {
		p, _ = n.describe(id, member.Replica, q)
		return p
	}
	body, _ := json.Marshal(q) // of plain data
	request := append(appendNumbers(nil, uint64(id), uint64(member.Replica)), body...)
	response, err := transport.Call(ctx, n.net, ids.NodeID(node), transport.MethodNode, request)
	if err != nil || len(response) == 0 || json.Unmarshal(response[1:], &p) != nil {
		return report{}
	}
	p.reached, p.health = true, health(response[0])
	return p
}

func (n *Node) handleProbe(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	if !n.probes.Run(func(context.Context) { reply(n.serveProbe(NodeID(from), payload)) }) {
		reply(nil, ErrBusy)
	}
}

// probesMax bounds the probes that a node serves at once.
const probesMax = 1 << 14

func (n *Node) serveProbe(from NodeID, payload []byte) ([]byte, error) {
	var head struct {
		Group   GroupID
		Replica ids.ReplicaID
	}
	var q query
	size, err := binary.Decode(payload, binary.BigEndian, &head)
	if err == nil {
		err = json.Unmarshal(payload[size:], &q)
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.cfg.ElectionTimeout)
	defer cancel()
	switch id := head.Group; {
	case err != nil:
	case q.Fence != nil:
		err = n.exclusively(ctx, id, func() error { return n.applyFence(id, q.Fence) })
	case q.Adding:
		err = n.exclusively(ctx, id, func() error { return n.makeRoom(id, from, q) })
	}
	if err != nil {
		return nil, err
	}
	p, err := n.describe(head.Group, head.Replica, q)
	body, _ := json.Marshal(p)
	return append([]byte{byte(p.health)}, body...), err
}

func (n *Node) describe(id GroupID, wanted ids.ReplicaID, q query) (report, error) {
	if n.ctx.Err() != nil || !n.tasks.Enter() {
		return report{}, ErrClosed
	}
	defer n.tasks.Leave()
	r := n.replica(id)
	d, self := r.identity()
	p := report{
		reached:    true,
		Descriptor: d, Conflict: n.conflict(r, q), BootstrapRecord: n.bootstrapRecords.get(id), Fence: n.fences.get(id),
	}
	s, stored, stateErr := n.engine.Range(ids.RangeID(id))
	erased, err := n.engine.Tombstone(ids.RangeID(id))
	if err = cmp.Or(stateErr, err); err != nil {
		return report{}, err
	}
	if p.Erased = erased; stored {
		term, _ := n.engine.Term(ids.RangeID(id), s.Last) // fails only if a leader has just changed the log
		p.LastTerm, p.LastIndex = max(term, s.Applied.Term), s.Last
	}
	switch {
	case d == nil || self != wanted || q.Descriptor != nil && !related(d, q.Descriptor):
	case r.ctx.Err() != nil:
		p.health = stopped
	default:
		if p.Busy = r.busy.Load(); r.ready.Load() {
			p.health = working
		}
	}
	return p, nil
}

// conflict says why this node, with its replica or nil, cannot be a member of the group that sends a query.
func (n *Node) conflict(r *replica, q query) string {
	const remedy = ": if that is not needed, call DiscardReplica there"
	switch d, self := r.identity(); {
	case q.Descriptor == nil:
	case n.fenced(q.Descriptor):
		return "it knows that RecoverGroup has superseded this leader: use the recovered group, or another node"
	case d == nil && q.Adding && r.exists():
		return "it is creating a different group with this ID" + remedy
	case d == nil:
	case !related(d, q.Descriptor), q.Adding && self >= q.Descriptor.NewReplica():
		return "it has a replica of a different group with this ID, or one from before RecoverGroup" + remedy
	case q.Adding && stampOf(d).Origin != stampOf(q.Descriptor).Origin: // one is unknown, which is too weak for an erasure
		return "it has a replica that may belong to a different group with this ID" + remedy
	}
	return ""
}

// makeRoom erases the replica of a joining node that has called CreateGroup with its new peers. Such a replica has
// never had a leader, so it holds only what NewStateMachine returns.
func (n *Node) makeRoom(id GroupID, leader NodeID, q query) error {
	r := n.replica(id)
	if !r.exists() || n.conflict(r, q) == "" {
		return nil
	}
	unused := false
	if g := r.group.Load(); g != nil {
		_, peer := g.Descriptor().On(ids.NodeID(leader))
		unused = peer && g.Status().Last == 1 && !stampOf(g.Descriptor()).confirmed()
	} else if f := n.bootstrapRecords.get(id); r.unconfirmed.Load() != nil && f != nil {
		unused = slices.Contains(f.Members, leader) && f.Seed.Index == 1
	}
	if !unused {
		return nil
	}
	return n.erase(r, "it was created after its group, has never had a leader, and is replaced by AddReplica")
}
