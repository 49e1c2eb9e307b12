package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// TestCLIReference fails if a command or one of its flags is missing from the reference.
func TestCLIReference(t *testing.T) {
	var commands []*cobra.Command
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			if !sub.Hidden {
				commands = append(commands, sub)
				visit(sub)
			}
		}
	}
	visit(newRootCommand())

	var page golden.Page
	page.Printf("# Command-line reference")
	page.Table("Command", "Description")
	for _, c := range commands {
		page.Row("[`"+c.CommandPath()+"`](#"+strings.ReplaceAll(c.CommandPath(), " ", "-")+")", golden.Prose(c.Short))
	}
	page.Printf("## Connection flags")
	page.Printf("Commands that contact a cluster take these flags. Each can also be set in the environment: " +
		"`--endpoints` is `PONTOON_ENDPOINTS`, or `ETCDCTL_ENDPOINTS`.")
	connection := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(cli.ConnOptions).Register(connection)
	cmdtest.FlagTable(&page, connection, nil)
	for _, c := range commands {
		describeCommand(&page, c, connection)
	}
	page.Check(t, "cli.md")
}

func describeCommand(page *golden.Page, c *cobra.Command, connection *pflag.FlagSet) {
	page.Printf("## %s", c.CommandPath())
	if c.Long == "" {
		page.Printf("%s.", golden.Prose(c.Short))
	}
	for paragraph := range strings.SplitSeq(c.Long, "\n\n") {
		switch {
		case strings.HasPrefix(paragraph, "  "), strings.Contains(paragraph, "\n  "): // laid out in columns
			page.Printf("```text\n%s\n```", paragraph)
		case paragraph != "":
			page.Printf("%s", golden.Prose(paragraph))
		}
	}
	if c.Runnable() && !c.HasSubCommands() {
		page.Printf("Usage: `%s`", c.UseLine())
	}
	if c.Example != "" {
		page.Printf("```sh\n%s\n```", strings.ReplaceAll("\n"+c.Example, "\n  ", "\n")[1:])
	}
	if c.CommandPath() == "pontoon server" {
		page.Printf("The flags are in the [configuration reference](configuration.md).")
		return
	}
	connects := c.Flags().Lookup("endpoints") != nil
	cmdtest.FlagTable(page, c.Flags(), func(f *pflag.Flag) bool {
		shared := connection.Lookup(f.Name)
		return connects && slices.Contains(cli.ConnFlags, f.Name) && shared != nil && shared.DefValue == f.DefValue
	})
	if connects {
		page.Printf("It also takes the [connection flags](#connection-flags).")
	}
}
