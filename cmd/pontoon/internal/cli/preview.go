package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// neverPrompts marks the --yes of a command that has a preview only in a dry run.
const neverPrompts = "never-prompts"

// dryRunFlag is the value of --dry-run. Every command with a preview has that flag, so WithConn finds the command by it.
type dryRunFlag struct {
	pflag.Value
	cmd *cobra.Command
}

// markPreview makes a dryRunFlag of a command's --dry-run.
func markPreview(cmd *cobra.Command) {
	if f := cmd.Flags().Lookup("dry-run"); f != nil {
		f.Value = dryRunFlag{Value: f.Value, cmd: cmd}
	}
}

// previewing returns the command if it is about to print a preview, or else nil.
func (o *ConnOptions) previewing() *cobra.Command {
	if o.Flags == nil || o.Flags.Lookup("dry-run") == nil {
		return nil
	}
	dryRun, _ := o.Flags.Lookup("dry-run").Value.(dryRunFlag)
	_, unprompted := o.Flags.Lookup("yes").Annotations[neverPrompts]
	if prompts := !unprompted && !o.onlyShows; prompts || o.Flags.Changed("dry-run") {
		return dryRun.cmd
	}
	return nil
}

// nameCluster begins a preview. It uses the standard error, because scripts parse the output.
func (o *ConnOptions) nameCluster(ctx context.Context, cmd *cobra.Command, client *Client) {
	ctx, cancel := context.WithTimeout(ctx, silentFor+WarningTimeout)
	defer cancel()
	where, shown := client.Endpoints()[0], "unknown"
	switch id, err := o.conn.clusterID(ctx, where); {
	case err == nil:
		shown = fmt.Sprintf("%x", id)
	case answered(err), strings.HasPrefix(Plain(err), unreachable):
		return // the command fails for the same reason
	}
	if o.contextName != "" {
		where = o.contextName + " at " + where
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "Cluster: %s (ID %s)\n", where, shown)
}

func (a *Conn) clusterID(ctx context.Context, endpoint string) (uint64, error) {
	if strings.HasSuffix(endpoint, node.OwnerSocketName) { // which serves the overview even while its node waits for a recovery
		overview, err := a.Overview(ctx, &pontoonpb.OverviewRequest{})
		return overview.GetClusterId(), err
	}
	members, err := a.Members.MemberList(ctx, &pb.MemberListRequest{})
	return members.GetHeader().GetClusterId(), err
}
