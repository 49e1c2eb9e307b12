package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// scheduleOptions are the flags of backup schedule.
type scheduleOptions struct {
	cli.ViewOptions
	named  job.Schedule // has the defaults for the flags that are not given
	off    bool
	dryRun bool
}

// scheduleFlags are the flags that set a field of a schedule.
var scheduleFlags = []string{"every", "full", "keep", "hold-max", "recipient", "no-encryption"}

func newBackupScheduleCommand() *cobra.Command {
	o := &scheduleOptions{named: job.DefaultSchedule}
	cmd := &cobra.Command{
		Use:   "schedule [LOCATION]",
		Short: "Create, edit or list backup schedules",
		Long: `Create or edit the backup schedule for a location. An edit changes only the fields that you specify; the
defaults apply to new schedules. With no arguments, list the schedules and their latest backups.

The cluster retains the history that the next backup needs, even across compactions.

A restored cluster has the schedules of the original, but they are stopped. A new schedule replaces the stopped one. If
several are stopped, it replaces that of the same --name; remove the others with --off.

Backups fail if their directory has lost the earlier ones, and after --force-new-cluster, because the original
cluster may still use the location. They resume after pontoon backup create --accept-loss.`,
		Example: `  pontoon backup schedule s3://backups/prod --every 5m --full 7d --keep 30d
  pontoon backup schedule
  pontoon backup schedule s3://backups/prod --off`,
		Args: cli.Expect(cobra.MaximumNArgs(1), "one argument: "+archiveArg),
		RunE: o.run,
	}
	o.Register(cmd)
	cli.RegisterUnprompted(cmd, &o.dryRun)
	fs, s := cmd.Flags(), &o.named
	fs.Var(cli.DaysValue{To: &s.Every}, "every", "interval between backups, and so the most data that losing the cluster can cost")
	fs.Var(cli.DaysValue{To: &s.Full}, "full", "interval between full backups")
	fs.Var(cli.DaysValue{To: &s.Keep}, "keep", "retention period: how far back a restore is possible (0: keep all backups)")
	fs.Var(cli.DaysValue{To: &s.HoldMax}, "hold-max", "maximum time to retain history for a backup that keeps failing")
	fs.StringVar(&s.Name, "name", "", "name the schedule, and remove any other of that name; with --off, use it instead of a location")
	fs.BoolVar(&o.off, "off", false, "remove the schedule and keep existing backups")
	encryptionFlags(cmd, &s.Recipients, &s.Plaintext)
	return cmd
}

func (o *scheduleOptions) run(cmd *cobra.Command, args []string) error {
	edits := slices.DeleteFunc(slices.Clone(scheduleFlags), func(f string) bool { return !cmd.Flags().Changed(f) })
	switch {
	case len(args) == 0 && len(edits) == 0 && o.off && o.named.Name != "":
		return o.change(cmd, &pontoonpb.BackupScheduleRequest{Name: o.named.Name, Remove: true})
	case o.off && o.named.Name != "":
		return cli.Usagef("--off with --name takes no location and no other flags of the schedule")
	case len(args) == 0 && (len(edits) > 0 || o.off || o.named.Name != ""):
		return cli.Usagef("missing backup location; omit all flags to list the schedules")
	case len(args) == 0:
		return o.Show(cmd, showSchedules)
	}
	location, err := archiveAt(args[0])
	if err != nil {
		return err
	}
	if err := checkEncryption(cmd, o.named.Recipients, o.named.Plaintext); err != nil {
		return err
	}
	if o.off {
		if len(edits) > 0 {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: --off ignores --%s\n", strings.Join(edits, ", --"))
		}
		return o.change(cmd, &pontoonpb.BackupScheduleRequest{Location: location, Remove: true})
	}
	ifSet := func(flag string, d time.Duration) *int64 {
		if !slices.Contains(edits, flag) {
			return nil
		}
		return new(d.Milliseconds())
	}
	s := &o.named
	return o.change(cmd, &pontoonpb.BackupScheduleRequest{
		Location: location, Name: s.Name, Recipients: s.Recipients, Plaintext: s.Plaintext,
		EveryMs: ifSet("every", s.Every), FullMs: ifSet("full", s.Full), KeepMs: ifSet("keep", s.Keep), HoldMaxMs: ifSet("hold-max", s.HoldMax),
	})
}

