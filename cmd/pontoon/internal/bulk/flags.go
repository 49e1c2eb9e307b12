package bulk

import (
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

// Flags are those that all commands with a bulk write have.
type Flags struct {
	cli.ChangeOptions
	Rate          int
	AsOf          int64
	Force         bool
	ConflictsFile string
}

// Register adds the flags to a command. forceWhen ends the usage of --force.
func (f *Flags) Register(cmd *cobra.Command, forceWhen string) {
	f.Needs = cli.NoRole
	f.RegisterWithOutput(cmd)
	fs := cmd.Flags()
	fs.IntVar(&f.Rate, "rate", 0, "change at most this many keys per second, to protect slow watchers (default: no limit)")
	fs.Int64Var(&f.AsOf, "as-of", 0, "leave alone the keys that were written or deleted after this revision (default: the current one)")
	fs.BoolVar(&f.Force, "force", false, "proceed even if "+forceWhen)
	fs.StringVar(&f.ConflictsFile, "conflicts", "", "write the conflicting keys to this file as keys dump would, replacing its contents")
}

// Check validates the flags.
func (f *Flags) Check(cmd *cobra.Command) error {
	switch {
	case f.Rate < 0:
		return &cli.UsageError{Err: fmt.Errorf("invalid --rate %d: expected keys per second, or 0 for no limit", f.Rate)}
	case cmd.Flags().Changed("as-of") && f.AsOf < 1:
		return &cli.UsageError{Err: fmt.Errorf("invalid --as-of %d: expected a positive revision", f.AsOf)}
	case cmd.Flags().Changed("conflicts") && (f.ConflictsFile == "" || f.ConflictsFile == "-"):
		return &cli.UsageError{Err: errors.New("invalid --conflicts: expected the file to write")}
	}
	return f.CheckOutput()
}

// UnorderedUsage describes the flag that turns Options.Ordered off.
const UnorderedUsage = "do not keep the order of the keys' revisions; faster, but it reorders queues"
