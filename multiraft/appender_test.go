package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// testLog returns an empty log after the applied entry 10 of term 1, with the voters 1 and 2. It has no engine.
func testLog() *raftlog.Log {
	s := &storage.RangeState{
		Descriptor: &ids.Descriptor{}, ConfState: &raftpb.ConfState{Voters: []uint64{1, 2}},
		Truncated: storage.EntryID{Term: 1, Index: 10},
	}
	l := raftlog.New(nil, s, nil)
	l.Applied = s.Truncated
	return l
}

// testAppender returns an appender whose jobs stay in the log writer's queue.
func testAppender() *appender {
	l := testLog()
	t := raftlog.NewTruncator(l, new(raftlog.Budget), testCounter())
	return &appender{writer: newLogWriter(&Host{}), log: l, truncator: &t, hard: newHardState(1, 0, 10)}
}

func TestAppenderWritesTermAndVoteOnce(t *testing.T) {
	a := testAppender()
	for i, c := range []struct {
		term, vote, commit uint64
		written            bool
	}{{1, 0, 11, false}, {2, 0, 11, true}, {2, 2, 11, true}, {2, 2, 12, false}} {
		before := a.inFlight
		sync := a.setHard(&raftpb.Message{Term: &c.term, Vote: &c.vote, Commit: &c.commit})
		a.flush()
		a.flush()
		jobs := a.writer.mu.jobs[before:]
		if sync != c.written || len(jobs) > 1 || (len(jobs) == 1 && jobs[0].hard == a.hard) != c.written {
			t.Errorf("step %d: sync %v, jobs %+v", i, sync, jobs)
		}
	}
}

func TestAppenderInstallReplacesTruncation(t *testing.T) {
	a := testAppender()
	a.log.Append([]*raftpb.Entry{{Term: new(uint64(1)), Index: new(uint64(11))}})
	a.truncator.Truncate(storage.EntryID{Term: 1, Index: 11})
	in := &incomingSnapshot{}
	in.state.Applied.Term, in.state.Applied.Index = 2, 20
	a.incoming = in
	a.install(&raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Term: new(uint64(2)), Index: new(uint64(20))}})
	if job := a.writer.mu.jobs[0]; job.from != a || job.install != in || job.hard == nil || job.truncate != (raftlog.Truncation{}) {
		t.Errorf("got %+v, want the snapshot and the hard state, and no truncation", job)
	}
	if a.incoming != nil || !a.installing || a.log.Last() != 20 {
		t.Errorf("incoming %v, installing %v, last index %d", a.incoming, a.installing, a.log.Last())
	}
}
