package backupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func newBackupVerifyCommand() *cobra.Command {
	var o cli.ConnOptions
	var result cli.Result
	restore, identity := false, ""
	cmd := &cobra.Command{
		Use:   "verify LOCATION",
		Short: "Verify the integrity of backups",
		Long: `Read all backups, and verify their checksums and the order of their versions. This does not require a running
cluster. For encrypted backups, the order is checked only with --identity.

With --restore, also restore the latest backup into a temporary directory and compare its hash with the running
cluster's hash at the same revision.

The exit code is 1 if a backup is corrupt or differs from the cluster. It is 3 if --restore could not compare it, or
if the newest chain repeats versions, so that release 0.7.0 cannot restore it.`,
		Example: "  pontoon backup verify s3://backups/prod --restore",
		Args:    cli.OneArg(archiveArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			a, err := openExisting(cmd.Context(), args[0], identity)
			if err != nil {
				return err
			}
			// A schedule may add backups while this command runs, and those are not verified.
			refs, err := a.Backups(cmd.Context())
			if err != nil {
				return err
			}
			how, older := verifyFiles(cmd, a, &result)
			if how == "" {
				return older
			}
			if restore {
				how, err = verifyHash(cmd, a, &o)
				result.Set("matchesCluster", err == nil)
			}
			if how != "" && len(refs) > 0 {
				recordVerified(cmd, a, refs[len(refs)-1], how)
			}
			return joinVerdicts(err, older)
		},
	}
	o.RegisterConnection(cmd.Flags())
	result.Register(cmd)
	fs := cmd.Flags()
	fs.BoolVar(&restore, "restore", false, "test-restore the latest backup and compare its hash with the cluster's")
	fs.StringVar(&identity, "identity", "", "path to the age identity file that decrypts the backups")
	return cmd
}

// joinVerdicts combines two results, either of which may be nil. Corruption decides the exit code.
func joinVerdicts(first, second error) error {
	if first == nil || second == nil {
		return cmp.Or(first, second)
	}
	both := fmt.Errorf("%s; also, %s", first.Error(), second.Error())
	if errors.As(first, new(*cli.ExitError)) && errors.As(second, new(*cli.ExitError)) {
		return &cli.ExitError{Code: cli.ExitUnwell, Err: both}
	}
	return both
}

// recordVerified notes the result for backup list. A read-only location is no reason to fail.
func recordVerified(cmd *cobra.Command, a *archive.Archive, r archive.Ref, how string) {
	if err := a.SetChecked(cmd.Context(), r, archive.Checked{Time: time.Now().UTC(), How: how}); err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: failed to record the result for backup list: %s\n", cli.OneLine(err))
	}
}

// verifyFiles reads all files. how is set if the newest chain is intact, even if the error reports older backups
// or repeated versions.
func verifyFiles(cmd *cobra.Command, a *archive.Archive, result *cli.Result) (how string, err error) {
	bar := cli.NewProgress(cmd.ErrOrStderr())
	v, err := a.Verify(cmd.Context(), func(v *archive.Verified) {
		bar.Tell(cli.Stage{Text: humanize.Count(v.Backups, "backup") + ", " + humanize.Bytes(uint64(v.Bytes))})
	})
	bar.End()
	if err != nil {
		return "", err
	}
	result.Set("backups", v.Backups)
	result.Set("files", v.Pieces)
	result.Set("bytes", v.Bytes)
	result.Set("problems", len(v.Problems)+v.More)
	result.Set("incomplete", v.Incomplete)
	out := cmd.OutOrStdout()
	for _, p := range v.Problems {
		fmt.Fprintln(out, cli.OneLine(p))
	}
	how = printOrder(cmd, v)
	if n := len(v.Problems) + v.More; n > 0 && v.NewestIntact && v.Incomplete == 0 {
		return how, fmt.Errorf("%s in older backups; the newest chain is intact. Pruning removes the corrupt backups "+
			"once they are past the retention period (pontoon backup prune LOCATION --keep TIME)",
			humanize.Count(n, "problem"))
	} else if n > 0 {
		return "", fmt.Errorf("%s: create a full backup now (pontoon backup create LOCATION --full)",
			humanize.Count(n, "problem"))
	}
	if v.Backups == 0 {
		return "", &archive.GoneError{}
	}
	fmt.Fprintf(out, "Verified %s with %s (%s): all checksums match.\n",
		humanize.Count(v.Backups, "backup"), humanize.Count(v.Pieces, "file"), humanize.Bytes(uint64(v.Bytes)))
	if v.Incomplete > 0 {
		return "", &cli.ExitError{Code: cli.ExitUnwell, Err: fmt.Errorf(
			"the location has %s: pontoon backup list shows what is missing",
			humanize.Count(v.Incomplete, "incomplete backup"))}
	}
	if v.NewestRepeats {
		return how, &cli.ExitError{Code: cli.ExitUnwell, Err: errors.New("the newest chain repeats versions, " +
			"so it could not be restored after a rollback: create a full backup (pontoon backup create LOCATION --full)")}
	}
	return how, nil
}

