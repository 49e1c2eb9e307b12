package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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
	o := &scheduleOptions{
		named: job.Schedule{Every: 5 * time.Minute, Full: 7 * 24 * time.Hour, HoldMax: 24 * time.Hour},
	}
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
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return cli.OneArg(archiveArg)(cmd, args)
		},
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
		return o.change(cmd, func(ctx context.Context, a *cli.Conn) error {
			return o.unscheduleNamed(ctx, cmd.OutOrStdout(), a, o.named.Name, "")
		})
	case o.off && o.named.Name != "":
		return &cli.UsageError{Err: errors.New("--off with --name takes no location and no other flags of the schedule")}
	case len(args) == 0 && (len(edits) > 0 || o.off || o.named.Name != ""):
		return &cli.UsageError{Err: errors.New("missing backup location; omit all flags to list the schedules")}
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
	return o.change(cmd, func(ctx context.Context, a *cli.Conn) error {
		settings, err := a.AllSettingValues(ctx, cli.ToChange)
		if err != nil {
			return err
		}
		all, stopped := job.Targets(settings), job.Stopped(settings)
		aliases := job.Aliases(all, location)
		isScheduled := len(job.Scheduled(aliases)) > 0
		if o.off {
			if len(edits) > 0 {
				fmt.Fprintf(cmd.ErrOrStderr(), "warning: --off ignores --%s\n", strings.Join(edits, ", --"))
			}
			if here := job.Aliases(stopped, location); len(here) > 0 && !isScheduled {
				return o.removeStopped(ctx, cmd.OutOrStdout(), a, here)
			}
			return o.unschedule(ctx, cmd.OutOrStdout(), a, all, location)
		}
		s, err := o.edited(cmd.Flags(), aliases)
		if err != nil {
			return err
		}
		if !isScheduled {
			if err := checkStaysEncrypted(s, stopped); err != nil {
				return err
			}
		}
		location = spelling(location, aliases)
		if err := vetLocation(ctx, a, cmd.ErrOrStderr(), location, aliases); err != nil {
			return err
		}
		if err := a.PutSetting(ctx, job.ScheduleSetting(location, s), o.dryRun); err != nil {
			return err
		}
		if err := o.removeSchedules(ctx, a, aliases, location); err != nil {
			return err
		}
		fmt.Fprintf(cmd.OutOrStdout(), "Backups to %s: %s.\n", location, ScheduleText(s))
		replaced := replacedBy(stopped, location, s.Name, !isScheduled)
		if err := o.removeStopped(ctx, cmd.OutOrStdout(), a, replaced); err != nil {
			return err
		}
		if o.named.Name == "" {
			return nil
		}
		return o.unscheduleNamed(ctx, cmd.OutOrStdout(), a, o.named.Name, location)
	})
}

// change connects to the cluster, and makes or previews a change of schedules.
func (o *scheduleOptions) change(cmd *cobra.Command, run func(context.Context, *cli.Conn) error) error {
	err := o.WithConn(cmd.Context(), run)
	if err == nil && o.dryRun {
		fmt.Fprintln(cmd.OutOrStdout(), cli.DryRunNotice)
	}
	return err
}

// ownerTimeout limits the check of a location, which this machine may have no access to.
const ownerTimeout = 5 * time.Second

// vetLocation rejects a location that belongs to another cluster, and warns if it cannot tell.
func vetLocation(ctx context.Context, a *cli.Conn, warn io.Writer, location string, aliases []*job.Target) error {
	if len(aliases) > 0 {
		t := aliases[0]
		if l := t.RecentLoss(time.Now()); l != nil {
			fmt.Fprintf(warn, "warning: %s: %s\n", location, lossText(l))
		}
		if t.Schedule != nil && t.Status.Error == "" && !t.Status.Last.Time.IsZero() {
			return nil // the nodes check it with each backup
		}
	}
	err := checkOwner(ctx, a, location)
	if errors.As(err, new(*archive.NotOursError)) {
		return fmt.Errorf("failed to schedule backups to %s: %w", location, err)
	}
	if err != nil {
		fmt.Fprintf(warn, "warning: failed to verify that the cluster can use %s: %s. "+
			"Run pontoon backup schedule to see whether the first backup succeeds\n", location, cli.OneLine(err))
	}
	return nil
}

