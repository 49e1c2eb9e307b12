package cmdtest

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/spf13/pflag"
)

// Flag is a flag as the reference shows it. All fields but Name are Markdown.
type Flag struct{ Name, Syntax, Default, Description string }

// Flags returns the visible flags of a set.
func Flags(set *pflag.FlagSet) (flags []Flag) {
	set.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		syntax := strings.TrimSpace("--" + f.Name + " " + value)
		if f.Shorthand != "" {
			syntax = "-" + f.Shorthand + ", " + syntax
		}
		byDefault := f.DefValue
		if slices.Contains([]string{"0", "0s", "false", "[]"}, byDefault) {
			byDefault = "" // as in the help, whose text says what zero means
		}
		flags = append(flags, Flag{f.Name, golden.Code(syntax), golden.Code(byDefault), golden.Prose(usage)})
	})
	return flags
}

// ListFlags adds flags to a reference page.
func ListFlags(page *golden.Page, flags []Flag) {
	var items []string
	for _, f := range flags {
		item := "* " + f.Syntax + ": " + f.Description
		if f.Default != "" {
			item += " (default " + f.Default + ")"
		}
		items = append(items, item)
	}
	if len(items) > 0 {
		page.Printf("%s", strings.Join(items, "\n"))
	}
}
