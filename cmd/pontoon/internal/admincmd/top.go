package admincmd

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/spf13/cobra"
	xterm "golang.org/x/term"
)

func newTopCommand() *cobra.Command {
	var (
		o     cli.ConnOptions
		by    string
		every time.Duration
	)
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the busiest ranges, prefixes, nodes and clients",
		Long: `Show a live view of cluster health and the busiest ranges, prefixes, nodes, clients, watchers or users.

  1 to 6     switch to ranges, prefixes, nodes, clients, watchers, users
  /          filter rows; Enter applies the filter, Esc clears it
  p          show problems and upcoming automatic actions
  q          quit

With a subcommand, or if the output is not a terminal, top prints once and exits.`,
		Example:           "  pontoon top\n  pontoon top ranges\n  pontoon top prefixes --since 24h",
		Args:              cli.OnlySubcommands,
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s := topScreen{view: slices.Index(topNames(), by), limit: topRows}
			if s.view < 0 {
				return cli.Usagef("invalid --by %q: expected one of %s", by, strings.Join(topNames(), ", "))
			}
			if every < 100*time.Millisecond {
				return cli.Usagef("invalid --every: expected at least 100ms")
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				in, out := cmd.InOrStdin(), cmd.OutOrStdout()
				if !term.IsTerminal(in) || !term.IsTerminal(out) {
					return printTop(ctx, a, &s, out)
				}
				return watchTop(ctx, a, &s, in.(*os.File), term.Raw(out).(*os.File), every)
			})
		},
	}
	o.Register(cmd.Flags())
	cmd.Flags().StringVar(&by, "by", topViews[0].name, "initial view: "+strings.Join(topNames(), ", "))
	cmd.Flags().DurationVar(&every, "every", cli.WatchEvery, "refresh interval")
	cli.Complete(cmd, "by", topNames()...)
	clients := newTopViewCommand("clients", "List the clients with the most watch events and unread responses")
	clients.Long = clients.Short + `.

  CLIENT     the address of its connection
  WATCHERS   the number of its watchers
  EVENTS/S   the watch events that it receives per second
  LAG        how far its slowest watcher is behind
  LISTS      the memory reserved for its lists in progress
  UNREAD     the size of the responses that it has not read yet
  FOR        how long it has not been reading them`
	cmd.AddCommand(newTopRangesCommand(), newTopPrefixesCommand(), newWatchersCommand(),
		newTopViewCommand("nodes", "List the nodes with the most requests per second"),
		clients,
		newTopViewCommand("users", "List the users and tenants that cause the most load"))
	return cmd
}

// newTopViewCommand returns a command that prints one of the live views once.
func newTopViewCommand(name, short string) *cobra.Command {
	var o cli.ViewOptions
	screen := topScreen{view: slices.Index(topNames(), name)}
	cmd := &cobra.Command{
		Use:   name,
		Short: short,
		Args:  cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				d, err := getTop(ctx, a, &screen)
				if err == nil && !o.IsTable() { // a program must not take a failure for an empty list
					err = d.failed
				}
				return d, err
			})
		},
	}
	o.Register(cmd)
	cmd.Flags().UintVarP(&screen.limit, "limit", "n", topRows, "maximum number of "+name+" to list (0: all)")
	return cmd
}

// topScreen is what the operator has chosen to see.
type topScreen struct {
	view     int // index into topViews
	filter   string
	typing   bool // keys go into the filter
	problems bool
	width    int  // in columns; 0: unlimited
	limit    uint // of rows; 0: all
}

// press changes the screen by a key. It returns false if the key ends the command.
func (s *topScreen) press(key rune) (goOn bool) {
	const ctrlC, escape, backspace, del = 3, 27, 8, 127
	if key == ctrlC {
		return false
	}
	if s.typing {
		switch {
		case key == escape:
			s.typing, s.filter = false, ""
		case key == '\r' || key == '\n':
			s.typing = false
		case key == backspace || key == del:
			_, n := utf8.DecodeLastRuneInString(s.filter)
			s.filter = s.filter[:len(s.filter)-n]
		case key >= ' ':
			s.filter += string(key)
		}
		return true
	}
	switch {
	case key == 'q':
		return false
	case key == '/':
		s.typing = true
	case key == 'p':
		s.problems = !s.problems
	case key == escape:
		s.filter, s.problems = "", false
	case key > '0' && int(key-'1') < len(topViews):
		s.view, s.problems = int(key-'1'), false
	}
	return true
}

