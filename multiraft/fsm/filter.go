package fsm

import (
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// A stamper is the host's transport. It adds a stamp to each Raft message.
type stamper struct {
	transport.Transport
	node *Node
}

func (s stamper) SendRaft(to ids.NodeID, messages []*pontoonpb.RaftMessage) bool {
	for _, m := range messages {
		if d := s.node.replica(GroupID(m.RangeId)).descriptor(); d != nil {
			m.Message = stampOf(d).appendTo(m.Message)
		}
	}
	return s.Transport.SendRaft(to, messages)
}

// handleRaft passes those messages to the host whose senders have the same lineage as the local replica.
func (n *Node) handleRaft(from ids.NodeID, messages []*pontoonpb.RaftMessage) {
	admitted := messages[:0]
	for _, m := range messages {
		if n.admit(from, m) {
			admitted = append(admitted, m)
		}
	}
	n.host.HandleRaft(from, admitted)
}

// admit removes the stamp from a message, and reports whether the host may see it.
func (n *Node) admit(from ids.NodeID, m *pontoonpb.RaftMessage) bool {
	id, to := GroupID(m.RangeId), ids.ReplicaID(m.ToReplica)
	message, theirs, stamped := cutStamp(m.Message)
	m.Message = message
	if stamped && n.fences.get(id).covers(theirs) {
		n.announceFence(id, NodeID(from))
		return false
	}
	r := n.replica(id)
	if r != nil && r.unconfirmed.Load() != nil {
		tasks.Signal(r.recheck) // the sender may have all confirmations
		return false
	}
	d, self := r.identity()
	if d == nil {
		return true
	}
	// Without a stamp or an origin, the replica IDs still expose most mistakes.
	sender, leads := multiraft.MessageSender(message)
	later := !stamped || theirs.Generation > uint64(d.Generation)
	_, listed := d.NodeOf(sender)
	removed := !listed && sender < d.NewReplica() // the host tells it so
	switch {
	case stamped && !theirs.matches(stampOf(d)):
	case !removed && !mayHave(d, from, sender, later):
	case to > self && (removed || !mayHave(d, ids.NodeID(n.cfg.ID), to, later)):
	default:
		if leads && !r.led.Load() {
			r.led.Store(true)
		}
		return to <= self || leads // a message for a successor erases this replica
	}
	r.warnUnrelated(from)
	return false
}

func (n *Node) handleSnapshot(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	if body, t, _ := snapshot.Split(payload); t.Kind == snapshot.Begin {
		h, err := snapshot.DecodeHeader(body)
		own := n.replica(GroupID(t.Range)).descriptor()
		if d := h.State.Descriptor; err == nil && (n.fenced(d) || own != nil && !related(own, d)) {
			reply(nil, errors.New("the node knows a different group with this ID"))
			return
		}
	}
	n.host.HandleSnapshot(from, payload, reply)
}

func (r *replica) warnUnrelated(from ids.NodeID) {
	if last := r.warned.Load(); (last == nil || time.Since(*last) > time.Minute) && r.warned.CompareAndSwap(last, new(time.Now())) {
		r.log().Warn("ignoring a node that has a different group with the same ID: "+
			"call DiscardReplica where it was created by mistake, and join with AddReplica", zap.Uint64("node", uint64(from)))
	}
}
