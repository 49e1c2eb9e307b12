package node

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// incompleteShown is how long an incomplete backup to a location without a schedule is a problem. The location
// may never be used again.
const incompleteShown = 24 * time.Hour

// addBackupProblems adds failed, overdue and incomplete backups to placement's overview.
func (n *Node) addBackupProblems(ctx context.Context, out *pontoonpb.OverviewResponse) {
	settings, err := n.client.Settings(ctx)
	if err != nil {
		out.Errors = append(out.Errors, "failed to read the state of backups: "+err.Error())
		return
	}
	overview.Add(out, backupProblems(job.Targets(settings), time.Now())...)
}

func backupProblems(all []*job.Target, now time.Time) (out []*pontoonpb.Problem) {
	for _, t := range job.Scheduled(all) {
		p := &pontoonpb.Problem{SinceMs: t.Late(now).Milliseconds()}
		switch {
		case t.Status.Error != "":
			p.Kind = overview.KindBackupFailed
			p.Text = fmt.Sprintf("backups to %s fail: %s", t.Location, t.Status.Error)
			p.Remedy = "fix the cause and wait for the retry, or remove the schedule with pontoon backup schedule --off"
		case t.Overdue(now):
			p.Kind = overview.KindBackupOverdue
			p.Text = fmt.Sprintf("the backup to %s is overdue by %v", t.Location, t.Late(now).Round(time.Second))
			p.Remedy = "check that all nodes can write to the location, and the log of the sequencer's node"
		default:
			continue
		}
		out = append(out, p)
	}
	for _, t := range all {
		age := now.Sub(t.Status.Incomplete.Time)
		if t.Schedule == nil && t.Status.Error != "" && age < incompleteShown {
			out = append(out, &pontoonpb.Problem{
				Kind: overview.KindBackupFailed, SinceMs: max(age, 0).Milliseconds(),
				Text:   fmt.Sprintf("the last backup to %s failed: %s", t.Location, t.Status.Error),
				Remedy: "run pontoon backup create again once all ranges have quorum",
			})
		}
	}
	return out
}