// draw returns the lines of the screen. None is longer than width. A height of 0 shows everything.
func (s *topScreen) draw(d *topData, width, height int) []string {
	lines := d.head(time.Now(), width, height)
	if s.problems {
		lines = append(lines, d.problems(width)...)
	} else {
		lines = append(lines, s.menu())
		lines = append(lines, d.table...)
	}
	if d.note != "" {
		lines = append(lines, d.note)
	}
	if height > 0 && len(lines) > height {
		lines = lines[:height]
	}
	for i, line := range lines {
		lines[i] = term.Cut(term.Printable(line), width)
	}
	return lines
}

// menu names the views, and marks the one that is shown.
func (s *topScreen) menu() string {
	var b strings.Builder
	for i, v := range topViews {
		if i == s.view {
			fmt.Fprintf(&b, "[%d %s] ", i+1, v.name)
		} else {
			fmt.Fprintf(&b, " %d %s  ", i+1, v.name)
		}
	}
	switch {
	case s.typing:
		b.WriteString(" / " + s.filter + "_")
	case s.filter != "":
		b.WriteString(" / " + s.filter)
	default:
		b.WriteString(" /  p  q")
	}
	return b.String()
}

// printTop prints everything once.
func printTop(ctx context.Context, a *cli.Conn, s *topScreen, out io.Writer) error {
	d, err := getTop(ctx, a, s)
	if err != nil {
		return err
	}
	return d.Print(out, false)
}

// Print implements cli.Answer.
func (d *topData) Print(out io.Writer, _ bool) error {
	out = term.Unbroken(out)
	for _, line := range append(d.head(time.Now(), 0, 0), d.table...) {
		if _, err := fmt.Fprintln(out, term.Printable(line)); err != nil {
			return err
		}
	}
	if d.note != "" {
		fmt.Fprintln(out, term.Printable(d.note))
	}
	return nil
}

// watchTop draws the screen again and again, until the operator ends it.
func watchTop(ctx context.Context, a *cli.Conn, s *topScreen, in, out *os.File, every time.Duration) error {
	before, err := xterm.MakeRaw(int(in.Fd()))
	if err != nil {
		return fmt.Errorf("failed to set up the terminal: %w", err)
	}
	defer func() { _ = xterm.Restore(int(in.Fd()), before) }()
	// Switch to the terminal's alternate screen and hide the cursor. The original screen is restored on exit.
	fmt.Fprint(out, "\x1b[?1049h\x1b[?25l")
	defer fmt.Fprint(out, "\x1b[?25h\x1b[?1049l")
	keys := make(chan rune)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go readKeys(ctx, in, keys) // without a key, this goroutine ends with the process
	size := func() (width, height int) {
		width, height, err := xterm.GetSize(int(out.Fd()))
		if err != nil {
			return term.DefaultWidth, term.DefaultHeight
		}
		return width, height
	}
	return runTop(ctx, a, s, keys, out, size, every)
}

// runTop asks the cluster and draws, until a key ends it.
func runTop(
	ctx context.Context, a *cli.Conn, s *topScreen, keys <-chan rune, out io.Writer, size func() (width, height int),
	every time.Duration,
) error {
	t := time.NewTicker(every)
	defer t.Stop()
	var (
		d     = &topData{note: "loading …"}
		found = make(chan *topData, 1)
		busy  bool
		again = true // something else is to be shown
	)
	for {
		width, height := size()
		if again && !busy {
			busy, again = true, false
			chosen := *s
			chosen.width = width
			go func() { found <- topOrError(ctx, a, &chosen) }()
		}
		fmt.Fprintf(out, "\x1b[H%s\x1b[K\x1b[J", strings.Join(s.draw(d, width, height), "\x1b[K\r\n"))
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
			again = true
		case d = <-found:
			busy = false
		case key, ok := <-keys:
			if !ok || !s.press(key) {
				return nil
			}
			again = true
		}
	}
}

// readKeys reads what the operator types. Keys that send several characters, such as arrows, are left out.
func readKeys(ctx context.Context, in io.Reader, keys chan<- rune) {
	defer close(keys)
	buf := make([]byte, 64)
	for {
		n, err := in.Read(buf)
		if err != nil {
			return
		}
		if typed := buf[:n]; n > 1 && typed[0] == 27 {
			continue
		}
		for _, key := range string(buf[:n]) {
			select {
			case keys <- key:
			case <-ctx.Done():
				return
			}
		}
	}
}
