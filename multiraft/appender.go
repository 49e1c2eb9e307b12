package multiraft

import (
	"fmt"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// appender is one group's side of the log writer. It owns the hard state, counts the jobs in flight, and attaches
// changes that are not urgent to the next job. It belongs to the worker that holds the group.
type appender struct {
	writer    *logWriter
	log       *raftlog.Log
	truncator *raftlog.Truncator

	// The log writer uses these too.
	members *members
	inbox   *inbox      // gets the completions
	lost    atomic.Bool // an accepted snapshot is missing: write and acknowledge no more

	// hard is the newest hard state. hardPending is set until the log writer has its term and vote. A newer
	// commit index alone is not written; Log.RecoverCommit restores as much of it as safety requires.
	hard        *raftpb.HardState
	hardPending bool
	inFlight    int               // jobs whose completions the group has not taken from its inbox
	incoming    *incomingSnapshot // a received snapshot that Raft is deciding about
	installing  bool              // an accepted snapshot is being ingested
}

// setHard records the hard state of a MsgStorageAppend, and reports whether it needs a sync.
func (a *appender) setHard(m *raftpb.Message) (sync bool) {
	sync = a.hard.GetTerm() != m.GetTerm() || a.hard.GetVote() != m.GetVote()
	a.hard = newHardState(m.GetTerm(), m.GetVote(), m.GetCommit())
	a.hardPending = a.hardPending || sync
	return sync
}

// add passes a job to the log writer, together with the pending changes.
func (a *appender) add(job appendJob) {
	job.from = a
	if a.hardPending {
		job.hard, a.hardPending = a.hard, false
	}
	job.truncate = a.truncator.TakePending()
	a.inFlight++
	a.writer.add(job)
}

// flush writes pending changes for which there was no append.
func (a *appender) flush() {
	if a.hardPending || a.truncator.HasPending() {
		a.add(appendJob{})
	}
}

// install passes the incoming snapshot, which Raft has accepted, to the log writer. The log then begins after it.
func (a *appender) install(snap *raftpb.Snapshot) {
	in := a.incoming
	at := storage.EntryID{Term: snap.GetMetadata().GetTerm(), Index: snap.GetMetadata().GetIndex()}
	if in == nil || in.state.Applied.Index != at.Index || in.state.Applied.Term != at.Term {
		panic(fmt.Sprintf("raft accepted a snapshot at %+v that was never received", at))
	}
	a.incoming, a.installing = nil, true
	a.log.Reset(at)
	a.log.Conf = in.state.ConfState
	a.truncator.TakePending() // the snapshot deletes the whole log
	a.hardPending = true      // the job always contains a hard state
	a.add(appendJob{install: in})
}
