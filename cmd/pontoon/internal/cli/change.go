package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ChangeOptions are the options of every command that changes the cluster. Such a command prints a preview, asks for
// confirmation, makes the change, and waits until it is done.
type ChangeOptions struct {
	ViewOptions
	Yes    bool
	DryRun bool
	NoWait bool
	Needs  Role
	Result Result // see RegisterWithResult
}

// Role is what a user needs for a change while auth is enabled.
type Role int

const (
	// RootRole is the default, so that a dry run never promises too much.
	RootRole Role = iota
	// OperatorRole is auth.OperatorRole, or root.
	OperatorRole
	// NoRole is for a command that only writes keys, which any role may permit.
	NoRole
)

// RegisterWithOutput adds the flags of a change that is made at once, and whose result is an Answer.
func (o *ChangeOptions) RegisterWithOutput(cmd *cobra.Command) {
	o.RegisterConnection(cmd.Flags())
	o.registerChange(cmd, false)
	o.RegisterOutput(cmd)
}

// RegisterShowOrChange adds the flags of a command that shows settings, or changes those that it is given.
func (o *ChangeOptions) RegisterShowOrChange(cmd *cobra.Command) {
	o.Register(cmd)
	o.registerChange(cmd, false)
	cmd.Flags().Lookup("dry-run").Usage = "show what would change without changing anything"
}

// RegisterWithResult adds the flags of a command that sets the fields of o.Result. waits is set if the change may take a while.
func (o *ChangeOptions) RegisterWithResult(cmd *cobra.Command, waits bool) {
	o.RegisterConnection(cmd.Flags())
	o.registerChange(cmd, waits)
	o.Result.Set(applied, false)
	o.Result.Register(cmd)
}

func (o *ChangeOptions) registerChange(cmd *cobra.Command, waits bool) {
	fs := cmd.Flags()
	fs.BoolVarP(&o.Yes, "yes", "y", false, "skip the confirmation prompt")
	fs.BoolVar(&o.DryRun, "dry-run", false, dryRunUsage)
	if waits {
		fs.BoolVar(&o.NoWait, "no-wait", false, "start the operation and exit without waiting for it to finish")
	}
}

const dryRunUsage = "show what would happen without changing anything"

// AcceptYes adds --yes to a command that never prompts, so that scripts can pass it to every change.
func AcceptYes(cmd *cobra.Command) {
	cmd.Flags().BoolP("yes", "y", false, "no effect: this command does not prompt for confirmation")
	cmd.Flags().Lookup("yes").Annotations = map[string][]string{neverPrompts: nil}
}

// RegisterUnprompted adds --yes and --dry-run to a command that changes the cluster without a prompt.
func RegisterUnprompted(cmd *cobra.Command, dryRun *bool) {
	AcceptYes(cmd)
	cmd.Flags().BoolVar(dryRun, "dry-run", false, dryRunUsage)
}

// DryRunNotice is the last line of a dry run.
const DryRunNotice = "Dry run: nothing was changed."

// Agreed asks the user to confirm the change that was just described.
func (o *ChangeOptions) Agreed(cmd *cobra.Command) (agreed bool, _ error) {
	defer func() { o.Result.Set(applied, agreed) }()
	switch {
	case o.DryRun:
		if err := o.mayChange(cmd.Context()); err != nil {
			return false, err
		}
		fmt.Fprintln(cmd.OutOrStdout(), DryRunNotice)
		return false, nil
	case o.Yes:
		return true, nil
	case !term.IsTerminal(cmd.InOrStdin()):
		return false, Usagef("nothing was changed: cannot prompt for confirmation without a terminal; pass --yes")
	}
	return Ask(cmd.Context(), cmd.InOrStdin(), cmd.OutOrStdout())
}

