package multiraft

import (
	"cmp"
	"errors"

	"github.com/pontoon-kv/pontoon/multiraft/internal/catchup"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Sending is a copy that this node sends: a snapshot, and then the log that was written meanwhile.
type Sending = snapshot.Transfer

// SetSnapshotRate overrides Config.SnapshotBytesPerSecond, also for the snapshots in flight. 0 restores it.
func (h *Host) SetSnapshotRate(bytesPerSecond int64) {
	h.sender.SetRate(cmp.Or(bytesPerSecond, h.cfg.SnapshotBytesPerSecond))
}

// Sending returns the copies that this node sends now, by range.
func (h *Host) Sending() []Sending { return h.sender.Transfers() }

// snapshotSource queues the snapshots that one replica sends. Its jobs run on other goroutines, so they read only
// what the group publishes.
type snapshotSource struct {
	sender  *snapshot.Sender
	members *members
	status  *publishedStatus
	inbox   *inbox                  // gets commandReport
	bytes   func(ids.RangeID) int64 // Config.SnapshotBytes
	copies  catchup.Copies          // belongs to the worker

	quarantined func() bool // StateMachine.Quarantined

	heartbeats *quiesce.Heartbeats // belongs to the worker
	replayAt   map[uint64]int64    // the host's tick at which a follower's paused replay resumes; belongs to the worker
}

// send queues a leader's snapshot for a follower, and reports the result to the inbox.
func (s *snapshotSource) send(to ids.ReplicaID, term, index uint64) {
	job := s.job(to, func(now Status) bool { return now.Role == Leader && now.Term == term })
	job.From, job.Term, job.Flight = s.members.self, term, s.copies.Begin(uint64(to), job.Node, index)
	job.ForQuorum = s.members.needsForQuorum(to, s.acknowledges)
	job.Done = func(err error) {
		s.inbox.enqueue(command{kind: commandReport, replica: to, flight: job.Flight, err: err})
	}
	if job.Node == 0 {
		job.Done(errors.New("the replica's node is unknown"))
	} else if err := s.sender.Enqueue(job); err != nil {
		job.Done(err)
	}
}

// acknowledges reports whether a leader can expect a replica to acknowledge new entries.
func (s *snapshotSource) acknowledges(id ids.ReplicaID) bool {
	if id == s.members.self {
		return true
	}
	responds := s.members.lives(uint64(id)) && s.heartbeats.Responsive(uint64(id), s.copies.ElectionTicks)
	return responds && !s.copies.LacksSnapshot(uint64(id))
}

// seed queues a candidate's snapshot for a voter that has no replica yet. If that fails, the next pre-vote causes another.
func (s *snapshotSource) seed(to ids.ReplicaID) {
	if _, ok := s.members.desc.Load().NodeOf(to); ok {
		job := s.job(to, func(now Status) bool { return now.Leader == 0 })
		job.ForQuorum = true // it is sent only while the other voters fail to elect a leader
		_ = s.sender.Enqueue(job)
	}
}

// dataBytes returns the size of the range before compression, or 0 if it is unknown.
func (s *snapshotSource) dataBytes() int64 {
	if s.bytes == nil {
		return 0
	}
	return s.bytes(s.members.r)
}

// job returns a job that is sent only if wanted still holds for the replica's status.
func (s *snapshotSource) job(to ids.ReplicaID, wanted func(Status) bool) snapshot.Job {
	return snapshot.Job{
		Range: s.members.r, To: to, Node: s.members.nodeOf(to), Bytes: s.dataBytes(), Repair: s.members.repairs(to),
		Wanted: func() error {
			if !wanted(s.status.load()) || s.inbox.removing.Load() {
				return errors.New("the replica's role has changed")
			}
			return nil
		},
		Sound: func() error {
			if s.quarantined() {
				return errors.New("the replica is quarantined")
			}
			return nil
		},
	}
}
