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
			commands = append(commands, sub)
			visit(sub)
		}
	}
	visit(newRootCommand())

	var page golden.Page
	page.Printf("# Command-line reference")
	page.Table("Command", "Description")
	for _, c := range commands {
		if c.Parent() == c.Root() {
			page.Row("[`"+c.Name()+"`](#pontoon-"+c.Name()+")", golden.Prose(c.Short))
		}
	}
	page.Printf("## Connection flags")
	page.Printf("Commands that contact a cluster take these flags. Each can also be set in the environment: " +
		"`--endpoints` is `PONTOON_ENDPOINTS`, or `ETCDCTL_ENDPOINTS`.")
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(cli.ConnOptions).Register(set)
	connection := cmdtest.Flags(set)
	cmdtest.ListFlags(&page, connection)
	page.Printf("## Shared flags")
	page.Printf("Each command names the ones that it takes.")
	shared := sharedFlags(commands)
	cmdtest.ListFlags(&page, shared)
	for _, c := range commands {
		describeCommand(&page, c)
		describeFlags(&page, c, connection, shared)
	}
	page.Check(t, "cli.md")
}

// sharedFlags returns the flags that several commands declare identically, other than the connection flags.
func sharedFlags(commands []*cobra.Command) (shared []cmdtest.Flag) {
	const several = 4
	uses := map[cmdtest.Flag]int{}
	for _, c := range commands {
		for _, f := range cmdtest.Flags(c.Flags()) {
			if uses[f]++; uses[f] == several && !slices.Contains(cli.ConnFlags, f.Name) {
				shared = append(shared, f)
			}
		}
	}
	return shared
}

func describeCommand(page *golden.Page, c *cobra.Command) {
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
	if c.Runnable() && c.Use != c.Name() { // without arguments, the heading is the usage
		page.Printf("Usage: `%s`", strings.TrimSuffix(c.UseLine(), " [flags]"))
	}
	if c.Example != "" && !c.HasSubCommands() { // a group repeats the examples of its commands
		page.Printf("```sh\n%s\n```", strings.ReplaceAll("\n"+c.Example, "\n  ", "\n")[1:])
	}
}

func describeFlags(page *golden.Page, c *cobra.Command, connection, shared []cmdtest.Flag) {
	if c.CommandPath() == "pontoon server" {
		page.Printf("The flags are in the [configuration reference](configuration.md).")
		return
	}
	connects := c.Flags().Lookup("endpoints") != nil
	var own []cmdtest.Flag
	var links []string
	for _, f := range cmdtest.Flags(c.Flags()) {
		same := func(g cmdtest.Flag) bool { return g.Name == f.Name && g.Default == f.Default }
		if slices.Contains(shared, f) {
			links = append(links, "[`--"+f.Name+"`](#shared-flags)")
		} else if !connects || !slices.ContainsFunc(connection, same) {
			own = append(own, f)
		}
	}
	cmdtest.ListFlags(page, own)
	if connects {
		links = append(links, "[connection](#connection-flags)")
	}
	if len(links) > 0 {
		page.Printf("Shared flags: %s.", strings.Join(links, ", "))
	}
}
