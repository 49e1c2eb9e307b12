package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"
)

// Answer is the result of a command that reads from the cluster. It is printed as tables, or its fields as
// JSON or YAML.
type Answer interface {
	// Print writes the tables. wide asks for all columns, and is not made narrower for a terminal.
	Print(w io.Writer, wide bool) error
}

// Warner is an Answer that may be incomplete. The warnings say why.
type Warner interface {
	Answer
	Warnings() []string
}

// Partial makes a Warner of an answer that embeds it. The errors are those of the nodes or ranges that it lacks.
type Partial struct {
	Errors []string `json:"errors,omitempty"`
}

// Warnings implements Warner.
func (p *Partial) Warnings() []string { return p.Errors }

// Remarks is Partial for an answer whose JSON has warnings instead of errors.
type Remarks struct {
	Notes []string `json:"warnings,omitempty"`
}

// Warnings implements Warner.
func (r *Remarks) Warnings() []string { return r.Notes }

// ViewOptions say how an answer is shown.
type ViewOptions struct {
	ConnOptions
	output string
	Watch  time.Duration // 0: print once
}

// Formats are the output formats.
var Formats = []string{"table", "wide", "json", "yaml", "fields"}

// WatchEvery is the interval of --watch without a value.
const WatchEvery = 2 * time.Second

// Register adds the flags to a command.
func (o *ViewOptions) Register(cmd *cobra.Command) {
	fs := cmd.Flags()
	o.ConnOptions.RegisterConnection(fs)
	o.RegisterOutput(cmd)
	fs.DurationVarP(&o.Watch, "watch", "w", 0, "refresh at this interval (for example, -w 5s) until interrupted")
	fs.Lookup("watch").NoOptDefVal = WatchEvery.String()
}

// NewView completes a command without arguments that shows what look finds.
func NewView(cmd *cobra.Command, look func(ctx context.Context, a *Conn) (Answer, error)) *cobra.Command {
	var o ViewOptions
	cmd.Args = NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return o.Show(cmd, look) }
	o.Register(cmd)
	return cmd
}

// RegisterOutput adds the flags that select the output format.
func (o *ViewOptions) RegisterOutput(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&o.output, "output", "o", "table", "output format: "+strings.Join(Formats, ", "))
	RegisterWriteOut(cmd.Flags(), &o.output, Formats)
	Complete(cmd, "output", Formats...)
}

// CheckOutput returns an error if the format is invalid.
func (o *ViewOptions) CheckOutput() error {
	if !slices.Contains(Formats, o.output) {
		return Usagef("invalid --output %q: expected one of %s", o.output, strings.Join(Formats, ", "))
	}
	return nil
}

// IsTable reports whether the output is for people rather than for programs.
func (o *ViewOptions) IsTable() bool { return o.output == "table" || o.output == "wide" }

// Show reads from the cluster and prints the answer, once or repeatedly.
func (o *ViewOptions) Show(
	cmd *cobra.Command, look func(ctx context.Context, a *Conn) (Answer, error),
) error {
	if err := o.CheckOutput(); err != nil {
		return err
	}
	if o.Watch < 0 {
		return Usagef("invalid --watch %v: expected a positive interval", o.Watch)
	}
	o.onlyShows = true
	return o.WithConn(cmd.Context(), func(ctx context.Context, a *Conn) error {
		found, err := look(ctx, a)
		if err != nil {
			return err
		}
		if o.Watch == 0 {
			return o.Write(cmd.OutOrStdout(), cmd.ErrOrStderr(), found)
		}
		out := cmd.OutOrStdout()
		title := fmt.Sprintf("%s, every %v (Ctrl-C to exit)", cmd.CommandPath(), o.Watch)
		s := screen{w: term.Raw(out), title: title}
		s.redraws = term.IsTerminal(out) && o.IsTable()
		for {
			var frame bytes.Buffer
			to := &term.Terminal{Writer: &frame, Width: func() int { return term.WidthOf(out) }}
			if err != nil {
				fmt.Fprintf(to, "request failed: %s\n", Plain(err))
			} else if err := o.Write(to, to, found); err != nil {
				return err
			}
			if err := s.draw(frame.Bytes(), time.Now()); err != nil {
				return err
			}
			if !clock.Sleep(ctx, o.Watch) {
				return ctx.Err()
			}
			if found, err = look(ctx, a); ctx.Err() != nil {
				return ctx.Err()
			}
		}
	})
}

// Write writes an answer in the requested format.
func (o *ViewOptions) Write(out, errs io.Writer, found Answer) error {
	if o.output != "table" {
		out = term.Unbroken(out)
	}
	switch o.output {
	case "fields":
		return term.PrintFields(out, found)
	case "json":
		return WriteJSON(out, found)
	case "yaml":
		text, err := yaml.Marshal(found)
		if err != nil {
			return err
		}
		_, err = term.Raw(out).Write(text) // YAML escapes control characters itself, and ours would change values
		return err
	}
	if w, ok := found.(Warner); ok {
		for _, text := range w.Warnings() {
			fmt.Fprintf(errs, "warning: %s\n", text)
		}
	}
	return found.Print(out, o.output == "wide")
}

// WriteJSON writes a value as indented JSON.
func WriteJSON(w io.Writer, value any) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(value)
}

// screen prints one frame after the other. On a terminal each frame replaces the last one; elsewhere it
// follows below.
type screen struct {
	w       io.Writer
	title   string
	redraws bool
	drawn   bool
}

func (s *screen) draw(frame []byte, now time.Time) error {
	if !s.redraws {
		_, err := fmt.Fprintf(s.w, "%s%s", map[bool]string{true: "\n"}[s.drawn], frame)
		s.drawn = true
		return err
	}
	// The cursor goes to the top, and the rest of the older frame is erased line by line. So the screen does
	// not flicker.
	text := fmt.Sprintf("%s  %s\n\n%s", s.title, now.Format(time.TimeOnly), frame)
	text = strings.ReplaceAll(text, "\n", "\x1b[K\n")
	if !s.drawn {
		text = "\x1b[2J" + text
	}
	s.drawn = true
	_, err := fmt.Fprintf(s.w, "\x1b[H%s\x1b[J", text)
	return err
}

// Lines is an answer that consists of sentences.
type Lines struct {
	Lines []string `json:"lines"`
}

// Print writes the lines.
func (l *Lines) Print(w io.Writer, _ bool) error {
	for _, line := range l.Lines {
		fmt.Fprintln(w, line)
	}
	return nil
}
