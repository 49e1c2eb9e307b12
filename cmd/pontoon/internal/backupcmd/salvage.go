package backupcmd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
)

type salvageFlags struct {
	out, scratch         string
	partial, withoutAuth bool
	verbose, rewind      bool
	result               cli.Result
}

func newSalvageCommand() *cobra.Command {
	f := &salvageFlags{}
	cmd := &cobra.Command{
		Use:   "salvage DIR…",
		Short: "Build a snapshot file from a stopped cluster's data directories",
		Long: `Build a snapshot file from the data directories of all surviving nodes of a cluster. Stop those nodes first.

The command reports which data may be missing, then writes the file. It does not modify the directories: it works
on copies, which share large files with the originals when they are on the same file system.

No acknowledged write is lost if the directories contain a quorum of every range's replicas. If the lost nodes can
still be started, start them instead. If the surviving nodes are still running, see pontoon range recover.

The file has the state of one revision. If a range without quorum may lack writes, that can mean dropping the later
writes of all ranges. The command then fails and reports them: --rewind drops them, and --rewind=false keeps them,
even if transactions are left partly applied.

If the history has forked, as in a split cluster, the command fails and names the directories of each side. Pass
those of the side that you keep. If only old copies of disks took writes, it saves their side.

Directories from different moments, such as volume snapshots of running nodes, are rewound: the file has the keys
as they were at the newest revision up to which all ranges are complete. A small difference can go unnoticed, so
pass --rewind for such directories.`,
		Example: `  pontoon salvage /var/lib/pontoon --out rest.db
  pontoon import rest.db --bump-revision 1000000000000 --mark-compacted …`,
		Args: cli.Expect(cobra.MinimumNArgs(1), "the data directories of the surviving nodes"),
		RunE: f.run,
	}
	cmd.Flags().StringVar(&f.out, "out", "", "path of the snapshot file to write")
	cmd.Flags().StringVar(&f.scratch, "scratch-dir", "", "directory for the working copies (default: next to each DIR)")
	cmd.Flags().BoolVar(&f.partial, "partial", false, "write the file even if some ranges have no replica in any DIR")
	cmd.Flags().BoolVar(&f.withoutAuth, "without-auth", false, "with --partial: write the file even if the users and roles are lost, which disables auth")
	cmd.Flags().BoolVar(&f.verbose, "verbose", false, "print the logs of the temporary nodes that read the copies")
	cmd.Flags().BoolVar(&f.rewind, "rewind", false, "drop the writes after the newest complete revision (default: only if the DIRs are found to be from different moments)")
	cmd.Flags().BoolP("yes", "y", false, "has no effect: the command never asks")
	f.result.Register(cmd)
	return cmd
}

func (f *salvageFlags) run(cmd *cobra.Command, args []string) error {
	if f.out == "" {
		return cli.Usagef("--out is required: specify the snapshot file to write")
	}
	if _, err := os.Stat(f.out); err == nil {
		return fmt.Errorf("%s already exists: choose another path, or remove the file", f.out)
	}
	o := salvage.Options{Logger: zap.NewNop(), Scratch: f.scratch, Partial: f.partial, WithoutAuth: f.withoutAuth}
	if f.rewind {
		o.Rewind = salvage.RewindAlways
	} else if cmd.Flags().Changed("rewind") {
		o.Rewind = salvage.RewindNever
	}
	for _, dir := range args {
		o.Dirs = append(o.Dirs, filepath.Clean(dir))
	}
	if f.verbose {
		log, err := zap.NewDevelopment()
		if err != nil {
			return err
		}
		o.Logger = log
	}
	p := cli.NewProgress(cmd.ErrOrStderr())
	o.Progress = func(read int64) {
		text := "Reading the replicas …"
		if read > 0 {
			text += " " + humanize.Bytes(uint64(read))
		}
		p.Tell(cli.Stage{Text: text, Open: true})
	}
	var survey *salvage.Survey
	o.Confirm = func(s *salvage.Survey) error {
		survey = s
		return printSurvey(cmd.OutOrStdout(), s, f.partial)
	}
	return salvage.Save(cmd.Context(), o, func(s *backup.Snapshot) error {
		p.End()
		if err := writeSnapshot(f.out, s); err != nil {
			return err
		}
		f.result.Set("file", f.out)
		f.result.Set("revision", s.Revision)
		f.result.Set("bytes", s.Size)
		f.result.Set("rewound", survey.Rewound != nil)
		w := cmd.OutOrStdout()
		fmt.Fprintf(w, "\n%s: revision %d, %s\n", f.out, s.Revision, humanize.Bytes(uint64(s.Size)))
		printContents(cmd, backup.Scope{}, s.Contents)
		if survey.Rewound == nil {
			if text := UsersText(&s.Auth); text != "" {
				fmt.Fprintln(w, text)
			}
			if survey.SkipsAhead {
				fmt.Fprintln(w, "The revision skips ahead and the history is compacted, so watchers will relist.")
			}
			return nil
		}
		printUnversioned(w, s, survey.Rewound)
		fmt.Fprintf(w, "Next, run pontoon snapshot restore %s on each member, with an empty data directory.\n", f.out)
		return nil
	})
}

