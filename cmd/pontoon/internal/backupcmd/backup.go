package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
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
		return nil, cli.Usagef("--identity: %w", err)
	}
	defer file.Close()
	identities, err := archive.ParseIdentities(textfile.NewReader(file))
	if err != nil {
		return nil, cli.Usagef("--identity: %s: %w", identityFile, err)
	}
	return archive.Open(location, identities...)
}

func newBackupCreateCommand() *cobra.Command {
	var (
		o   cli.ChangeOptions
		ask pontoonpb.BackupStartRequest
	)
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
			ask.Location = location
			return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				w := &backupWait{a: a, ask: &ask}
				if err := w.start(ctx); err != nil || o.NoWait {
					return &w.result, err
				}
				return &w.result, o.Await(ctx, cmd, w.look)
			})
		},
	}
	o.RegisterConnection(cmd.Flags())
	o.RegisterOutput(cmd)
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
		return cli.Usagef("--recipient and --no-encryption are mutually exclusive")
	case len(recipients) == 0 && cmd.Flags().Changed("recipient"): // such as an unset shell variable
		return cli.Usagef("--recipient is empty: pass an age public key, or --no-encryption")
	}
	if _, err := archive.ParseRecipients(recipients); err != nil {
		return cli.Usagef("--recipient: %w", err)
	}
	return nil
}

// unheardMax is how long the cluster may take to begin a backup while it makes no other.
const unheardMax = 30 * time.Second

// backupWait starts a backup, and follows it.
type backupWait struct {
	a      *cli.Conn
	ask    *pontoonpb.BackupStartRequest
	handle *pontoonpb.BackupHandle
	heard  time.Time // when it was started, or a backup was last seen running
	result createdBackup
}

func (w *backupWait) start(ctx context.Context) error {
	handle, err := cli.Typed(ctx, w.a.BackupStart, w.ask)
	if err == nil {
		w.handle, w.heard = handle, time.Now()
		w.result = createdBackup{Location: handle.Location, Text: "Backup started; see pontoon backup list."}
	}
	return err
}

func (w *backupWait) look(ctx context.Context) (cli.Stage, error) {
	st, err := cli.Typed(ctx, w.a.BackupStatus, w.handle)
	if err != nil {
		return cli.Stage{}, err
	}
	stage := cli.Stage{Text: st.Text, Share: float64(st.DonePieces) / float64(max(st.Pieces, 1))}
	switch st.State {
	case pontoonpb.BackupStatusResponse_FAILED:
		return stage, &cli.ExitError{Code: 1, Err: errors.New(st.Text)}
	case pontoonpb.BackupStatusResponse_DONE:
		w.result = createdBackup{w.handle.Location, true, st.Revision, st.BaseRevision, st.Bytes, st.Text, cli.Remarks{Notes: st.Warnings}}
		return cli.Stage{Share: 1, Text: "done", Done: true}, nil
	case pontoonpb.BackupStatusResponse_REPLACED:
		return stage, w.start(ctx)
	case pontoonpb.BackupStatusResponse_RUNNING:
		w.heard = time.Now()
	}
	if time.Since(w.heard) > unheardMax {
		return stage, fmt.Errorf("no node started the backup within %v, and it remains queued: check pontoon cluster status", unheardMax)
	}
	return stage, nil
}

// createdBackup is the output of backup create.
type createdBackup struct {
	Location string `json:"location"`
	Done     bool   `json:"done"` // false with --no-wait
	Revision int64  `json:"revision,omitempty"`
	Base     int64  `json:"base,omitempty"` // absent for a full backup
	Bytes    int64  `json:"bytes"`
	Text     string `json:"text"`
	cli.Remarks
}

func (b *createdBackup) Print(w io.Writer, _ bool) error {
	_, err := fmt.Fprintln(w, b.Text)
	return err
}
