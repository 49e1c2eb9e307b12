package cli

import (
	"errors"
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
		return Usagef("%s takes no arguments; to set the output format, use -o %s", pathOf(cmd), args[0])
	}
	if cmd.Flags().Changed("watch") {
		const text = "invalid -w %q: expected an interval such as 5s, or an output format (%s)"
		return Usagef(text, args[0], strings.Join(Formats, ", "))
	}
	return Usagef("%s takes no arguments, but got %q", pathOf(cmd), args[0])
}

// OneArg accepts exactly one argument. what names it in the error.
func OneArg(what string) cobra.PositionalArgs {
	return Expect(cobra.ExactArgs(1), "one argument: "+what)
}

// Expect rewords the error of a check of the arguments. what follows the word "expected".
func Expect(check cobra.PositionalArgs, what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if check(cmd, args) != nil {
			return Usagef("expected %s", what)
		}
		return nil
	}
}

// AliasFlag lets alias, the flag for the output format, also stand for the flag that names a command's output file. Its
// value names the file only if it has a dot or a slash. Neither flag takes "-" for a file name.
func AliasFlag(cmd *cobra.Command, alias, name string) {
	fs := cmd.Flags()
	file := fs.Lookup(name)
	file.Value = filePath{file.Value}
	f := fs.Lookup(alias)
	f.Value = formatOrPath{Value: f.Value, flags: fs, fileFlag: name}
}

type filePath struct{ pflag.Value }

func (v filePath) Set(path string) error {
	if path == "-" {
		return errors.New("expected the path of a file, not standard output")
	}
	return v.Value.Set(path)
}

type formatOrPath struct {
	pflag.Value
	flags    *pflag.FlagSet
	fileFlag string
}

func (v formatOrPath) Set(value string) error {
	switch {
	case value == "" || strings.ContainsAny(value, "./"):
		return v.flags.Set(v.fileFlag, value)
	case slices.Contains(Formats, value):
		return v.Value.Set(value)
	}
	return fmt.Errorf("not a format that this flag accepts: to name a file, use --%s", v.fileFlag)
}