// mayChange fails if the user may see a preview, but lacks the role for the change. The overview tells the user's role, even
// without a quorum.
func (o *ChangeOptions) mayChange(ctx context.Context) error {
	if o.conn == nil || o.Needs == NoRole {
		return nil
	}
	overview, err := o.conn.Overview(ctx, &pontoonpb.OverviewRequest{})
	if status.Code(err) == codes.PermissionDenied {
		return err
	}
	isViewer := overview.GetKeysHidden()
	if o.Needs == RootRole && (isViewer || overview.GetOperator()) {
		return guard.ErrNeedsRoot
	}
	if isViewer {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return nil
}

// Ask prompts for confirmation. Only yes means yes. Ctrl-C means no, and does not exit the process.
func Ask(ctx context.Context, in io.Reader, out io.Writer) (bool, error) {
	fmt.Fprint(out, "Continue? [y/N] ")
	line := make(chan string, 1)
	go func() { // without input, this goroutine runs until the process exits
		text, _ := bufio.NewReader(in).ReadString('\n') // the end of the input means no
		line <- text
	}()
	select {
	case text := <-line:
		switch strings.ToLower(strings.TrimSpace(text)) {
		case "y", "yes":
			return true, nil
		}
		return false, errors.New("aborted: nothing was changed")
	case <-ctx.Done():
		fmt.Fprintln(out)
		return false, &ExitError{ExitInterrupted, errors.New("aborted: nothing was changed")}
	}
}

// ExitInterrupted is the exit code after Ctrl-C, as in shells.
const ExitInterrupted = 130

// Stage is the progress of a long-running operation.
type Stage struct {
	Share float64 // done, from 0 to 1
	Open  bool    // the total is unknown, so there is no share
	Text  string
	Done  bool
}

const (
	// The polling interval starts short, and then grows.
	AskFirst = 50 * time.Millisecond
	AskLater = time.Second // the longest interval
	// DeafFor is how long polling tolerates an unreachable cluster, because nodes restart and leaders change.
	DeafFor = time.Minute
)

// Await waits until an operation in the cluster is done, and shows its progress. The operation continues if Await
// returns early.
func (o *ChangeOptions) Await(ctx context.Context, cmd *cobra.Command, look func(ctx context.Context) (Stage, error)) error {
	p := NewProgress(cmd.ErrOrStderr())
	defer p.End()
	heard := time.Now()
	for every := AskFirst; ; every = min(every*3/2, AskLater) {
		s, err := look(ctx)
		switch code := status.Code(err); {
		case ctx.Err() != nil:
			return &ExitError{ExitInterrupted, errors.New("stopped waiting; the operation continues in the cluster")}
		case err == nil:
			heard = time.Now()
			p.Tell(s)
		case code != codes.Unavailable && code != codes.DeadlineExceeded || time.Since(heard) > DeafFor:
			return err
		}
		if s.Done {
			return nil
		}
		clock.Sleep(ctx, every)
	}
}

// Progress displays an operation's progress: as a bar on a terminal, and as occasional lines elsewhere.
type Progress struct {
	Out     io.Writer
	Redraws bool
	told    time.Time // time of the last line
	share   float64   // share in the last line
	bars    int
}

// NewProgress returns the display that suits a stream.
func NewProgress(out io.Writer) Progress { return Progress{Out: out, Redraws: term.IsTerminal(out)} }

const (
	barWidth = 30
	// A new line is printed when this share of the work was done since the last one, or when this time has
	// passed.
	tellShare = 0.1
	tellAfter = 30 * time.Second
)

// Tell reports a stage.
func (p *Progress) Tell(s Stage) {
	if p.Redraws {
		full := int(s.Share * barWidth)
		bar := strings.Repeat("=", full) + strings.Repeat(" ", barWidth-full)
		line := fmt.Sprintf("[%s] %3.0f%%  %s", bar, 100*s.Share, s.Text)
		if s.Open {
			line = s.Text
		}
		fmt.Fprintf(term.Raw(p.Out), "\r%s\x1b[K", term.Cut(term.Printable(line), term.WidthOf(p.Out)))
		p.bars++
		return
	}
	if p.told.IsZero() || s.Done || s.Share-p.share >= tellShare || time.Since(p.told) > tellAfter {
		if !s.Open {
			fmt.Fprintf(p.Out, "%3.0f%%  ", 100*s.Share)
		}
		fmt.Fprintln(p.Out, s.Text)
		p.told, p.share = time.Now(), s.Share
	}
}

// End ends the line of the progress bar.
func (p *Progress) End() {
	if p.bars > 0 {
		fmt.Fprintln(p.Out)
	}
}
