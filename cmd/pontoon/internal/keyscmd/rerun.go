package keyscmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/pflag"
)

// announce prints how to undo and to resume a write before it begins, because a killed command cannot print that later.
func (w *write) announce(ctx context.Context, c *cli.Conn, changes *bulk.Changes) (err error) {
	if w.beforeWrites, err = bulk.CurrentRevision(ctx, c.KV, w.span()); err != nil {
		return err
	}
	out := w.cmd.OutOrStdout()
	if w.announced = w.findUndo(ctx, c); w.announced != 0 {
		printUndo(out, w.announced, w.undoCommand(changes, w.announced))
	}
	fmt.Fprintf(term.Unbroken(out), "If this command is interrupted, resume it with:\n  %s\n", w.resumeCommand())
	return nil
}

// findUndo returns the revision that an undo can return to, or 0. If the base is compacted, the one before this run's first
// write may remain. A cluster that does not respond is no reason to withhold the command.
func (w *write) findUndo(ctx context.Context, c *cli.Conn) int64 {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cli.WarningTimeout)
	defer cancel()
	for _, revision := range []int64{w.base, w.beforeWrites} {
		if revision != 0 && !isCompacted(w.checkRevision(ctx, c, revision)) {
			return revision
		}
	}
	return 0
}

func printUndo(out io.Writer, revision int64, command string) {
	// A wrapped command could not be pasted.
	fmt.Fprintf(term.Unbroken(out), "To undo all changes after revision %d, until that is compacted:\n  %s\n", revision, command)
}

// undoCommand returns the command that reverts the changes, and those of any run that this one resumes.
func (w *write) undoCommand(c *bulk.Changes, revision int64) string {
	resumes := w.AsOf != 0 && !w.removes
	flags := []string{"--to", fmt.Sprint(revision)}
	if c.Replace > 0 || resumes && (w.options.Overwrite || w.options.IfUnchanged) {
		flags = append(flags, "--overwrite")
	}
	if c.Create > 0 || resumes && !w.options.IfUnchanged {
		flags = append(flags, "--delete")
	}
	if len(w.prefix) == 0 {
		flags = append(flags, "--all")
	}
	flags = append(flags, w.flagsExcept("all", "allow-encrypted", "as-of", "at", "conflicts", "delete", "from", "identity",
		"if-unchanged", "overwrite", "prefix", "rename-from", "revision", "to", "yes")...)
	return commandLine("pontoon keys undo", []string{keyText(w.prefix)}, flags)
}

// resumeCommand returns this command with its base revision, and with the revision that a time has selected.
func (w *write) resumeCommand() string {
	flags := []string{"--as-of", fmt.Sprint(w.base)}
	if w.from.Revision != 0 {
		flags = append(flags, w.from.RevisionFlag())
	}
	flags = append(flags, w.flagsExcept("as-of", "at", "revision", "to")...)
	return commandLine(w.cmd.CommandPath(), w.cmd.Flags().Args(), flags)
}

// flagsExcept returns the flags of the command line, so that another command reaches the same cluster and tenant. It
// leaves out secrets.
func (w *write) flagsExcept(omitted ...string) (words []string) {
	if name := w.cmd.Flags().Lookup("context").Value.String(); name != "" { // another one may be current by then
		words = append(words, "--context="+name)
	}
	omitted = append(omitted, "context", "password", "auth-jwt-token")
	w.cmd.Flags().Visit(func(f *pflag.Flag) {
		value := f.Value.String()
		if f.Name == "user" && !w.cmd.Flags().Changed("password") {
			value, _, _ = strings.Cut(value, ":")
		}
		switch {
		case slices.Contains(omitted, f.Name):
		case f.NoOptDefVal != "" && value == f.NoOptDefVal:
			words = append(words, "--"+f.Name)
		default:
			words = append(words, "--"+f.Name+"="+value)
		}
	})
	return words
}

// commandLine returns a command for a shell.
func commandLine(command string, args, flags []string) string {
	words := slices.Concat(args, flags)
	looksLikeFlag := func(arg string) bool { return len(arg) > 1 && arg[0] == '-' }
	if slices.ContainsFunc(args, looksLikeFlag) {
		words = slices.Concat(flags, []string{"--"}, args)
	}
	var line strings.Builder
	line.WriteString(command)
	for _, word := range words {
		line.WriteString(" " + cli.ShellQuote(word))
	}
	return line.String()
}
