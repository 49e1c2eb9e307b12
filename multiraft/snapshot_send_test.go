package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
)

func TestSnapshotSourceReportsUnknownNode(t *testing.T) {
	s := snapshotSource{members: testMembers(), inbox: &inbox{push: func() {}}, heartbeats: &quiesce.Heartbeats{}}
	s.seed(5)
	s.send(5, 2, 10)
	if c := s.inbox.take().commands; len(c) != 1 || c[0].kind != commandReport || c[0].replica != 5 || c[0].err == nil {
		t.Errorf("got %+v, want one failure for replica 5", c)
	}
}

func TestSnapshotJobRereadsStatus(t *testing.T) {
	s := snapshotSource{members: testMembers(), status: &publishedStatus{}, inbox: &inbox{}, quarantined: func() bool { return false }}
	job := s.job(2, func(now Status) bool { return now.Leader == 0 })
	if job.Range != 7 || job.Node != 20 || job.Wanted() != nil || job.Sound() != nil {
		t.Fatalf("got %+v, wanted: %v, sound: %v", job, job.Wanted(), job.Sound())
	}
	if s.status.store(&Status{Leader: 2}); job.Wanted() == nil {
		t.Error("the job is still wanted after the status has changed")
	}
	s.status.store(&Status{})
	if s.inbox.removing.Store(true); job.Wanted() == nil {
		t.Error("the job is still wanted during a removal")
	}
}
