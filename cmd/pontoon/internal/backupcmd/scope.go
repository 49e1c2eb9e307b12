package backupcmd

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// parseScope reads --prefix and --namespace for a snapshot file. An empty value is rejected, or an unset shell variable
// would put all tenants into one tenant's file. It only validates --tenant, which the caller must look up.
func parseScope(cmd *cobra.Command) (s backup.Scope, err error) {
	if f := cmd.Flags(); f.Changed("tenant") {
		if f.Changed("prefix") || f.Changed("namespace") {
			return s, cli.Usagef("--tenant, --prefix and --namespace are mutually exclusive")
		}
		if f.Lookup("tenant").Value.String() == "" {
			return s, cli.Usagef(`invalid --tenant "": expected a tenant's name`)
		}
	}
	for _, name := range []string{"prefix", "namespace"} {
		switch f := cmd.Flags().Lookup(name); {
		case !f.Changed:
		case s.Prefix != "":
			return s, cli.Usagef("--prefix and --namespace are mutually exclusive")
		case f.Value.String() == "":
			return s, cli.Usagef(`invalid --%s "": expected a key prefix; omit the flag to save all keys`, name)
		default:
			s = backup.Scope{Prefix: cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), f.Value.String()), Namespace: name == "namespace"}
		}
	}
	return s, nil
}

// printContents says what a restore of a snapshot file would lack. c is nil if a node of release 0.4.0 made the file.
func printContents(cmd *cobra.Command, s backup.Scope, c *pontoonpb.SnapshotContents) {
	if s.Prefix != "" {
		fmt.Fprintf(cmd.OutOrStdout(), "%s and %s. The file has no users or roles, so authentication is off after a restore.\n",
			humanize.Count(int(c.GetKeys()), "key"), humanize.Count(int(c.GetLeases()), "lease"))
	}
	switch tenants := humanize.Count(int(c.GetNamespaces()), "tenant"); {
	case c.GetNamespaces() == 0 || s.Namespace:
	case s.Prefix == "":
		fmt.Fprintf(cmd.ErrOrStderr(), "note: the file has %s, which etcd would drop, users included; "+
			"to move a tenant to etcd, use pontoon snapshot save --tenant\n", tenants)
	default:
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: the file drops %s, and has the full keys; "+
			"to save the keys as a tenant sees them, use --tenant\n", tenants)
	}
}
