package cli

import (
	"cmp"
	"io"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
)

// Result is the outcome of a command that reports to people in sentences as it goes. With -o json, the sentences go to
// the standard error, and the standard output gets the fields of the result. The zero value is ready to use.
type Result struct{ fields resultFields }

// applied is the field that says whether a change was made. It is false after a dry run, and if there was nothing to
// change. After an error, the outcome may be unknown, so it is left out.
const applied = "applied"

type resultFields map[string]any

// Print implements Answer. The command has printed its sentences already.
func (resultFields) Print(io.Writer, bool) error { return nil }

// Set adds a field.
func (r *Result) Set(name string, value any) {
	if r.fields == nil {
		r.fields = resultFields{}
	}
	r.fields[name] = value
}

// Register adds the flags that select the output format to a command, which must have its RunE. If the command fails
// after it has set a field, the result is printed with the error.
func (r *Result) Register(cmd *cobra.Command) {
	var flags ViewOptions
	flags.RegisterOutput(cmd)
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		view := flags // connecting applies ETCDCTL_WRITE_OUT, too late for the sentences
		if err := view.CheckOutput(); err != nil {
			return err
		}
		if view.IsTable() {
			return run(cmd, args)
		}
		out, errs := cmd.OutOrStdout(), cmd.ErrOrStderr()
		var said strings.Builder
		cmd.SetOut(term.Unbroken(io.MultiWriter(errs, &said)))
		err := run(cmd, args)
		if err != nil {
			delete(r.fields, applied)
			if len(r.fields) == 0 {
				return err
			}
			r.Set("error", OneLine(err))
		}
		r.Set("lines", strings.FieldsFunc(said.String(), func(c rune) bool { return c == '\n' }))
		return cmp.Or(err, view.Write(out, errs, r.fields))
	}
}
