package admincmd

import (
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// rebalancingView is the progress of all repairs, decommissions and moves.
type rebalancingView struct {
	ReplicasLeft      uint32   `json:"replicasLeft"`
	BytesLeft         uint64   `json:"bytesLeft"`
	LeadersLeft       uint32   `json:"leadersLeft"`
	RangesLeft        uint32   `json:"rangesLeft"` // to split or merge
	ReplicasDone      uint32   `json:"replicasDone"`
	ReplicasPerSecond float64  `json:"replicasPerSecond"`
	BytesPerSecond    float64  `json:"bytesPerSecond"`
	RemainingMillis   int64    `json:"remainingMillis,omitempty"` // absent: unknown
	WaitsFor          []string `json:"waitsFor,omitempty"`
	Blocked           bool     `json:"blocked"`
	Text              string   `json:"text"`
}

// newRebalancingView returns nil if no rebalancing is in progress.
func newRebalancingView(r *pontoonpb.Rebalancing) *rebalancingView {
	if r == nil {
		return nil
	}
	return &rebalancingView{
		ReplicasLeft: r.ReplicasLeft, BytesLeft: r.BytesLeft, LeadersLeft: r.LeadersLeft, RangesLeft: r.RangesLeft,
		ReplicasDone: r.ReplicasDone, ReplicasPerSecond: r.ReplicasPerSecond, BytesPerSecond: r.BytesPerSecond,
		RemainingMillis: r.RemainingMs, WaitsFor: r.WaitsFor, Blocked: r.Blocked, Text: r.Text,
	}
}

func (r *rebalancingView) print(p *page) {
	if r == nil {
		return
	}
	p.entry("Progress", r.Text)
	for _, text := range r.WaitsFor {
		p.entry("Waiting", text)
	}
}

// whyNoSteps explains a plan without steps while work is left. Leader transfers, splits and merges are never queued:
// those that are left are the steps of the last periodic plan, which has already sent them.
func (r *rebalancingView) whyNoSteps() string {
	if r.ReplicasLeft > 0 {
		return "nothing can start now; " + humanize.Count(r.ReplicasLeft, "replica") + " left"
	}
	return "none; the steps that are left have started, and count until the next plan sees them done"
}

// withProgress adds the cluster's rate, estimate and obstacles to a stage of a command that waits for replicas.
func withProgress(s cli.Stage, r *pontoonpb.Rebalancing) cli.Stage {
	if r.GetReplicasLeft() == 0 {
		return s
	}
	if r.Blocked && len(r.WaitsFor) > 0 {
		s.Text += "; blocked: " + strings.Join(r.WaitsFor, "; ")
	} else {
		s.Text += "; in all, " + r.Text
	}
	return s
}
