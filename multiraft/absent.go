package multiraft

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// absentReplicas has groups without a replica on this node, although other replicas send messages to one. The
// replica will soon be created, by a snapshot or by a split that this node has not applied yet. Until then
// the host answers the sender, which would otherwise not continue:
//
//	append    ──► refused, as by a replica with an empty log; then the leader sends a snapshot
//	heartbeat ──► answered; then the leader tries again after a snapshot that was turned away
//	pre-vote  ──► noteAbsent; then the candidate sends a snapshot (a seed)
//
// No answer promises anything, so no state has to be kept. An answer to a heartbeat without its context
// proves no leadership. If the replica was here and was removed, there is no answer.
type absentReplicas struct {
	mu    sync.Mutex
	since map[ids.RangeID]time.Time // guarded by mu: when the first append or pre-vote came
}

// absentReplicasMax bounds the groups in since.
const absentReplicasMax = 4096

// answer answers a message for a replica that is not here.
func (a *absentReplicas) answer(h *Host, from ids.NodeID, m *pontoonpb.RaftMessage) {
	if isNote(m.GetMessage()) && !isStamped(m.GetMessage()) {
		return
	}
	msg, _, err := decodeStamped(m.GetMessage()) // a rejection needs no vouch
	if err != nil {
		return
	}
	if gone, err := h.cfg.Engine.Tombstone(ids.RangeID(m.GetRangeId())); err != nil || gone >= ids.ReplicaID(m.GetToReplica()) {
		return
	}
	reply := &raftpb.Message{To: msg.From, From: new(m.GetToReplica()), Term: msg.Term}
	var payload []byte
	switch {
	case msg.GetType() == raftpb.MsgHeartbeat:
		reply.Type = raftpb.MsgHeartbeatResp.Enum()
		payload = encodeMessage(reply)
	case msg.GetType() == raftpb.MsgApp && a.patient(ids.RangeID(m.GetRangeId()), h.cfg.HeartbeatInterval):
		reply.Type = raftpb.MsgAppResp.Enum()
		reply.Index, reply.Reject, reply.RejectHint = msg.Index, new(true), proto.Uint64(0)
		payload = encodeMessage(reply)
	case msg.GetType() == raftpb.MsgPreVote && a.patient(ids.RangeID(m.GetRangeId()), h.cfg.ElectionTimeout):
		payload = note{kind: noteAbsent, from: m.GetToReplica()}.encode()
	default:
		return
	}
	h.cfg.Transport.SendRaft(from, []*pontoonpb.RaftMessage{{
		RangeId: m.GetRangeId(), ToReplica: msg.GetFrom(), Message: payload,
	}})
}

// patient reports whether a group has had no replica here for some time. Usually the split that creates the
// replica is applied soon, and a snapshot would be wasted.
func (a *absentReplicas) patient(r ids.RangeID, wait time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	since, ok := a.since[r]
	now := time.Now()
	if !ok || now.Sub(since) > time.Minute {
		if a.since == nil || len(a.since) >= absentReplicasMax {
			a.since = make(map[ids.RangeID]time.Time)
		}
		a.since[r] = now
		return false
	}
	return now.Sub(since) >= wait
}