// printOrder reports what was found about the order of the versions, and returns how the files were verified.
func printOrder(cmd *cobra.Command, v *archive.Verified) (how string) {
	for _, r := range v.Repeating {
		fmt.Fprintf(cmd.OutOrStdout(), "The backup of revision %d has repeated versions, which are out of order but identical. "+
			"This release drops them and can restore it; release 0.7.0 cannot.\n", r.Revision)
	}
	if v.Undecrypted == 0 {
		return "files"
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "warning: the order was not checked in %s: pass the matching key with --identity FILE\n",
		humanize.Count(v.Undecrypted, "encrypted backup"))
	return "checksums"
}

// verifyHash restores the last backup, and compares it with the cluster. how says what was verified, which
// may be something despite an error.
func verifyHash(cmd *cobra.Command, a *archive.Archive, o *cli.ConnOptions) (how string, err error) {
	ctx := cmd.Context()
	p, err := a.Point(ctx, ids.UserSpace, 0)
	if err != nil {
		return "", err
	}
	live, unknown := hashAt(ctx, o, int64(p.Revision))
	floor := p.Floor
	if unknown == nil {
		floor = max(floor, ids.Revision(live.CompactRevision))
	}
	s, remove, err := past(archive.Past{Archive: a, Point: p, Floor: floor}, nil, "")
	if err != nil {
		return "", err
	}
	defer remove()
	h, err := s.Hash(ctx, 0)
	if err != nil {
		return "", err
	}
	return compareHash(cmd.OutOrStdout(), h, live, unknown)
}

func compareHash(
	out io.Writer, h backup.Hash, live *pb.HashKVResponse, unknown error,
) (how string, err error) {
	fmt.Fprintf(out, "Revision %d was restored; its hash is %d", h.Revision, h.Sum)
	switch {
	case unknown != nil:
		fmt.Fprintln(out, ".")
		return "restored", &cli.ExitError{Code: cli.ExitUnwell, Err: fmt.Errorf("failed to compare the backup with the cluster: %s", cli.Plain(unknown))}
	case live.Hash != h.Sum:
		fmt.Fprintln(out)
		return "", fmt.Errorf("the cluster's hash at revision %d is %d: the backup differs",
			h.Revision, live.Hash)
	}
	fmt.Fprintln(out, ", which matches the cluster.")
	return "restored: the same", nil
}

// hashTimeout limits the cluster's hash, which reads all keys. It fails much sooner without a quorum, but would wait
// forever for the locks of a lost range's transactions.
const hashTimeout = time.Hour

// hashAt asks the cluster for its hash at a revision.
func hashAt(ctx context.Context, o *cli.ConnOptions, at int64) (h *pb.HashKVResponse, err error) {
	err = o.WithConn(ctx, func(ctx context.Context, a *cli.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, max(o.Timeout, hashTimeout))
		defer cancel()
		r, err := a.Maintenance.HashKV(ctx, &pb.HashKVRequest{Revision: at}, cli.WhileAlive{})
		h = r
		return err
	})
	return h, err
}
