package keyscmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/keyfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
)

func count(n int64, noun string) string { return humanize.Count(int(n), noun) }

const recordsNote = "Skipped: %s under " + gate.StatePrefix + ", which has the cluster's own records.\n"

// reasons has the name of each kind of conflict in JSON, and the words that follow a number of such keys.
var reasons = [bulk.Reasons]struct{ name, text string }{
	bulk.Differs:  {"differs", "with another value, which --overwrite replaces"},
	bulk.Newer:    {"written", "written after the command's first start, which only a later run would change"},
	bulk.Outdated: {"outdated", "written since the dump"},
	bulk.Deleted:  {"deleted", "deleted by another client, or never in this cluster"},
	bulk.Leased:   {"leased", "that another client has put with a lease"},
	bulk.Revived:  {"revived", "created again just after a deletion by another client, which may have to be repeated"},
}

// preview prints what a write is about to do.
func (w *write) preview(c *bulk.Changes, tenants []bulk.TenantChanges) {
	out := w.cmd.OutOrStdout()
	if c.Replace > 0 && w.from.Revision != 0 {
		fmt.Fprintf(out, "%s will be replaced.\n", count(c.Replace, "newer value"))
	}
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
		w.previewDirectories(out, c)
	}
	for _, note := range []struct {
		keys int64
		text string
	}{
		{c.LeasedDeletions, "That includes %s with a lease, which undo will not bring back.\n"},
		{c.Same, "Already as wanted: %s.\n"},
		{c.Extra, "Left alone: %s " + fmt.Sprintf("absent at revision %d; --delete deletes those.\n", w.from.Revision)},
		{c.Skipped, "Skipped: %s with a lease.\n"},
		{c.Records, recordsNote},
	} {
		if note.keys > 0 {
			fmt.Fprintf(out, note.text, count(note.keys, "key"))
		}
	}
	for _, text := range conflictCounts(&c.Conflicts) {
		fmt.Fprintf(out, "Left alone: %s.\n", text)
	}
	w.previewOrder(out, c)
	w.warnOfGap(c)
	fmt.Fprint(out, bulk.TenantsText(tenants))
}

// previewDirectories shows what else a prefix such as /shop selects, which the first keys would hide.
func (w *write) previewDirectories(out io.Writer, c *bulk.Changes) {
	if bytes.HasSuffix(w.full(w.prefix), []byte("/")) || len(c.Directories) == 0 {
		return
	}
	fmt.Fprintln(out, "The prefix does not end in a slash. By directory:")
	others := c.Total()
	for _, dir := range c.Directories {
		fmt.Fprintf(out, "  %s in %s\n", count(dir.Keys, "key"), bulk.ShortKey(w.visible(dir.Prefix)))
		others -= dir.Keys
	}
	if others > 0 {
		fmt.Fprintf(out, "  %s elsewhere\n", count(others, "key"))
	}
}

func (w *write) previewOrder(out io.Writer, c *bulk.Changes) {
	switch {
	case c.Revisions > 1:
		ordered, unordered := c.Estimate(w.Rate)
		roundUp := func(d time.Duration) time.Duration { return d.Truncate(time.Second) + time.Second }
		fmt.Fprintf(out, "The keys keep the order of their revisions. That takes about %v, or %v with --unordered.\n",
			roundUp(ordered), roundUp(unordered))
	case !w.options.Ordered && c.Create+c.Replace > 1:
		fmt.Fprintln(out, "The keys get new revisions in no particular order, which reorders queues.")
	}
}

// warnOfGap reports each gap in the history once. --force may have been passed for another reason.
func (w *write) warnOfGap(c *bulk.Changes) {
	if gapEnd := c.UnseenBefore(); gapEnd != w.reportedGap {
		w.reportedGap = gapEnd
		fmt.Fprintf(w.cmd.ErrOrStderr(), "warning: the history before revision %d is compacted, so with --force, keys that "+
			"other clients deleted between revision %d and then may be created again\n", gapEnd, w.base)
	}
}

