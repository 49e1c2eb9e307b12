package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/job"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"github.com/spf13/cobra"
)

func newBackupCommand(inPlace Restorer) *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "backup",
		Short: "Create, schedule and restore backups in a directory or S3 bucket",
		Long: `Backups are incremental: each contains the changes since the previous one. You can restore to any point in
time since the first full backup. The nodes write backups directly, so all of them need access to the backup
location: a shared directory or an S3 bucket.

Specify a bucket as s3://BUCKET/PREFIX. For an S3-compatible store, append ?endpoint=https://minio.example:9000.
Each node, and this command, reads credentials from its own environment: AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY, the file ~/.aws/credentials, or a pod's IAM role. Append ?credentials=iam to use an EC2
instance role, or ?credentials=anonymous for unsigned requests.`,
		Example: `  pontoon backup schedule s3://backups/prod --every 5m --keep 720h
  pontoon backup list s3://backups/prod
  pontoon backup restore /mnt/backups --prefix /app/ --at 21:30 --dry-run`,
	}, newBackupCreateCommand(), newBackupScheduleCommand(), newBackupListCommand(), newBackupVerifyCommand(),
		newBackupRestoreCommand(inPlace), newBackupPruneCommand())
}

const archiveArg = "the backup location (a directory or s3://BUCKET/PREFIX)"

// archiveAt returns the location of an archive in the form in which all nodes know it.
func archiveAt(arg string) (string, error) {
	location, err := store.Clean(arg)
	if err != nil {
		return "", &cli.UsageError{Err: err}
	}
	return location, nil
}

// OpenArchive opens an archive for this command. identityFile may be empty.
func OpenArchive(arg, identityFile string) (*archive.Archive, error) {
	location, err := archiveAt(arg)
	if err != nil {
		return nil, err
	}
	if identityFile == "" {
		return archive.Open(location)
	}
	file, err := os.Open(identityFile)
	if err != nil {
		return nil, &cli.UsageError{Err: fmt.Errorf("--identity: %w", err)}
	}
	defer file.Close()
	identities, err := archive.ParseIdentities(textfile.NewReader(file))
	if err != nil {
		return nil, &cli.UsageError{Err: fmt.Errorf("--identity: %s: %w", identityFile, err)}
	}
	return archive.Open(location, identities...)
}

func newBackupCreateCommand() *cobra.Command {
	var o cli.ChangeOptions
	var ask job.Request
	cmd := &cobra.Command{
		Use:   "create LOCATION",
		Short: "Create a backup now",
		Long: `Create a backup now. If the location already has a backup, the new one is incremental. The cluster
finishes the backup even if this command exits early. If the location has an encrypted schedule, the backup is
encrypted for the same recipients.`,
		Example: `  pontoon backup create /mnt/backups
  pontoon backup create s3://backups/prod --full`,
		Args: cli.OneArg(archiveArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			location, err := archiveAt(args[0])
			if err != nil {
				return err
			}
			if err := checkEncryption(cmd, ask.Recipients, ask.Plaintext); err != nil {
				return err
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				return createBackup(ctx, cmd, a, &o, location, ask)
			})
		},
	}
	o.ConnOptions.Register(cmd.Flags())
	cli.AcceptYes(cmd)
	cmd.Flags().BoolVar(&o.NoWait, "no-wait", false, "start the backup and exit without waiting for it to finish")
	cmd.Flags().BoolVar(&ask.Full, "full", false, "create a full backup, so that older ones can be pruned")
	cmd.Flags().BoolVar(&ask.AcceptLoss, "accept-loss", false,
		"continue in a location that has lost backups, or take it over after --force-new-cluster")
	encryptionFlags(cmd, &ask.Recipients, &ask.Plaintext)
	return cmd
}

func encryptionFlags(cmd *cobra.Command, recipients *[]string, plaintext *bool) {
	cmd.Flags().StringSliceVar(recipients, "recipient", nil,
		"encrypt backups for this age public key (age1…); the cluster cannot decrypt them")
	cmd.Flags().BoolVar(plaintext, "no-encryption", false,
		"write unencrypted backups, even if the schedule or the last backup is encrypted")
}

// checkEncryption validates the flags of encryptionFlags.
func checkEncryption(cmd *cobra.Command, recipients []string, plaintext bool) error {
	switch {
	case len(recipients) > 0 && plaintext:
		return &cli.UsageError{Err: errors.New("--recipient and --no-encryption are mutually exclusive")}
	case len(recipients) == 0 && cmd.Flags().Changed("recipient"): // such as an unset shell variable
		return &cli.UsageError{Err: errors.New("--recipient is empty: pass an age public key, or --no-encryption")}
	}
	if _, err := archive.ParseRecipients(recipients); err != nil {
		return &cli.UsageError{Err: fmt.Errorf("--recipient: %w", err)}
	}
	return nil
}