func checkOwner(ctx context.Context, a *cli.Conn, location string) error {
	ctx, cancel := context.WithTimeout(ctx, ownerTimeout)
	defer cancel()
	// An empty prefix of a bucket is unused, but a directory may be mounted on the nodes only.
	if filepath.IsAbs(location) {
		if ok, err := store.Exists(ctx, location); !ok {
			return cmp.Or(err, errors.New("it does not exist on this machine"))
		}
	}
	to, err := archive.Open(location)
	if err != nil {
		return err
	}
	st, err := a.Maintenance.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return err
	}
	settings, err := a.AllSettingValues(ctx, cli.ToChange)
	if err != nil {
		return err
	}
	return to.CheckOwner(ctx, st.Header.ClusterId, settings)
}

// edited returns a location's schedule with the given flags applied.
func (o *scheduleOptions) edited(fs *pflag.FlagSet, aliases []*job.Target) (*job.Schedule, error) {
	s := o.named
	encryptionNamed := len(s.Recipients) > 0 || s.Plaintext
	switch {
	case len(aliases) == 0:
	case aliases[0].Schedule != nil:
		old := aliases[0].Schedule
		keep := func(flag string, field *time.Duration, value time.Duration) {
			if !fs.Changed(flag) {
				*field = value
			}
		}
		keep("every", &s.Every, old.Every)
		keep("full", &s.Full, old.Full)
		keep("keep", &s.Keep, old.Keep)
		keep("hold-max", &s.HoldMax, old.HoldMax)
		s.Name = cmp.Or(s.Name, old.Name)
		if !encryptionNamed {
			s.Recipients, s.Plaintext = old.Recipients, old.Plaintext
		}
	case aliases[0].Status.Last.Encrypted && !encryptionNamed:
		return nil, &cli.UsageError{Err: errors.New("the last backup to this location is encrypted: " +
			"pass --recipient, or --no-encryption to turn encryption off")}
	}
	s.Since = time.Now().UTC()
	if err := s.Check(); err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	return &s, nil
}

// checkStaysEncrypted keeps a restored cluster from writing unencrypted backups by omission, if the original's were encrypted.
func checkStaysEncrypted(s *job.Schedule, stopped []*job.Target) error {
	if len(s.Recipients) > 0 || s.Plaintext {
		return nil
	}
	for _, t := range stopped {
		if recipients := t.Schedule.Recipients; len(recipients) > 0 {
			return &cli.UsageError{Err: fmt.Errorf("the stopped schedule for %s is encrypted: pass --recipient %s, "+
				"or --no-encryption to turn encryption off", t.Location, strings.Join(recipients, " --recipient "))}
		}
	}
	return nil
}

// spelling returns the name of a location's settings. That is the one in use, unless the operator names
// another region or other credentials.
func spelling(location string, aliases []*job.Target) string {
	for _, t := range aliases {
		stored, _ := store.Clean(t.Location) // if that fails, it is not the same
		if stored == location || t.Schedule != nil && location == store.Identity(location) {
			return t.Location
		}
	}
	return location
}

// removeSchedules removes the schedules of all aliases except one.
func (o *scheduleOptions) removeSchedules(ctx context.Context, a *cli.Conn, aliases []*job.Target, except string) error {
	// The schedule in effect goes last, so that no unencrypted one takes its place meanwhile.
	for _, t := range slices.Backward(aliases) {
		if t.Schedule == nil || t.Location == except {
			continue
		}
		if err := a.PutSetting(ctx, job.ScheduleSetting(t.Location, nil), o.dryRun); err != nil {
			return err
		}
	}
	return nil
}

func (o *scheduleOptions) unschedule(ctx context.Context, out io.Writer, a *cli.Conn, all []*job.Target, location string) error {
	aliases := job.Aliases(all, location)
	if len(aliases) == 0 || aliases[0].Schedule == nil {
		var others []string
		for _, t := range job.Scheduled(all) {
			others = append(others, t.Location)
		}
		if len(others) == 0 {
			return fmt.Errorf("no schedule for %s, or for any other location", location)
		}
		return fmt.Errorf("no schedule for %s; schedules exist for %s",
			location, strings.Join(others, ", "))
	}
	if err := o.removeSchedules(ctx, a, aliases, ""); err != nil {
		return err
	}
	if o.dryRun {
		fmt.Fprintf(out, "The schedule for %s will be removed. Existing backups are kept.\n", location)
		return nil
	}
	fmt.Fprintf(out, "Removed the schedule for %s. Existing backups are kept.\n", location)
	return nil
}

