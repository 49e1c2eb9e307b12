package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/spf13/cobra"
)

func newBackupListCommand() *cobra.Command {
	var o cli.ViewOptions
	var identity string
	limit := 0
	cmd := &cobra.Command{
		Use:     "list LOCATION",
		Short:   "List backups, oldest first (works offline)",
		Example: "  pontoon backup list s3://backups/prod --limit 0",
		Args:    cli.OneArg(archiveArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.CheckOutput(); err != nil {
				return err
			}
			a, err := openExisting(cmd.Context(), args[0], identity)
			if err != nil {
				return err
			}
			list, err := listBackups(cmd.Context(), a, limit)
			if err != nil {
				return err
			}
			if hasNewerIncomplete(cmd.Context(), a, list.Backups) {
				list.Incomplete = archive.IncompleteLocation(args[0])
			}
			return o.Write(cmd.OutOrStdout(), cmd.ErrOrStderr(), list)
		},
	}
	o.RegisterOutput(cmd)
	cmd.Flags().IntVarP(&limit, "limit", "n", 20, "maximum number of backups to list; the newest are kept (0: all)")
	cmd.Flags().StringVar(&identity, "identity", "", "path to the age identity file, to show which keys an incomplete backup lacks")
	return cmd
}

// openExisting opens a backup location, and fails if there is none: a typo must not look like an empty list.
func openExisting(ctx context.Context, arg, identityFile string) (*archive.Archive, error) {
	a, err := OpenArchive(arg, identityFile)
	if err != nil {
		return nil, err
	}
	location, err := archiveAt(arg)
	if err != nil {
		return nil, err
	}
	if ok, err := store.Exists(ctx, location); err != nil {
		return nil, err
	} else if !ok {
		return nil, fmt.Errorf("backup location %s does not exist: check the path, and that it is mounted", arg)
	}
	return a, nil
}

// backupTable is the output of backup list.
type backupTable struct {
	Backups []backupView `json:"backups"`
	More    int          `json:"more"` // older ones that are not listed
	// Missing describes lost manifests. The increments that build on one cannot be restored.
	Missing []string `json:"missing,omitempty"`
	// Incomplete is the location of incomplete backups that are newer than all of these.
	Incomplete string `json:"incomplete,omitempty"`
}

type backupView struct {
	Revision int64     `json:"revision"`
	Base     int64     `json:"base"` // the revision of the backup that it builds on; 0 for a full backup
	Time     time.Time `json:"time"`
	Size     int64     `json:"size"`
	Changed  int       `json:"changed"`
	Problem  string    `json:"problem,omitempty"`
	Checked  string    `json:"checked,omitempty"`
	// Broken says that it builds on a damaged or missing backup.
	Broken bool `json:"broken,omitempty"`
	// Recipients are the age public keys. Backups of earlier releases do not name theirs.
	Recipients []string `json:"recipients,omitempty"`
	// Gaps describes what an incomplete backup lacks.
	Gaps []string `json:"gaps,omitempty"`
}

func listBackups(ctx context.Context, a *archive.Archive, limit int) (*backupTable, error) {
	refs, err := a.Backups(ctx)
	if err != nil {
		return nil, err
	}
	corrupt, err := a.Corrupt(ctx)
	if err != nil {
		return nil, err
	}
	missing, err := a.Missing(ctx)
	if err != nil {
		return nil, err
	}
	out := &backupTable{Backups: []backupView{}}
	for _, problem := range missing {
		out.Missing = append(out.Missing, problem.Error())
	}
	if limit > 0 && len(refs) > limit {
		out.More = len(refs) - limit
	}
	listed := refs[out.More:]
	out.Backups = make([]backupView, len(listed))
	errs := make([]error, len(listed))
	const readsAtOnce = 16
	work := tasks.New(0)
	defer work.Close()
	work.Each(len(listed), readsAtOnce, func(i int) { out.Backups[i], errs[i] = viewBackup(ctx, a, listed[i], corrupt) })
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return out, out.markBroken(ctx, a, refs, corrupt)
}

// markBroken marks the backups that build on a damaged one, and drops the checks that the damage has outdated.
// refs includes the backups that are not listed.
func (l *backupTable) markBroken(ctx context.Context, a *archive.Archive, refs, damaged []archive.Ref) error {
	for i, b := range l.Backups {
		if b.Problem != "" {
			damaged = append(damaged, refs[l.More+i])
		}
	}
	broken, err := a.Dependents(ctx, refs, damaged)
	if err != nil {
		return err
	}
	for i := range l.Backups {
		b := &l.Backups[i]
		if b.Broken = broken[l.More+i]; b.Broken || b.Problem != "" {
			b.Checked = ""
		}
	}
	return nil
}

