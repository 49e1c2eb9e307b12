package job

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// incompleteShown is how long an incomplete backup is reported if its location has no schedule, and so may never be
// used again.
const incompleteShown = 24 * time.Hour

// StoppedProblems warns of the schedules that a restore has stopped.
func StoppedProblems(settings map[string][]byte) (out []*pontoonpb.Problem) {
	for _, t := range Stopped(settings) {
		text := fmt.Sprintf("a restore has stopped the backups to %s, which belongs to the original cluster", t.Location)
		out = append(out, problem.BackupStopped.New(text))
	}
	return out
}

// Overview lists the scheduled locations, then the most recent successful backup to any other location.
func Overview(all []*Target, now time.Time) *pontoonpb.BackupOverview {
	shown := Scheduled(all)
	var manual *Target
	for _, t := range all {
		if t.Schedule != nil || t.Status.Last.Time.IsZero() || len(Aliases(shown, t.Location)) > 0 {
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

// Problems reports the backups that have failed, are overdue or were lost.
func Problems(all []*Target, now time.Time) (out []*pontoonpb.Problem) {
	add := func(kind *problem.Kind, since time.Duration, format string, args ...any) {
		p := kind.New(fmt.Sprintf(format, args...))
		p.SinceMs = max(since, 0).Milliseconds()
		out = append(out, p)
	}
	for _, t := range Scheduled(all) {
		switch late := t.Late(now); {
		case t.Status.Error != "":
			add(problem.BackupFailed, late, "backups to %s fail: %s", t.Location, t.Status.Error)
		case t.Overdue(now):
			add(problem.BackupOverdue, late, "the backup to %s is overdue by %v", t.Location, late.Round(time.Second))
		}
	}
	for _, t := range all {
		alreadyFails := t.Schedule != nil && t.Status.Error != ""
		if l := t.OpenLoss(now); l != nil && !alreadyFails {
			add(problem.BackupsLost, now.Sub(l.Noticed), "%s has lost backups, including that of revision %d", t.Location, l.Revision)
		}
		age := now.Sub(t.Status.Incomplete.Time)
		if t.Schedule == nil && t.Status.Error != "" && age < incompleteShown {
			add(problem.BackupIncomplete, age, "the last backup to %s failed: %s", t.Location, t.Status.Error)
		}
	}
	return out
}

// Misdated warns of locations whose last backup is dated in the future.
func Misdated(all []*Target, now time.Time) (out []*pontoonpb.Problem) {
	for _, t := range all {
		if at := t.Status.Last.Time; walltime.Ahead(at, now) {
			out = append(out, problem.BackupMisdated.New(fmt.Sprintf("the last backup to %s is dated in the future (%s), so its age is unknown",
				t.Location, at.UTC().Format(time.RFC3339))))
		}
	}
	return out
}
