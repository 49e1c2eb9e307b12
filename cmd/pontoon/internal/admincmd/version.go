package admincmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

func newVersionCommand() *cobra.Command {
	var output string
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print the Pontoon version and the etcd API version",
		Example: "  pontoon version\n  pontoon version --cluster     # show the version of each node",
		Args:    cli.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cli.PrintVersion(cmd.OutOrStdout(), output) },
	}
	cmd.Flags().StringVarP(&output, "output", "o", "text", "output format: text or json")
	cli.RegisterWriteOut(cmd.Flags(), &output, []string{"text", "json"})
	addClusterVersions(cmd, &output)
	return cmd
}
