package control

import (
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/steplog"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestOnlySuccessfulStepsAreRecorded(t *testing.T) {
	for want, outcome := range []error{errors.New("not now"), nil} {
		s := stepWorld(func(balancer.Step) error { return outcome })
		s.reports.seen.steps = steplog.Decode(nil, time.Now())
		s.reports.ranges[3].report.Bytes = 1000
		s.advance(t.Context(), new(balancer.Planner))
		s.steps.Wait()
		counted, recorded := s.stepCounts.ByCause()[balancer.Hot].Bytes, s.reports.seen.steps.Changes
		if counted != uint64(1000*want) || len(recorded) != want {
			t.Errorf("with the outcome %v, %d bytes were counted, and %v recorded", outcome, counted, recorded)
		}
	}
}

// TestStepsAreSavedInBatches: a busy leader writes once in saveStepsEvery, and an idle one never.
func TestStepsAreSavedInBatches(t *testing.T) {
	s := stepWorld(nil)
	s.reports.seen.steps = steplog.Decode(nil, time.Now())
	writes := func(from time.Duration, busy bool) (n int) {
		for now := from; now < from+time.Minute; now += time.Second {
			if busy {
				s.recordLocked(time.Now(), steplog.Done{Kind: balancer.Split})
			}
			_, steps := s.reports.takeUnsaved(now, time.Time{}, false)
			n += b2i(steps != nil)
		}
		return n
	}
	if busy, last, idle := writes(time.Hour, true), writes(2*time.Hour, false), writes(3*time.Hour, false); busy != 12 || last != 1 || idle != 0 {
		t.Errorf("%d writes in a busy minute, then %d and %d; want 12, 1 and 0", busy, last, idle)
	}
}

// TestRequestedTransfersAreRecorded: the history has an operator's transfer once, and only if it has changed the leader.
func TestRequestedTransfersAreRecorded(t *testing.T) {
	for name, tc := range map[string]struct {
		to, reported ids.NodeID
		alsoStep     bool
		want         int
	}{
		"succeeds":            {to: 2, reported: 2, want: 1},
		"its pin enforces it": {to: 2, reported: 2, alsoStep: true, want: 1},
		"fails":               {to: 2, reported: 1},
		"leads already":       {to: 1, reported: 1},
	} {
		s, now := stepWorld(nil), time.Now()
		st := &s.reports
		st.seen.steps = steplog.Decode(nil, now)
		st.setLeaderLocked(st.ranges[3], 1, s.cfg.Clock.Now()-time.Minute)
		st.expectTransfer(s.cfg.Clock.Now(), 3, tc.to)
		s.recordTransfersLocked(now)
		if tc.alsoStep {
			s.recordLocked(now, steplog.Done{Kind: balancer.TransferLeader, Range: 3, Node: tc.to, Scheduler: byOperator, Leader: 1})
		}
		st.setLeaderLocked(st.ranges[3], tc.reported, s.cfg.Clock.Now())
		s.recordTransfersLocked(now)
		s.recordTransfersLocked(now)
		s.recordLocked(now, steplog.Done{Kind: balancer.TransferLeader, Range: 3, Node: 3, Scheduler: balancer.Leaders})
		saved := steplog.Decode(st.seen.steps.Encode(now), now)
		got := saved.Summary(now, lopsided(), steplog.Moving, 0).Changes
		if len(got) != tc.want || tc.want == 1 && (got[0].Cause != "operator" || got[0].From != 1 || got[0].To != 2) {
			t.Errorf("%s: the history has %v", name, got)
		}
	}
}