// conflictCounts returns a text such as "2 keys deleted by another client" for each kind of conflict that has occurred.
func conflictCounts(c *bulk.Conflicts) (texts []string) {
	for reason, keys := range c.Counts {
		if keys > 0 {
			texts = append(texts, count(keys, "key")+" "+reasons[reason].text)
		}
	}
	return texts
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

// result is the answer of a write. In a dry run, it has what would change.
type result struct {
	DryRun         bool       `json:"dryRun"`
	Complete       bool       `json:"complete"` // false after an interruption or an error
	BaseRevision   int64      `json:"baseRevision"`
	SourceRevision int64      `json:"sourceRevision,omitempty"`
	Created        int64      `json:"created"`
	Replaced       int64      `json:"replaced"`
	Deleted        int64      `json:"deleted"`
	LeasedKeys     int64      `json:"deletedWithLease"`
	Unchanged      int64      `json:"unchanged"`
	Skipped        int64      `json:"skippedWithLease"`
	Records        int64      `json:"skippedRecords"`
	Extra          int64      `json:"extra"` // they did not exist at the source's revision, and stay
	Rejected       int64      `json:"rejected"`
	Conflicts      int64      `json:"conflicts"`
	First          []conflict `json:"firstConflicts,omitempty"`
	UnseenBefore   int64      `json:"deletionsUnseenBefore,omitempty"`
	Undo           string     `json:"undo,omitempty"`
	Resume         string     `json:"resume,omitempty"`

	newUndo    int64 // the revision of Undo, unless that command was printed before the first write
	resumeNote string
}

type conflict struct {
	keyfile.JSONKey
	Reason string `json:"reason"`
}

// report prints the result of a write, and returns the command's error. failure is the error that stopped it.
func (w *write) report(ctx context.Context, conn *cli.Conn, c *bulk.Changes, applied bulk.Applied, failure error) error {
	r := &result{
		DryRun: w.DryRun, Complete: failure == nil, BaseRevision: w.base, SourceRevision: w.from.Revision,
		Created: applied.Created, Replaced: applied.Replaced, Deleted: applied.Deleted, LeasedKeys: applied.LeasedDeleted,
		Unchanged: c.Same, Skipped: c.Skipped, Records: c.Records, Extra: c.Extra,
		Rejected: applied.Rejected, Conflicts: c.Conflicts.Total(), UnseenBefore: c.UnseenBefore(),
	}
	w.warnOfGap(c)
	if w.DryRun {
		r.Created = c.Create
		r.Replaced = c.Replace
		r.Deleted = c.Delete
		r.LeasedKeys = c.LeasedDeletions
	}
	for reason, keys := range c.Conflicts.First {
		for _, key := range keys {
			r.First = append(r.First, conflict{keyfile.KeyOf(w.visible(key)), reasons[reason].name})
		}
	}
	// A failed transaction may have taken effect, and so may the run that this one resumes.
	if mayHaveWritten := !w.DryRun && (c.Total() > 0 || w.AsOf != 0); mayHaveWritten {
		w.offerUndo(ctx, conn, c, r)
	}
	if failure != nil && !w.DryRun && !errors.Is(failure, binding.ErrChanged) {
		r.Resume = w.resumeCommand()
		if w.sourceRevision != 0 {
			r.resumeNote = fmt.Sprintf(", before revision %d is compacted", w.sourceRevision)
		}
	}
	printErr := w.Write(w.stdout, w.cmd.ErrOrStderr(), r)
	if err := cmp.Or(failure, printErr); err != nil || r.Conflicts == 0 {
		return err
	}
	text := fmt.Sprintf("%s: %s", count(r.Conflicts, "conflict"), strings.Join(conflictCounts(&c.Conflicts), "; "))
	return &cli.ExitError{Code: exitConflicts, Err: errors.New(text)}
}

func (w *write) offerUndo(ctx context.Context, conn *cli.Conn, c *bulk.Changes, r *result) {
	revision := w.findUndo(ctx, conn)
	if revision == 0 {
		fmt.Fprintf(w.cmd.ErrOrStderr(), "warning: revision %d has been compacted, so only a backup can undo these changes\n", w.base)
		return
	}
	r.Undo = w.undoCommand(c, revision)
	if revision != w.announced {
		r.newUndo = revision
	}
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
			fmt.Fprintf(w, "  %s (%s)\n", bulk.ShortKey(key.Bytes()), key.Reason)
		}
		if more := r.Conflicts - int64(len(r.First)); more > 0 {
			fmt.Fprintf(w, "  and %d more\n", more)
		}
	}
	if r.newUndo != 0 {
		printUndo(w, r.newUndo, r.Undo)
	}
	if r.Resume != "" {
		fmt.Fprintf(term.Unbroken(w), "To resume%s:\n  %s\n", r.resumeNote, r.Resume)
	}
	return nil
}
