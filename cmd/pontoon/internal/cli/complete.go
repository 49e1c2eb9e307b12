package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// Completion in shells. cobra's `completion` command writes the scripts that call these functions.

type completer = func(cmd *cobra.Command, args []string, begun string) ([]string, cobra.ShellCompDirective)

// completeWithin bounds the wait after the tab key is pressed.
const completeWithin = 2 * time.Second

// NoFile keeps shells from completing file names where no file is expected.
func NoFile(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveNoFileComp
}

// notFiles are the flags whose values are keys or names in every command.
var notFiles = []string{"prefix", "namespace", "as", "exclude", "rename-from", "from", "to", "tenant", "for-user"}

// offerNoFilesForKeys keeps shells from completing keys with file names.
func offerNoFilesForKeys(cmd *cobra.Command) {
	for _, flag := range notFiles {
		_ = cmd.RegisterFlagCompletionFunc(flag, NoFile) // it fails if the command lacks the flag, or completes it itself
	}
	if cmd.ValidArgsFunction == nil && strings.Contains(cmd.Use, "PREFIX") {
		params := strings.Fields(cmd.Use)[1:]
		cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, begun string) ([]string, cobra.ShellCompDirective) {
			if n := len(args); n < len(params) && (params[n] == "FILE" || params[n] == "LOCATION") {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return NoFile(cmd, args, begun)
		}
	}
}

// Complete lists the values of a flag for completion.
func Complete(cmd *cobra.Command, flag string, values ...string) {
	CompleteBy(cmd, flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
}

// CompleteBy registers the completer of a flag.
func CompleteBy(cmd *cobra.Command, flag string, f completer) {
	if err := cmd.RegisterFlagCompletionFunc(flag, f); err != nil {
		panic(err) // the command does not have this flag
	}
}

// FirstArg completes only the first argument.
func FirstArg(f completer) completer {
	return func(cmd *cobra.Command, args []string, begun string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return NoFile(cmd, args, begun)
		}
		return f(cmd, args, begun)
	}
}

// fromCluster makes a completer that asks the cluster. Without an answer it completes nothing.
func (o *ConnOptions) fromCluster(list func(ctx context.Context, a *Conn) []string) completer {
	return func(cmd *cobra.Command, args []string, begun string) (words []string, _ cobra.ShellCompDirective) {
		o.Timeout, o.onlyShows = completeWithin, true
		_ = o.WithConn(cmd.Context(), func(ctx context.Context, a *Conn) error {
			words = list(ctx, a)
			return nil
		})
		return words, cobra.ShellCompDirectiveNoFileComp
	}
}

// RangeIDs completes ids of ranges. For each it shows the keys that the range holds.
func (o *ConnOptions) RangeIDs() completer {
	return o.fromCluster(func(ctx context.Context, a *Conn) (words []string) {
		resp, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{})
		if err != nil {
			return nil
		}
		for _, r := range resp.Ranges {
			d := r.GetRange()
			words = append(words, fmt.Sprintf("%d\tfrom %s", d.GetId(), keynames.Between(d.GetStart(), d.GetEnd())))
		}
		return words
	})
}

// NodeNames completes names of nodes.
func (o *ConnOptions) NodeNames() completer {
	return o.fromCluster(func(ctx context.Context, a *Conn) (words []string) {
		if a.LearnNames(ctx) != nil {
			return nil
		}
		for id := range a.Names {
			words = append(words, fmt.Sprintf("%s\t%x", a.NodeName(id), id))
		}
		slices.Sort(words)
		return words
	})
}

// JobIDs completes ids of jobs.
func (o *ConnOptions) JobIDs() completer {
	return o.fromCluster(func(ctx context.Context, a *Conn) (words []string) {
		p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
		if err != nil {
			return nil
		}
		for _, j := range p.Jobs {
			words = append(words, fmt.Sprintf("%d\t%s", j.Id, a.JobText(j)))
		}
		return words
	})
}