// printRanges says what each range may lack if its newest writes are saved.
func printRanges(w io.Writer, s *salvage.Survey) error {
	t := term.NewTable(w, false, []string{
		"RANGE", "FROM", "TO", "REPLICAS LEFT", "LAST CHANGE", "MAY BE MISSING", "UNDECIDED",
	})
	unsure, everyVoter := 0, s.Placement.Found == s.Placement.Votes
	for _, r := range s.Ranges {
		missing := "nothing"
		if !r.Whole() || s.Mixed != "" {
			missing = fmt.Sprintf("changes after %d", r.Final)
			unsure++
		} else if r.Open > 0 && len(s.InDoubt) > 0 {
			missing = "undecided writes"
		} else if len(s.Caveats) > 0 {
			missing = "see below"
		}
		everyVoter = everyVoter && r.Found == r.Votes
		left := fmt.Sprintf("%d of %d", r.Found, r.Votes)
		t.Row(r.ID, ids.KeyString(r.Span.Start), spanEnd(r.Span), left, r.Last, missing, r.Open)
	}
	if err := t.End(); err != nil {
		return err
	}
	switch {
	case s.Mixed != "":
		fmt.Fprintln(w, "\nWarning: the newest writes of these ranges are a state that may never have existed.")
	case unsure == 0 && (len(s.Lost)+len(s.InDoubt)+len(s.Caveats) > 0 || s.Missing != nil || !s.Leases.Whole() || !s.Placement.Whole()):
		fmt.Fprintln(w)
	case unsure == 0:
		fmt.Fprintln(w, "\nEvery range has a quorum of replicas: nothing that was acknowledged is missing.")
		fmt.Fprintln(w, "This assumes that the nodes had stopped. For volume snapshots of running nodes, pass --rewind.")
	default:
		const text = "\n%d of %s lost quorum. Changes after the revisions above may be missing.\n"
		fmt.Fprintf(w, text, unsure, humanize.Count(len(s.Ranges), "range"))
	}
	if !everyVoter && unsure < len(s.Ranges) {
		fmt.Fprintln(w, "The table assumes that the history has not forked. If it has, the writes of the nodes that you left out may be missing.")
	}
	return nil
}

// printSurvey says what may be missing. It returns an error if whole ranges are lost, unless that is
// accepted.
func printSurvey(w io.Writer, s *salvage.Survey, partial bool) error {
	if s.Mixed != "" {
		fmt.Fprintf(w, "The directories are from different moments: %s.\n", s.Mixed)
	}
	if s.Rewound != nil {
		printRewind(w, s.Rewound)
	} else if err := printRanges(w, s); err != nil {
		return err
	}
	for _, caveat := range s.Caveats {
		fmt.Fprintf(w, "Warning: %s.\n", caveat)
	}
	for _, damage := range s.Damage {
		fmt.Fprintf(w, "Warning: %s. Its replicas are read, but do not count toward quorum.\n", damage)
	}
	for _, l := range s.Lost {
		fmt.Fprintf(w, "No surviving replica has the keys from %s to %s.\n", ids.KeyString(l.Start), spanEnd(l))
	}
	if l := &s.Leases; l.ID != 0 && !l.Whole() {
		fmt.Fprintf(w, "System range %d has %d of %s left: recent lease grants and revocations may be missing.\n",
			l.ID, l.Found, humanize.Count(l.Votes, "replica"))
	}
	if p := &s.Placement; p.ID != 0 && !p.Whole() {
		fmt.Fprintf(w, "The placement group has %d of %s left: recent changes to users and roles may be missing.\n",
			p.Found, humanize.Count(p.Votes, "replica"))
	}
	if s.Missing != nil {
		for line := range strings.SplitSeq(s.Missing.Error(), "\n") {
			fmt.Fprintf(w, "Warning: %s.\n", line)
		}
	}
	fmt.Fprint(w, indoubt.Warning(s.InDoubt))
	if (len(s.Lost) > 0 || s.Missing != nil) && !partial {
		return errors.New("some ranges have no surviving replica: add the directories of other nodes, or pass --partial")
	}
	return nil
}

func spanEnd(s ids.Span) string {
	if string(s.End) == string(ids.UserSpace.End) {
		return "max"
	}
	return ids.KeyString(s.End)
}

// writeSnapshot writes a file that has its name only when it is whole.
func writeSnapshot(path string, s *backup.Snapshot) (err error) {
	part := path + ".part"
	f, err := os.OpenFile(part, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = s.WriteTo(f)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(part))
	}
	return os.Rename(part, path)
}
