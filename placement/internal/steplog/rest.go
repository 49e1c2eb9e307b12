package steplog

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The values of pontoonpb.BalanceHistory.State.
const (
	AtRest  = "at-rest"
	Active  = "active"
	Waiting = "waiting"
	Paused  = "paused"
	Unknown = "unknown"
)

// Status says whether rebalancing is over, and if not, why.
type Status struct{ State, Why string }

// Moving is the status while steps are planned or in flight.
var Moving = Status{Active, "steps are in progress"}

// StatusOf returns AtRest only if a plan saw the whole cluster, with every scheduler running, and left nothing to do.
func StatusOf(s *overview.State) Status {
	if s.Leader == 0 || s.Listening || s.Plan == nil {
		return Status{Unknown, "the placement leader is new, and still collecting reports"}
	}
	if len(s.Doing)+len(s.Plan.Steps) > 0 || s.Work.Active {
		return Moving
	}
	paused := slices.DeleteFunc(balancer.SchedulerNames(), func(name string) bool { return !s.Cluster.Settings.Paused[name] })
	if len(paused) > 0 {
		return Status{Paused, "paused schedulers may have work left (" + strings.Join(paused, ", ") + "); see pontoon balance resume"}
	}
	if why := waitsFor(s); why != "" {
		return Status{Waiting, why}
	}
	return Status{State: AtRest}
}

// waitsFor says why a cluster without steps may have work left, or returns "".
func waitsFor(s *overview.State) string {
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; !n.Live && !n.Expected && n.State != balancer.Gone {
			return nodeName(s.Cluster, n.ID) + " is unreachable"
		}
	}
	w, health := s.Work, s.Plan.Health
	switch {
	case w.Replicas+w.Leaders+w.Ranges+len(s.Plan.Moves) > 0 || w.Shortfall != nil || slices.ContainsFunc(s.Plan.Refusals, postponed):
		return "steps are queued or blocked"
	case s.Plan.AwaitsSizes:
		return "replicas will move when their ranges are measured"
	case health.TooFew+health.Displaced > 0:
		return "some ranges lack the replicas that they should have; see pontoon cluster status"
	case slices.ContainsFunc(s.Jobs, changesRanges):
		return "an operator's job has not ended; see pontoon job list"
	case len(s.Leaderless) > 0:
		return "no leader is known for " + humanize.GroupedCount(len(s.Leaderless), "range")
	}
	return ""
}

// changesRanges reports whether a job has steps to take. A pin only keeps things as they are.
func changesRanges(record *pontoonpb.JobRecord) bool {
	job := catalog.JobFromProto(record)
	return !job.IsPin()
}

// postponed reports whether a refused step remains to be done. Other refusals explain why the cluster stays as it is.
func postponed(r balancer.Refusal) bool {
	return r.Queued() || r.Scheduler == balancer.Drain || r.Scheduler == balancer.Decommission
}
