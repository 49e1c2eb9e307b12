package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// switchValue is a boolean flag that the help lists by its name alone. It hides the method IsBoolFlag, for which pflag
// appends "[=true|false]". That would leave little room for the descriptions on a terminal of 80 columns.
type switchValue struct{ pflag.Value }

// useSwitches makes a switchValue of every boolean flag of a command. It must run just before the help is printed,
// because cobra adds --help late.
func useSwitches(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = switchValue{f.Value}
		}
	})
}
