package catchup

import (
	"errors"
	"math"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"go.etcd.io/raft/v3/tracker"
)

// leader appends 100 entries per tick, and copies its range to replica 2.
type leader struct {
	Copies
	t         *testing.T
	view      quiesce.View
	truncated uint64
}

func newLeader(t *testing.T) *leader {
	return &leader{
		Range: 3, ElectionTicks: 2, Problems: new(problem.Board), t: t,
		view: quiesce.View{Last: 10, Commit: 10, Peers: []quiesce.Peer{{ID: 2, Alive: true}}},
	}
}

// run lets election timeouts pass, in which the replica acknowledges some entries per tick.
func (l *leader) run(timeouts int, perTick uint64) {
	for range timeouts * l.ElectionTicks {
		l.view.Last += 100
		l.view.Commit = l.view.Last
		if perTick > 0 {
			pr := &l.view.Peers[0].Progress
			pr.State, pr.Match = tracker.StateReplicate, min(max(pr.Match, 10)+perTick, l.view.Last)
		}
		l.Tick(&l.view, l.truncated, 100)
	}
}

func (l *leader) want(when string, holds bool, text string) {
	l.t.Helper()
	found := l.Problems.List()
	if (l.Hold() != math.MaxUint64) != holds || (len(found) > 0) != (text != "") || text != "" && !strings.Contains(found[0].Text, text) {
		l.t.Errorf("%s: the log is held after %d, problems: %v", when, l.Hold(), found)
	}
}

func TestLogIsHeldWhileACopyAdvances(t *testing.T) {
	l := newLeader(t)
	f := l.Begin(2, 20, 10)
	l.run(1000, 0)
	l.want("during a long snapshot", true, "")
	l.Sent(2, f, nil)
	l.run(500, 200)
	l.want("during a long catch-up", true, "")
	l.view.Peers[0].Alive = false
	l.run(30, 0)
	l.want("during a restart of the receiver", true, "")
	l.view.Peers[0].Alive = true
	l.run(2*reportAfter, 50)
	l.want("while it loses ground", true, "does not catch up")
	l.run(100, 5000)
	l.want("after it has caught up", false, "")
}

func TestStalledCopyReleasesTheLog(t *testing.T) {
	l := newLeader(t)
	l.Sent(2, l.Begin(2, 20, 10), nil)
	l.view.Peers[0].Alive = false
	l.run(stalledAfter.Get()+1, 0)
	l.want("after the receiver has failed", false, "")
}

func TestLostLogIsReported(t *testing.T) {
	l := newLeader(t)
	f := l.Begin(2, 20, 10)
	l.truncated = 11
	l.run(1, 0)
	l.want("without the log", false, "had to start over")
	l.Sent(2, f, errors.New("cancelled"))
	l.Begin(2, 20, l.view.Last)
	l.run(1, 0)
	l.want("during the next attempt", true, "had to start over")
	l.view.Peers = nil
	l.run(1, 0)
	l.want("after the replica's removal", false, "")
}

func TestFailuresAreReported(t *testing.T) {
	for cause, reported := range map[string]string{"broken": "keep failing: broken", "too many incoming snapshots, try later": ""} {
		l := newLeader(t)
		for range reportAfter + 1 {
			l.want("at first", false, "")
			l.Sent(2, l.Begin(2, 20, 10), errors.New(cause))
			l.run(1, 0)
		}
		l.want(cause, false, reported)
		l.Sent(2, l.Begin(2, 20, 10), nil)
		l.want("after a success", true, "")
	}
}

// TestResultOfEarlierTerm: Raft would take it for the failure of the current snapshot, and request a third.
func TestResultOfEarlierTerm(t *testing.T) {
	l := newLeader(t)
	old := l.Begin(2, 20, 10)
	l.Reset()
	if current := l.Begin(2, 20, 10); l.Sent(2, old, errors.New("cancelled")) || !l.Sending() || !l.Sent(2, current, nil) {
		t.Error("the results of two snapshots were confused")
	}
}
