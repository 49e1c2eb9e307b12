package control

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/steplog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// The placement leader stores the record of its steps in the same setting as the events. Every release keeps that
// setting out of backups and out of the admin API, and nodes do not poll it (queryCatalog).

const (
	// saveEvery is the minimum interval between two writes of the setting.
	saveEvery = 2 * time.Second
	// saveStepsEvery replaces saveEvery while only the record of steps has changed. A leader that crashes loses that much.
	saveStepsEvery = 5 * time.Second
)

// storedSteps decodes the record of steps in the catalog's settings.
func storedSteps(settings map[string][]byte, now time.Time) *steplog.Log {
	var stored pontoonpb.EventLog
	_ = proto.Unmarshal(settings[overview.EventsSetting], &stored) // a corrupt record starts over
	return steplog.Decode(stored.Steps, now)
}

// recordPlan updates the record of steps after a plan. before is the snapshot of the previous plan, or nil, and failed has
// the ranges whose steps have failed since. The first call of a leadership resumes from the predecessor's record.
func (s *Service) recordPlan(state *overview.State, before *balancer.Cluster, failed map[ids.RangeID]bool) {
	now, st := s.cfg.Wall.Now(), &s.reports
	if state.Leader == 0 {
		return // the leadership ended during the plan
	}
	var stored *steplog.Log
	if before == nil {
		stored = storedSteps(state.Settings, now)
	}
	atRest := steplog.StatusOf(state).State == steplog.AtRest
	st.mu.Lock()
	defer st.mu.Unlock()
	v := &st.seen
	if v.steps == nil && v.cluster != nil {
		v.steps = stored
	}
	if v.steps == nil {
		return // a new leadership began during the plan
	}
	if before != nil {
		for _, d := range v.steps.Manual(before.Ranges, state.Cluster.Ranges, failed) {
			s.recordLocked(now, d)
		}
	}
	s.recordTransfersLocked(now)
	v.stepsUnsaved = v.steps.SetRest(now, atRest) || v.stepsUnsaved
}

// requestedTransfer is a leader transfer that an operator has sent straight to the range's leader. It may still fail.
type requestedTransfer struct {
	steplog.Done
	at time.Duration
}

// expectTransfer notes an operator's transfer, so that it is recorded if it succeeds.
func (s *reports) expectTransfer(now time.Duration, id ids.RangeID, to ids.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.ranges[id]
	if r == nil || r.leader == to && now-r.since > planEvery { // a report may overtake the note, but only briefly
		return
	}
	step := balancer.Step{Kind: balancer.TransferLeader, Range: id, Node: to, Scheduler: byOperator, Reason: "requested by range transfer-leader"}
	done := steplog.Done{Step: step}
	if r.leader != to {
		done.Leader = r.leader
	}
	s.seen.transfers[id] = requestedTransfer{done, now}
}

// recordTransfersLocked records the requested transfers that the reports confirm. reports.mu must be held.
func (s *Service) recordTransfersLocked(now time.Time) {
	st := &s.reports
	for id, t := range st.seen.transfers {
		if r := st.ranges[id]; r != nil && r.leader == t.Node {
			s.recordLocked(now, t.Done)
		} else if s.cfg.Clock.Now()-t.at > stepTimeout {
			delete(st.seen.transfers, id)
		}
	}
}

// sentLocked returns what the record needs to know about a step before it changes the range. reports.mu must be held.
func (s *reports) sentLocked(step balancer.Step) steplog.Done {
	d := steplog.Done{Step: step}
	if r := s.ranges[step.Range]; r != nil {
		d.Size, d.Leader = r.report.GetBytes(), r.leader
	}
	return d
}

// recordLocked counts a step that has succeeded. reports.mu must be held.
func (s *Service) recordLocked(now time.Time, d steplog.Done) {
	if d.Kind == balancer.TransferLeader { // the step that enforces a pin may be the same transfer
		delete(s.reports.seen.transfers, d.Range)
	}
	if v := &s.reports.seen; v.steps != nil {
		d.Scheduler = v.steps.Add(now, d)
		v.stepsUnsaved = true
	}
	s.stepCounts.Add(d)
}

// Save writes the events and the record of steps to the catalog if they have changed. Unless it is urgent, it waits for
// more to accumulate. It does not wait for the write.
func (s *Service) Save(urgent bool) {
	agreed, st := s.cfg.Wall.Agreed(), &s.reports
	events, steps := st.takeUnsaved(s.cfg.Clock.Now(), agreed, urgent)
	if steps == nil {
		return
	}
	value, err := proto.Marshal(&pontoonpb.EventLog{Events: events, Steps: steps.Encode(agreed)})
	if err != nil {
		s.log.Info("failed to record cluster events", zap.Error(err))
		return
	}
	s.replica.Propose(catalog.EncodeSetting(overview.EventsSetting, value), func(r catalog.Result) {
		if r.Err != nil {
			s.log.Info("failed to record cluster events", zap.Error(r.Err))
			st.mu.Lock()
			defer st.mu.Unlock()
			st.seen.stepsUnsaved = true // try again
		}
	})
}

// takeUnsaved returns the events and a copy of the record of steps, which is nil if no write is due.
func (s *reports) takeUnsaved(now time.Duration, agreed time.Time, urgent bool) ([]*pontoonpb.Event, *steplog.Log) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := &s.seen
	due := func(every time.Duration) bool { return urgent || v.saved == 0 || now-v.saved >= every }
	if v.steps == nil || !(v.unsaved && due(saveEvery) || v.stepsUnsaved && due(saveStepsEvery)) {
		return nil, nil
	}
	v.saved, v.unsaved, v.stepsUnsaved = now, false, false
	if value := overview.AddEvents(v.events, nil, agreed); value != nil {
		v.events = overview.Events(value)
	}
	return v.events, v.steps.Clone()
}

// addHistory adds past changes to the reply to a plan query: those of its range, or else a summary of all.
func (s *Service) addHistory(q *pontoonpb.PlanQuery, state *overview.State, out *pontoonpb.PlanReply) {
	now := s.cfg.Wall.Now()
	steps := s.reports.cloneSteps()
	status := steplog.StatusOf(state)
	if steps == nil { // this leader has not planned yet
		steps = storedSteps(state.Settings, now)
		steps.SetRest(now, false)
	}
	if id := ids.RangeID(q.GetRangeId()); id != 0 {
		if slices.ContainsFunc(state.Cluster.Ranges, func(r balancer.Range) bool { return r.Desc.ID == id }) {
			out.Lines = append(out.Lines, steps.Explain(now, state.Cluster, id)...)
		}
		return
	}
	if status.State == steplog.AtRest && len(out.Steps)+len(out.UnderWay) > 0 { // the reply is newer than the last plan
		status = steplog.Moving
	}
	if status.State == steplog.AtRest {
		status = s.statusNow(state)
	}
	out.History = steps.Summary(now, state.Cluster, status, q.GetHistorySinceUnixMs())
}

// statusNow returns the status by a fresh plan. The last one may predate a change whose work is queued or blocked, and a
// script that has just made that change must not be told that rebalancing is over.
func (s *Service) statusNow(last *overview.State) steplog.Status {
	var planner balancer.Planner
	c := s.cluster()
	plan := planner.Plan(c)
	return steplog.StatusOf(&overview.State{Leader: last.Leader, Cluster: c, Plan: plan, Work: planner.Work(), Jobs: last.Jobs})
}

func (s *reports) cloneSteps() *steplog.Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen.steps == nil {
		return nil
	}
	return s.seen.steps.Clone()
}