// unscheduleNamed removes the schedules that have a name, except that of one location. There may be none, so that a
// deployment tool can repeat the command.
func (o *scheduleOptions) unscheduleNamed(ctx context.Context, out io.Writer, a *cli.Conn, name, except string) error {
	settings, err := a.AllSettingValues(ctx, cli.ToChange)
	if err != nil {
		return err
	}
	all := job.Targets(settings)
	named := slices.DeleteFunc(job.Scheduled(all), func(t *job.Target) bool {
		return t.Schedule.Name != name || except != "" && store.Identity(t.Location) == store.Identity(except)
	})
	if len(named) == 0 && except == "" {
		fmt.Fprintln(out, notScheduledText(name, job.Stopped(settings)))
	}
	for _, t := range named {
		if err := o.unschedule(ctx, out, a, all, t.Location); err != nil {
			return err
		}
	}
	return nil
}

// notScheduledText explains why --off --name has removed nothing. It spares stopped schedules, because the Helm chart runs it
// while it has no location, and that must not end the reminder that backups have stopped.
func notScheduledText(name string, stopped []*job.Target) string {
	for _, t := range stopped {
		if t.Schedule.Name == name {
			return fmt.Sprintf("The schedule named %s is stopped. To remove it, run pontoon backup schedule %s --off.", name, t.Location)
		}
	}
	return fmt.Sprintf("No schedule is named %s.", name)
}

// replacedBy returns the stopped schedules that a schedule replaces: those with its location or name or, if it is new, the only one.
func replacedBy(stopped []*job.Target, location, name string, isNew bool) []*job.Target {
	if isNew && len(stopped) == 1 {
		return stopped
	}
	return slices.DeleteFunc(slices.Clone(stopped), func(t *job.Target) bool {
		sameName := name != "" && t.Schedule.Name == name
		return !sameName && store.Identity(t.Location) != store.Identity(location)
	})
}

func (o *scheduleOptions) removeStopped(ctx context.Context, out io.Writer, a *cli.Conn, stopped []*job.Target) error {
	format := "Removed the stopped schedule for %s (%s).\n"
	if o.dryRun {
		format = "The stopped schedule for %s (%s) will be removed.\n"
	}
	for _, t := range stopped {
		if err := a.PutSetting(ctx, job.RemoveStopped(t.Location), o.dryRun); err != nil {
			return err
		}
		fmt.Fprintf(out, format, t.Location, ScheduleText(t.Schedule))
	}
	return nil
}

// ScheduleText describes a backup schedule.
func ScheduleText(s *job.Schedule) string {
	text := fmt.Sprintf("every %v, full backup every %v", cli.DaysValue{To: &s.Every}, cli.DaysValue{To: &s.Full})
	if s.Keep > 0 {
		text += fmt.Sprintf(", kept for %v", cli.DaysValue{To: &s.Keep})
	}
	if len(s.Recipients) > 0 {
		text += ", encrypted"
	}
	return text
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
	settings, err := a.AllSettingValues(ctx, cli.ToShow)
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
		t.Row(s.Place, ScheduleText(&s.Schedule), last, state, s.Last.Revision, s.ID, cmp.Or(s.Schedule.Name, "-"))
	}
	for _, s := range l.Stopped {
		t.Row(s.Place, ScheduleText(&s.Schedule), "-", "stopped", "-", s.ID, cmp.Or(s.Schedule.Name, "-"))
	}
	return t.End()
}

func (l *scheduleTable) Warnings() (out []string) {
	for _, s := range l.Schedules {
		if s.Error != "" {
			out = append(out, s.Place+": "+s.Error)
		}
		if s.Lost != nil {
			out = append(out, s.Place+": "+lossText(s.Lost))
		}
		if s.PruneError != "" && s.Schedule.Keep > 0 {
			out = append(out, s.Place+": failed to remove old backups: "+s.PruneError)
		}
	}
	return out
}
