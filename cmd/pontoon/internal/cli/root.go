package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines/logqueue"
	"github.com/spf13/cobra"
)

// NewRoot returns the command pontoon with the given subcommands.
func NewRoot(commands ...*cobra.Command) *cobra.Command {
	root := &cobra.Command{
		Use:   "pontoon",
		Short: "A distributed key-value store with the etcd v3 API",
		Long: `Pontoon is a distributed key-value store with the etcd v3 API. Its keyspace is split into ranges, each
replicated by its own Raft group. etcd clients (etcdctl, clientv3, kube-apiserver) work unchanged.`,
		Example: `  pontoon dev                        # start a local three-node cluster
  pontoon server --name n1 …         # run a node, with etcd's flags
  pontoon cluster status             # check cluster health
  pontoon top ranges                 # find the busiest ranges
  pontoon balance plan               # see what moved, and why`,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	printHelp := term.HelpOnTerminal(root.HelpFunc())
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		useSwitches(c)
		printHelp(c, args)
	})
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return flagError(c, err) })
	root.AddCommand(commands...)
	groupCommands(root)
	for _, cmd := range Tree(root) {
		useDecimalFlags(cmd)
		markPreview(cmd)
		offerNoFilesForKeys(cmd)
	}
	return root
}

// Run executes a command line, prints its error, and returns the exit code.
func Run(root *cobra.Command, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	stdout, stderr = term.OnTerminal(stdout), term.OnTerminal(stderr)
	if len(args) > 1 && args[0] == "help" {
		args = append(slices.Clone(args[1:]), "--help")
	}
	// For an unknown subcommand with --help, cobra would print the help of its parent.
	var unknown error
	help := root.HelpFunc()
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		if rest := c.Flags().Args(); c.HasSubCommands() && len(rest) > 0 {
			unknown = c.ValidateArgs(rest)
		}
		if unknown == nil {
			help(c, args)
		}
	})
	root.SetArgs(args)
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	if err := root.ExecuteContext(ctx); err != nil || unknown != nil {
		err = cmp.Or(err, unknown)
		// cobra has no error type for an unknown top-level command.
		words := slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return strings.HasPrefix(arg, "-") })
		for i, word := range words {
			if strings.HasPrefix(err.Error(), fmt.Sprintf("unknown command %q for %q", word, root.Name())) {
				err = UnknownCommand(root, words[i:])
			}
		}
		fmt.Fprintf(root.ErrOrStderr(), "pontoon: %s\n", OneLine(err))
		if queued, ok := root.ErrOrStderr().(*logqueue.Output); ok {
			_ = queued.Sync() // there is nowhere else to report to
		}
		var exit *ExitError
		switch {
		case errors.As(err, new(*UsageError)):
			return 2
		case errors.As(err, &exit):
			return exit.Code
		case strings.HasPrefix(err.Error(), "unknown command "): // from cobra's own commands
			return 2
		}
		return 1
	}
	return 0
}
