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

// addBackupProblems adds the state of backups, and their problems, to placement's overview.
func (n *Node) addBackupProblems(ctx context.Context, out *pontoonpb.OverviewResponse) {
	settings, err := n.client.Settings(ctx)
	if err != nil {
		out.Errors = append(out.Errors, "failed to read the state of backups: "+err.Error())
		return
	}
	targets, now := job.Targets(settings), time.Now()
	overview.Add(out, backupProblems(targets, now)...)
	out.Backups = backupOverview(targets, now)
}

// backupOverview lists the scheduled locations, then the most recent successful backup to any other location.
func backupOverview(all []*job.Target, now time.Time) *pontoonpb.BackupOverview {
	shown := job.Scheduled(all)
	var manual *job.Target
	for _, t := range all {
		if t.Schedule != nil || t.Status.Last.Time.IsZero() || len(job.Aliases(shown, t.Location)) > 0 {
			continue
		}
		if manual == nil || t.Status.Last.Time.After(manual.Status.Last.Time) {
			manual = t
		}
	}
	if manual != nil {
		shown = append(shown, manual)
	}
	out := &pontoonpb.BackupOverview{}
	for _, t := range shown {
		last := t.Status.Last
		l := &pontoonpb.BackupLocation{
			Location: t.Location, LastRevision: int64(last.Revision), Encrypted: last.Encrypted,
			Error: t.Status.Error, Overdue: t.Overdue(now), Running: t.Status.Running,
		}
		if t.Schedule != nil {
			l.EverySeconds = int64(t.Schedule.Every.Seconds())
		}
		if !last.Time.IsZero() {
			l.LastUnixMs = last.Time.UnixMilli()
		}
		out.Locations = append(out.Locations, l)
	}
	return out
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
