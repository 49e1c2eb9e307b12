package keyscmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/spf13/pflag"
)

func count(n int64, noun string) string { return humanize.Count(int(n), noun) }

// preview prints what a write is about to do.
func (w *write) preview(c *bulk.Changes, tenants []bulk.TenantChanges) {
	out := w.cmd.OutOrStdout()
	if c.Total() == 0 {
		fmt.Fprintln(out, "Nothing to change.")
	} else {
		fmt.Fprintf(out, "Will %s:\n", listCounts([]verbCount{{"create", c.Create}, {"replace", c.Replace}, {"delete", c.Delete}}))
	}
	for _, example := range c.First {
		fmt.Fprintf(out, "  %s %s\n", example.Verb, bulk.ShortKey(w.visible(example.Key)))
	}
	if more := c.Total() - int64(len(c.First)); more > 0 {
		fmt.Fprintf(out, "  and %d more\n", more)
	}
	for _, note := range []struct {
		keys int64
		text string
	}{
		{c.LeasedDeletions, "That includes %s with a lease, which undo will not bring back.\n"},
		{c.Same, "Already as wanted: %s.\n"},
		{c.Differ, "Left alone: %s with another value; --overwrite replaces those.\n"},
		{c.Newer, "Left alone: %s " + fmt.Sprintf("written after revision %d.\n", w.base)},
		{c.Extra, "Left alone: %s " + fmt.Sprintf("absent at revision %d; --delete deletes those.\n", w.sourceRevision)},
		{c.Skipped, "Skipped: %s with a lease.\n"},
	} {
		if note.keys > 0 {
			fmt.Fprintf(out, note.text, count(note.keys, "key"))
		}
	}
	fmt.Fprint(out, bulk.TenantsText(tenants))
}

type verbCount struct {
	verb string
	keys int64
}

// listCounts returns a text such as "create 2 keys and delete 1 key". It leaves out verbs without keys.
func listCounts(counts []verbCount) string {
	var parts []string
	for _, c := range counts {
		if c.keys > 0 {
			parts = append(parts, c.verb+" "+count(c.keys, "key"))
		}
	}
	return strings.Join(parts, " and ")
}

// result is the answer of load, rm and undo. In a dry run, it has what would change.
type result struct {
	DryRun       bool              `json:"dryRun"`
	Complete     bool              `json:"complete"` // false after an interruption or an error
	BaseRevision int64             `json:"baseRevision"`
	Created      int64             `json:"created"`
	Replaced     int64             `json:"replaced"`
	Deleted      int64             `json:"deleted"`
	LeasedKeys   int64             `json:"deletedWithLease"`
	Unchanged    int64             `json:"unchanged"`
	Skipped      int64             `json:"skippedWithLease"`
	Extra        int64             `json:"extra"` // they did not exist at the revision of undo, and stay
	Conflicts    int64             `json:"conflicts"`
	First        []keyfile.JSONKey `json:"firstConflicts,omitempty"`
	Undo         string            `json:"undo,omitempty"`
	Resume       string            `json:"resume,omitempty"`

	resumeNote string
}

// conflictsShown is how many conflicting keys are named.
const conflictsShown = 10

