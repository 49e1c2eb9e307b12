package balancer

import (
	"github.com/pontoon-kv/pontoon/placement/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// refusalsMax bounds the refusals of one scheduler that a plan lists.
	refusalsMax = 10
	// waitsMax limits how many ranges a scheduler finds waiting for a snapshot slot before it stops. The rest are left
	// for the next plan, because they wait for the same few nodes.
	waitsMax = 20_000
)

// draft collects the steps and refusals of a plan, and enforces the limits of each scheduler.
type draft struct {
	set    *Settings
	ledger *ledger
	survey *survey
	// focus and focusNode are the range or node to explain. All its refusals are listed.
	focus     ids.RangeID
	focusNode ids.NodeID
	// failed is Cluster.FailedSteps.
	failed retry.Log

	plan    *Plan
	by      string // the running scheduler
	steps   int    // number of steps that it has planned
	refused int    // number of refusals that it has listed
	waits   int    // number of ranges for which it found no free snapshot slot

	// awaitsSpace is set if a copy waits until others have released their reservations.
	awaitsSpace bool
}

// open starts an empty plan. It keeps the focus.
func (d *draft) open(set *Settings, l *ledger, s *survey) {
	d.set, d.ledger, d.survey, d.awaitsSpace = set, l, s, false
	d.plan = &Plan{Health: s.health, repairing: map[ids.NodeID]bool{}}
	d.begin("")
}

// begin attributes what follows to a scheduler, and resets the limits.
func (d *draft) begin(scheduler string) { d.by, d.steps, d.refused, d.waits = scheduler, 0, 0, 0 }

// step adds a step for range i, unless it is backing off, and reports whether it did. No other step is then planned for
// the range.
func (d *draft) step(i int32, s Step) bool {
	if d.backsOff(i, s.Kind) {
		return false
	}
	desc := d.survey.ranges[i].Desc
	s.Range, s.Generation, s.Scheduler = desc.ID, desc.Generation, d.by
	d.plan.Steps = append(d.plan.Steps, s)
	d.survey.marks[i] |= hasStep
	d.steps++
	return true
}

// backsOff reports whether a step of the running scheduler has failed and must not be retried yet. If so, it records a refusal.
func (d *draft) backsOff(i int32, kind StepKind) bool {
	s := d.survey
	// These two schedulers also serve repairs, which never wait: they promote the new replica, or halve a range to fit.
	repairs := s.marks[i]&misreplicated != 0 && (d.by == Finish || d.by == SplitRanges)
	if len(d.failed) == 0 || repairs || s.forecast {
		return false
	}
	reason := d.failed.Wait(s.ranges[i].Desc.ID, retry.Step{Scheduler: d.by, Kind: kind.String()}, s.now)
	if reason != "" {
		d.refuse(i, -1, reason)
	}
	return reason != ""
}

// full reports whether the running scheduler must stop, because it has planned too many steps or found too many waiting
// ranges. The finish scheduler has no limit on steps, because incomplete moves would pile up.
func (d *draft) full() bool {
	return d.by != Finish && d.steps >= d.set.StepsMax || d.waits >= waitsMax
}

// refuse records why nothing is done for a range or a node. -1 stands for none.
func (d *draft) refuse(i, node int32, reason string) {
	r := Refusal{Scheduler: d.by, Reason: reason}
	if i >= 0 {
		r.Range = d.survey.ranges[i].Desc.ID
	}
	if node >= 0 {
		r.Node = d.ledger.nodes[node].ID
	}
	wanted := r.Range != 0 && r.Range == d.focus || r.Node != 0 && r.Node == d.focusNode
	if d.refused >= refusalsMax && !wanted {
		d.plan.Unlisted++
		return
	}
	d.refused++
	d.plan.Refusals = append(d.plan.Refusals, r)
}
