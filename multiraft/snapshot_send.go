package multiraft

import (
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// Sending is a snapshot that this node sends.
type Sending struct {
	Range ids.RangeID
	To    ids.NodeID
	// Total is an estimate. 0 means that it is unknown.
	Done, Total int64
	Since       time.Time
}

// Sending returns the snapshots that this node sends now, by range.
func (h *Host) Sending() []Sending {
	all := []Sending{}
	for _, t := range h.sender.Transfers() {
		all = append(all, Sending(t))
	}
	return all
}

// sendSnapshot queues the snapshot that a MsgSnap of Raft stands for.
func (g *Group) sendSnapshot(m *raftpb.Message) {
	to, term := ids.ReplicaID(m.GetTo()), m.GetTerm()
	g.raft.SnapshotQueued(m)
	job := g.snapshotJob(to, func(s Status) bool { return s.Role == Leader && s.Term == term })
	job.From, job.Term = g.replica, term
	job.Done = func(err error) { g.inbox.enqueue(command{kind: commandReport, replica: to, err: err}) }
	if job.Node == 0 {
		job.Done(errors.New("the replica's node is unknown"))
	} else if err := g.host.sender.Enqueue(job); err != nil {
		job.Done(err)
	}
}

// seed queues a candidate's snapshot for a voter that has no replica yet. If that fails, the next pre-vote causes another.
func (g *Group) seed(to ids.ReplicaID) {
	if _, ok := g.Descriptor().NodeOf(to); ok && g.role() == Candidate {
		_ = g.host.sender.Enqueue(g.snapshotJob(to, func(s Status) bool { return s.Leader == 0 }))
	}
}

// snapshotJob returns a job that is sent only if wanted still holds for the replica's status.
func (g *Group) snapshotJob(to ids.ReplicaID, wanted func(Status) bool) snapshot.Job {
	return snapshot.Job{
		Range: g.r, To: to, Node: g.members.nodeOf(to),
		Wanted: func() error {
			if !wanted(g.Status()) || g.inbox.removing.Load() {
				return errors.New("the replica's role has changed")
			}
			return nil
		},
		Sound: func() error {
			if q, ok := g.sm.(optional.Quarantiner); ok && q.Quarantined() {
				return errors.New("the replica is quarantined")
			}
			return nil
		},
	}
}
