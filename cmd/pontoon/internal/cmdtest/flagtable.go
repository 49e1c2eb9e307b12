package cmdtest

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/spf13/pflag"
)

// FlagTable adds the visible flags of a set to a reference page, except those that omit reports, if it is not nil.
func FlagTable(page *golden.Page, flags *pflag.FlagSet, omit func(*pflag.Flag) bool) {
	first := true
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" || omit != nil && omit(f) {
			return
		}
		if first {
			page.Table("Flag", "Default", "Description")
			first = false
		}
		value, usage := pflag.UnquoteUsage(f)
		name := strings.TrimSpace("--" + f.Name + " " + value)
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		byDefault := f.DefValue
		if slices.Contains([]string{"0", "0s", "false", "[]"}, byDefault) {
			byDefault = "" // as in the help, whose text says what zero means
		}
		page.Row(golden.Code(name), golden.Code(byDefault), golden.Prose(usage))
	})
}
