package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// NewNoun completes a command that only groups other commands.
func NewNoun(cmd *cobra.Command, verbs ...*cobra.Command) *cobra.Command {
	cmd.FParseErrWhitelist.UnknownFlags = true // the error is the unknown command before these flags
	cmd.Args = OnlySubcommands
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	cmd.AddCommand(verbs...)
	return cmd
}

// OnlySubcommands reports any argument as an unknown subcommand.
func OnlySubcommands(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	return UnknownCommand(cmd, args)
}

// NoArgs accepts no arguments. Its error explains a format without a flag.
func NoArgs(cmd *cobra.Command, args []string) error {
	switch {
	case len(args) == 0:
		return nil
	case slices.Contains(Formats, args[0]):
		return &UsageError{fmt.Errorf("%s takes no arguments; to set the output format, use -o %s", pathOf(cmd), args[0])}
	}
	if cmd.Flags().Changed("watch") {
		const text = "invalid -w %q: expected an interval such as 5s, or an output format (%s)"
		return &UsageError{fmt.Errorf(text, args[0], strings.Join(Formats, ", "))}
	}
	return &UsageError{fmt.Errorf("%s takes no arguments, but got %q", pathOf(cmd), args[0])}
}

// OneArg accepts exactly one argument. what names it in the error.
func OneArg(what string) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		if len(args) != 1 {
			return &UsageError{fmt.Errorf("expected one argument: %s", what)}
		}
		return nil
	}
}

// AliasFlag lets a command take a flag by the name that similar commands have for it.
func AliasFlag(cmd *cobra.Command, alias, name string) {
	cmd.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, given string) pflag.NormalizedName {
		if given == alias {
			given = name
		}
		return pflag.NormalizedName(given)
	})
}