// change makes or previews a change of schedules.
func (o *scheduleOptions) change(cmd *cobra.Command, req *pontoonpb.BackupScheduleRequest) error {
	req.Preview = o.dryRun
	o.Watch = 0 // it would repeat the change
	return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		resp, err := cli.Typed(ctx, a.BackupSchedule, req)
		return &scheduleChange{cli.NewOutcome(resp.GetEffects(), o.dryRun), resp.GetLocation(), resp.GetRemoved(), o.dryRun}, err
	})
}

// scheduleChange is the output of a change of schedules.
type scheduleChange struct {
	cli.Outcome
	Location string   `json:"location,omitempty"`
	Removed  []string `json:"removed,omitempty"`
	DryRun   bool     `json:"dryRun"`
}

func (c *scheduleChange) Print(w io.Writer, _ bool) error {
	c.PrintEffects(w)
	if c.DryRun {
		fmt.Fprintln(w, cli.DryRunNotice)
	}
	return nil
}

// scheduleTable is the output of backup schedule without arguments.
type scheduleTable struct {
	Schedules []scheduleView `json:"schedules"`
	Stopped   []scheduleView `json:"stopped,omitempty"` // by a restore
}

type scheduleView struct {
	Place      string       `json:"place"`
	ID         string       `json:"id"` // the label of its metrics
	Schedule   job.Schedule `json:"schedule"`
	Last       job.Result   `json:"last"`
	Error      string       `json:"error,omitempty"`
	PruneError string       `json:"pruneError,omitempty"`
	Running    bool         `json:"running"`
	Overdue    bool         `json:"overdue"`
	Lost       *job.Loss    `json:"lost,omitempty"`
}

func showSchedules(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	settings, err := a.AllSettingValues(ctx)
	out := &scheduleTable{Schedules: []scheduleView{}}
	for _, t := range job.Stopped(settings) {
		out.Stopped = append(out.Stopped, scheduleView{Place: t.Location, ID: t.ID(), Schedule: *t.Schedule})
	}
	for _, t := range job.Scheduled(job.Targets(settings)) {
		out.Schedules = append(out.Schedules, scheduleView{
			Place: t.Location, ID: t.ID(), Schedule: *t.Schedule, Last: t.Status.Last, Error: t.Status.Error,
			PruneError: t.Status.PruneError, Running: t.Status.Running, Overdue: t.Overdue(time.Now()),
			Lost: t.RecentLoss(time.Now()),
		})
	}
	return out, err
}

func (l *scheduleTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"LOCATION", "SCHEDULE", "LAST", "STATE"}, "REVISION", "ID", "NAME")
	for _, s := range l.Schedules {
		last, state := "-", "ok"
		if !s.Last.Time.IsZero() {
			last = cli.TimeText(s.Last.Time)
		}
		switch {
		case s.Error != "":
			state = "failed"
		case s.Overdue:
			state = "overdue"
		case s.Running:
			state = "running"
		case s.Last.Time.IsZero():
			state = "pending"
		}
		t.Row(s.Place, s.Schedule.Summary(), last, state, s.Last.Revision, s.ID, cmp.Or(s.Schedule.Name, "-"))
	}
	for _, s := range l.Stopped {
		t.Row(s.Place, s.Schedule.Summary(), "-", "stopped", "-", s.ID, cmp.Or(s.Schedule.Name, "-"))
	}
	return t.End()
}

func (l *scheduleTable) Warnings() (out []string) {
	for _, s := range l.Schedules {
		if s.Error != "" {
			out = append(out, s.Place+": "+s.Error)
		}
		if s.Lost != nil {
			out = append(out, s.Place+": "+s.Lost.Text(cli.TimeText))
		}
		if s.PruneError != "" && s.Schedule.Keep > 0 {
			out = append(out, s.Place+": failed to remove old backups: "+s.PruneError)
		}
	}
	return out
}
