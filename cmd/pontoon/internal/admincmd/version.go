package admincmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

func newVersionCommand() *cobra.Command {
	var output string
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Print the version, and the etcd release whose API it serves",
		Example: "  pontoon version\n  pontoon version --cluster     # what the nodes run",
		Args:    cli.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cli.PrintVersion(cmd.OutOrStdout(), output) },
	}
	cmd.Flags().StringVarP(&output, "output", "o", "text", "text or json")
	cli.RegisterWriteOut(cmd.Flags(), &output, []string{"text", "json"})
	addClusterVersions(cmd, &output)
	return cmd
}