// unheardMax is how long the cluster may take to begin a backup while it makes no other.
const unheardMax = 30 * time.Second

func createBackup(
	ctx context.Context, cmd *cobra.Command, a *cli.Conn, o *cli.ChangeOptions, location string, ask job.Request,
) error {
	all, err := getTargets(ctx, a, cli.ToChange)
	if err != nil {
		return err
	}
	ask.ID = rand.Uint64() | 1
	w := &backupWait{a: a, location: spelling(location, job.Aliases(all, location)), ask: ask}
	if err := w.submit(ctx, w.target(all)); err != nil {
		return err
	}
	if o.NoWait {
		fmt.Fprintln(cmd.OutOrStdout(), "Backup started; see pontoon backup list.")
		return nil
	}
	if err := o.Await(ctx, cmd, w.look); err != nil {
		return err
	}
	fmt.Fprintln(cmd.OutOrStdout(), resultText(&w.result))
	if w.lost != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s: %s\n", w.location, lossText(w.lost))
	}
	return nil
}

// backupWait follows a request for a backup.
type backupWait struct {
	a        *cli.Conn
	location string
	ask      job.Request
	heard    time.Time // when the request was submitted, or a backup was last seen running
	result   job.Result
	lost     *job.Loss
}

// target returns what the cluster knows of the request's location.
func (w *backupWait) target(all []*job.Target) *job.Target {
	if i := slices.IndexFunc(all, func(t *job.Target) bool { return t.Location == w.location }); i >= 0 {
		return all[i]
	}
	return &job.Target{}
}

func (w *backupWait) submit(ctx context.Context, t *job.Target) error {
	w.heard = time.Now()
	_, err := w.a.SettingPut(ctx, job.RequestSetting(w.location, t.NextRequest(w.ask)))
	return err
}

func (w *backupWait) look(ctx context.Context) (cli.Stage, error) {
	s := cli.Stage{Text: "waiting for the cluster"}
	all, err := getTargets(ctx, w.a, cli.ToShow)
	if err != nil {
		return s, err
	}
	t := w.target(all)
	for _, other := range all {
		if other.Status.Running {
			w.heard = time.Now()
		}
	}
	switch st := &t.Status; {
	case st.Request == w.ask.ID && st.RequestError+st.Error != "": // earlier releases set only Error
		return s, &cli.ExitError{Code: 1, Err: errors.New(cmp.Or(st.RequestError, st.Error))}
	case st.Request == w.ask.ID:
		w.result, w.lost = st.Last, t.RecentLoss(time.Now())
		return cli.Stage{Share: 1, Text: "done", Done: true}, nil
	case t.Request != nil && t.Request.ID != w.ask.ID && t.Request.ID == st.Request:
		// A location has one request at a time. Another has replaced this one, and may have had other flags.
		return s, w.submit(ctx, t)
	case st.Running && st.Total > 0:
		s.Share = float64(st.Done) / float64(st.Total)
		s.Text = fmt.Sprintf("revision %d: %d of %s, %s",
			st.Revision, st.Done, humanize.Count(st.Total, "piece"), humanize.Bytes(uint64(st.Bytes)))
	case time.Since(w.heard) > unheardMax:
		return s, fmt.Errorf("no node started the backup within %v, and it remains queued: check pontoon cluster status", unheardMax)
	}
	return s, nil
}

// resultText describes a backup that was made.
func resultText(r *job.Result) string {
	switch {
	case r.Unchanged:
		return fmt.Sprintf("revision %d: no key has changed since the last backup", r.Revision)
	case r.Base == 0:
		return fmt.Sprintf("full backup of revision %d: %s, %s in %s",
			r.Revision, humanize.Count(r.Ranges, "piece"), humanize.Bytes(uint64(r.Bytes)), humanize.Duration(r.Took))
	}
	return fmt.Sprintf("incremental backup from revision %d to %d: %d of %s changed, %s in %s", r.Base, r.Revision,
		r.Changed, humanize.Count(r.Ranges, "piece"), humanize.Bytes(uint64(r.Bytes)), humanize.Duration(r.Took))
}

// lossText describes backups that have vanished from their location.
func lossText(l *job.Loss) string {
	return fmt.Sprintf("earlier backups are missing: at %s, the location no longer contained the backup of revision %d "+
		"(%s). Check that it is mounted; pontoon backup list shows what remains",
		cli.TimeText(l.Noticed), l.Revision, cli.TimeText(l.Time))
}

// getTargets returns what the cluster knows of its backups.
func getTargets(ctx context.Context, a *cli.Conn, why cli.Purpose) ([]*job.Target, error) {
	settings, err := a.AllSettingValues(ctx, why)
	return job.Targets(settings), err
}