// hasNewerIncomplete reports whether an incomplete backup follows the listed ones. It is only a hint, so an
// error does not fail the list.
func hasNewerIncomplete(ctx context.Context, a *archive.Archive, listed []backupView) bool {
	refs, err := a.Incomplete().Backups(ctx)
	return err == nil && len(refs) > 0 &&
		(len(listed) == 0 || int64(refs[len(refs)-1].Revision) > listed[len(listed)-1].Revision)
}

func viewBackup(
	ctx context.Context, a *archive.Archive, r archive.Ref, corrupt []archive.Ref,
) (v backupView, err error) {
	v = backupView{Revision: int64(r.Revision), Base: int64(r.Base), Time: r.Written}
	m, err := a.Manifest(ctx, r)
	if damaged := (*archive.DamagedError)(nil); errors.As(err, &damaged) {
		v.Problem = err.Error()
		return v, nil
	}
	if err != nil {
		return v, err
	}
	v.Time, v.Size, v.Changed, v.Recipients = m.Time, m.Size(), m.Changed(), m.Recipients
	v.Gaps = m.Gaps.Lines()
	if slices.ContainsFunc(corrupt, func(c archive.Ref) bool { c.Written = r.Written; return c == r }) {
		v.Problem = fmt.Sprintf("the backup of revision %d has a corrupt file: see pontoon backup verify",
			r.Revision)
	}
	c, err := a.Checked(ctx, r)
	if !c.Time.IsZero() {
		v.Checked = cli.TimeText(c.Time) + ", " + c.How
	}
	return v, err
}

func (l *backupTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"REVISION", "TIME", "KIND", "SIZE", "CHECKED"}, "BASE", "PIECES")
	if l.More > 0 {
		t.Row("…", fmt.Sprintf("%d older", l.More), "", "", "", "", "")
	}
	for _, b := range l.Backups {
		kind := "incr"
		switch {
		case b.Problem != "":
			kind = "corrupt"
		case b.Broken:
			kind = "broken"
		case len(b.Gaps) > 0:
			kind = "incomplete"
		case b.Base == 0:
			kind = "full"
		case b.Base == b.Revision:
			kind = "config" // only users or settings have changed
		}
		size := humanize.Bytes(uint64(b.Size))
		t.Row(b.Revision, cli.TimeText(b.Time), kind, size, cli.OrNone(b.Checked), b.Base, b.Changed)
	}
	return t.End()
}

func (l *backupTable) Warnings() (out []string) {
	for _, b := range l.Backups {
		if b.Problem != "" {
			out = append(out, b.Problem)
		}
		if len(b.Gaps) > 0 {
			out = append(out, fmt.Sprintf("the backup of revision %d is missing %s",
				b.Revision, strings.Join(b.Gaps, ", ")))
		}
	}
	if l.Incomplete != "" {
		out = append(out, "there are newer, incomplete backups in "+l.Incomplete)
	}
	if slices.ContainsFunc(l.Backups, func(b backupView) bool { return b.Broken }) {
		out = append(out, "backups marked broken depend on a corrupt or missing one: see pontoon backup verify")
	}
	return append(out, l.Missing...)
}

func newBackupPruneCommand() *cobra.Command {
	var keep time.Duration
	var result cli.Result
	dryRun := false
	cmd := &cobra.Command{
		Use:   "prune LOCATION --keep TIME",
		Short: "Delete backups that are past the retention period",
		Long: `Delete backups that are not needed to restore to a point in time within the --keep period, which ends at the
newest backup. The last intact backup before that period is kept. Data files are deleted by a later prune, at
least an hour later. A schedule with --keep prunes automatically.`,
		Example: "  pontoon backup prune s3://backups/prod --keep 30d",
		Args:    cli.OneArg(archiveArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("keep") {
				return cli.Usagef("--keep is required: specify a retention period such as 30d")
			}
			a, err := openExisting(cmd.Context(), args[0], "")
			if err != nil {
				return err
			}
			p, err := a.Prune(cmd.Context(), keep, dryRun)
			if err != nil {
				return err
			}
			result.Set("applied", !dryRun)
			result.Set("backups", len(p.Backups))
			result.Set("files", p.Objects)
			result.Set("bytes", p.Bytes)
			verb := "removed"
			if dryRun {
				verb = "would be removed"
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s and %s (%s) %s\n", humanize.Count(len(p.Backups), "backup"),
				humanize.Count(p.Objects, "old file"), humanize.Bytes(uint64(p.Bytes)), verb)
			if p.Deferred > 0 {
				fmt.Fprintf(cmd.ErrOrStderr(), "warning: keeping %s until there is an intact chain whose order was checked, "+
					"which releases up to 0.7.0 did not do: upgrade all nodes, and run pontoon backup create LOCATION --full\n",
					humanize.Count(p.Deferred, "expired backup"))
			}
			return nil
		},
	}
	cmd.Flags().Var(cli.DaysValue{To: &keep}, "keep", "retention period: how far back a restore must remain possible, such as 30d")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be deleted without deleting anything")
	result.Register(cmd)
	cli.AcceptYes(cmd)
	return cmd
}
