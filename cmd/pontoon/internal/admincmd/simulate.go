package admincmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/placement/simulate"
	"github.com/spf13/cobra"
)

func newSimulateCommand() *cobra.Command {
	var (
		output string
		seed   uint64
		live   bool
		o      cli.ConnOptions
	)
	cmd := &cobra.Command{
		Use:   "simulate SCENARIO",
		Short: "Simulate range placement for a scenario",
		Long: `Run the placement schedulers against an in-memory cluster in simulated time. A scenario describes the
cluster, the events that happen to it and the expected outcome. Pass a scenario file or the name of a built-in
scenario. The exit code is 1 if an expectation is not met.

With --live, the simulation starts from the nodes, ranges, settings and rules of a running cluster, and an optional
file adds rules and events. The cluster is not changed.`,
		Example: `  pontoon balance simulate                   # list the built-in scenarios
  pontoon balance simulate half-empty
  pontoon balance simulate ./my-cluster.yaml -o json
  pontoon balance simulate --live rules.yaml`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault), // files
		RunE: func(cmd *cobra.Command, args []string) error {
			if output != "table" && output != "json" {
				return cli.Usagef("invalid --output %q: expected table or json", output)
			}
			if len(args) == 0 && !live {
				return listScenarios(cmd)
			}
			var s *simulate.Scenario
			var err error
			if live {
				s, err = liveScenario(cmd.Context(), &o, args)
			} else if s, err = readScenario(args[0]); err != nil {
				err = &cli.UsageError{Err: err}
			}
			if err != nil {
				return err
			}
			if seed != 0 {
				s.Seed = seed
			}
			result, err := simulate.Run(cmd.Context(), s)
			if err != nil {
				return err
			}
			if output == "json" {
				err = cli.WriteJSON(cmd.OutOrStdout(), result)
			} else {
				err = result.Print(cmd.OutOrStdout())
			}
			if err == nil && !result.OK() {
				return errors.New("the scenario did not meet its expectations")
			}
			return err
		},
	}
	cmd.Flags().StringVarP(&output, "output", "o", "table", "output format: table or json")
	cli.RegisterWriteOut(cmd.Flags(), &output, []string{"table", "json"})
	cmd.Flags().Uint64Var(&seed, "seed", 0, "random seed (default: the scenario's seed)")
	cmd.Flags().BoolVar(&live, "live", false, "start from a snapshot of the running cluster")
	o.RegisterConnection(cmd.Flags())
	return cmd
}

// readScenario reads a scenario by its name or from a file. A name counts as a file if the file exists or the
// name looks like one.
func readScenario(name string) (*simulate.Scenario, error) {
	raw, err := os.ReadFile(name)
	switch {
	case errors.Is(err, fs.ErrNotExist) && !strings.ContainsAny(name, "./"):
		return simulate.Named(name)
	case err != nil:
		return nil, err
	}
	s, err := simulate.Parse(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return s, nil
}

func listScenarios(cmd *cobra.Command) error {
	tw := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 4, 2, ' ', 0)
	fmt.Fprintln(tw, "SCENARIO\tABOUT")
	for _, name := range simulate.Names() {
		s, err := simulate.Named(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(tw, "%s\t%s\n", name, s.About)
	}
	return tw.Flush()
}
