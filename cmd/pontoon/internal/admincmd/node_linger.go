package admincmd

import (
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/spf13/cobra"
)

// withLinger adds --linger to the command that removes nodes. The chart's scale-in must wait until Kubernetes sees
// their pods as unready, and the image has no shell to sleep in. It also waits if they were already removed, because
// that may have happened a moment ago.
func withLinger(cmd *cobra.Command) *cobra.Command {
	linger := cmd.Flags().Duration("linger", 0, "wait this long before exiting, so that health checks can notice the removal")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if err == nil && *linger > 0 && !clock.Sleep(cmd.Context(), *linger) {
			return cmd.Context().Err()
		}
		return err
	}
	return cmd
}