// report prints the result of a write, and returns the command's error. failure is the error that stopped it.
func (w *write) report(stdout io.Writer, c *bulk.Changes, applied bulk.Applied, failure error) error {
	r := &result{
		DryRun: w.DryRun, Complete: failure == nil, BaseRevision: w.base,
		Created: applied.Created, Replaced: applied.Replaced, Deleted: applied.Deleted, LeasedKeys: applied.LeasedDeleted,
		Unchanged: c.Same, Skipped: c.Skipped, Extra: c.Extra, Conflicts: c.Differ + c.Newer + applied.Changed,
	}
	if w.DryRun {
		r.Created = c.Create
		r.Replaced = c.Replace
		r.Deleted = c.Delete
		r.LeasedKeys = c.LeasedDeletions
	}
	conflicts := slices.Concat(applied.Conflicts, c.Conflicts)
	for _, key := range conflicts[:min(len(conflicts), conflictsShown)] {
		r.First = append(r.First, keyfile.KeyOf(w.visible(key)))
	}
	// A failed transaction may have taken effect, and so may the run that this one resumes.
	mayHaveWritten := !w.DryRun && (c.Total() > 0 || w.asOf != 0)
	if w.showsUndo && mayHaveWritten {
		r.Undo = w.undoCommand()
	}
	if failure != nil && !errors.Is(failure, binding.ErrChanged) {
		r.Resume = w.resumeCommand()
		if w.sourceRevision != 0 {
			r.resumeNote = fmt.Sprintf(", before revision %d is compacted", w.sourceRevision)
		}
	}
	printErr := w.view.Write(stdout, w.cmd.ErrOrStderr(), r)
	if err := cmp.Or(failure, printErr); err != nil || r.Conflicts == 0 {
		return err
	}
	return &cli.ExitError{Code: exitConflicts, Err: w.conflictError(c, r.Conflicts)}
}

func (w *write) conflictError(c *bulk.Changes, conflicts int64) error {
	var reasons []string
	if c.Differ > 0 {
		reasons = append(reasons, fmt.Sprintf("%d with another value, which needs --overwrite", c.Differ))
	}
	if newer := conflicts - c.Differ; newer > 0 {
		reasons = append(reasons, fmt.Sprintf("%d written after revision %d, which only a run that starts later would change", newer, w.base))
	}
	return fmt.Errorf("%s left alone: %s", count(conflicts, "key"), strings.Join(reasons, "; "))
}

// Print implements cli.Answer.
func (r *result) Print(w io.Writer, _ bool) error {
	done := listCounts([]verbCount{{"created", r.Created}, {"replaced", r.Replaced}, {"deleted", r.Deleted}})
	if done != "" && !r.DryRun {
		fmt.Fprintf(w, "%s%s.\n", strings.ToUpper(done[:1]), done[1:])
	}
	if len(r.First) > 0 {
		fmt.Fprintln(w, "Conflicts:")
		for _, key := range r.First {
			fmt.Fprintf(w, "  %s\n", bulk.ShortKey(key.Bytes()))
		}
		if more := r.Conflicts - int64(len(r.First)); more > 0 {
			fmt.Fprintf(w, "  and %d more\n", more)
		}
	}
	commands := term.Unbroken(w) // a wrapped command could not be pasted
	if r.Undo != "" {
		fmt.Fprintf(commands, "To undo, until revision %d is compacted:\n  %s\n", r.BaseRevision, r.Undo)
	}
	if r.Resume != "" {
		fmt.Fprintf(commands, "To resume%s:\n  %s\n", r.resumeNote, r.Resume)
	}
	return nil
}

// undoCommand returns the command that brings back what rm has deleted.
func (w *write) undoCommand() string {
	flags := append([]string{"--to", fmt.Sprint(w.base)}, w.flagsExcept("as-of", "yes")...)
	return commandLine("undo", w.args, flags)
}

// resumeCommand returns this command with its base revision.
func (w *write) resumeCommand() string {
	flags := append([]string{"--as-of", fmt.Sprint(w.base)}, w.flagsExcept("as-of")...)
	return commandLine(w.cmd.Name(), w.args, flags)
}

// flagsExcept returns the flags of the command line, so that another command reaches the same cluster and tenant. It
// leaves out secrets.
func (w *write) flagsExcept(omitted ...string) (words []string) {
	omitted = append(omitted, "password", "auth-jwt-token")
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

// commandLine returns a command of pontoon keys for a shell.
func commandLine(verb string, args, flags []string) string {
	words := slices.Concat(args, flags)
	looksLikeFlag := func(arg string) bool { return len(arg) > 1 && arg[0] == '-' }
	if slices.ContainsFunc(args, looksLikeFlag) {
		words = slices.Concat(flags, []string{"--"}, args)
	}
	var line strings.Builder
	line.WriteString("pontoon keys " + verb)
	for _, word := range words {
		line.WriteString(" " + cli.ShellQuote(word))
	}
	return line.String()
}
