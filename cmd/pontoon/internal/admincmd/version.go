package admincmd

import (
	"context"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

func newVersionCommand() *cobra.Command {
	var (
		o       cli.ConnOptions
		output  string
		cluster bool
	)
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print the Pontoon version and the etcd API version",
		Example: "  pontoon version\n  pontoon version --cluster     # show the version of each node",
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cluster {
				return cli.PrintVersion(cmd.OutOrStdout(), output)
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				p, err := reportedPlan(ctx, a, false)
				if err != nil {
					return err
				}
				return newUpgradeView(a, p).Print(cmd.OutOrStdout(), output)
			})
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "text", "output format: text or json")
	cli.RegisterWriteOut(cmd.Flags(), &output, []string{"text", "json"})
	o.RegisterConnection(cmd.Flags())
	cmd.Flags().BoolVar(&cluster, "cluster", false, "show each node's version and whether an upgrade is in progress")
	return cmd
}
