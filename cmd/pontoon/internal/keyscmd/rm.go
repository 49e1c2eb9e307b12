package keyscmd

import (
	"context"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

func newRemoveCommand() *cobra.Command {
	w := &write{removes: true}
	cmd := &cobra.Command{
		Use:   "rm PREFIX",
		Short: "Delete the keys of a prefix, without stalling their watchers",
		Long: `Delete the keys of a prefix in small steps, so that their watchers keep up. An undo works until the history is
compacted, which may be before this command ends. It does not bring back keys with a lease.` + writeHelp,
		Example: "  pontoon keys rm /app/ --dry-run\n  pontoon keys rm /app/ --rate 5000",
		Args:    cli.OneArg("a key prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := w.parseFlags(args); err != nil {
				return err
			}
			return w.execute(func(ctx context.Context, c *cli.Conn) (*bulk.Changes, error) {
				counter := bulk.NewCounter(cmd.ErrOrStderr(), "found")
				defer counter.End()
				return bulk.PlanRemoval(ctx, c.KV, w.completeOptions(counter))
			})
		},
	}
	w.registerFlags(cmd, "the prefix is ambiguous, as /t1 is for the tenants /t1/ and /t10/")
	return cmd
}
