package term

import (
	"bytes"
	"io"
	"strings"

	"github.com/spf13/cobra"
)

// HelpOnTerminal has help fit the terminal. The texts are in paragraphs, whose lines are put together first.
func HelpOnTerminal(print func(*cobra.Command, []string)) func(*cobra.Command, []string) {
	return func(cmd *cobra.Command, args []string) {
		out := cmd.OutOrStdout()
		if WidthOf(out) == 0 {
			print(cmd, args)
			return
		}
		var text bytes.Buffer
		cmd.Long = paragraphs(cmd.Long)
		cmd.SetOut(&text)
		print(cmd, args)
		cmd.SetOut(out)
		all := text.String()
		for _, c := range cmd.Commands() { // only two spaces begin a column in which a text goes on
			all = strings.Replace(all, " "+c.Short+"\n", "  "+c.Short+"\n", 1)
		}
		_, _ = io.WriteString(out, all) // as cobra does, which has no use for the error
	}
}

// paragraphs puts lines that follow each other on one. Indented lines stay: they are lists and examples.
func paragraphs(text string) string {
	var b strings.Builder
	before := ""
	for i, line := range strings.Split(text, "\n") {
		switch {
		case i == 0:
		case before == "" || line == "" || strings.HasPrefix(before, " ") || strings.HasPrefix(line, " "):
			b.WriteByte('\n')
		default:
			b.WriteByte(' ')
		}
		b.WriteString(line)
		before = line
	}
	return b.String()
}
