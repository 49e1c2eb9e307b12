package admincmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newClusterRetentionCommand() *cobra.Command {
	var (
		o   cli.ChangeOptions
		req pontoonpb.RetentionSetRequest
	)
	cmd := &cobra.Command{
		Use:   "retention [DURATION|off|default]",
		Short: "Show or change how much history automatic compaction keeps",
		Long: `Show or change how much history automatic compaction keeps, for reads of old revisions, watches and pontoon keys undo.
A change takes effect before the next compaction, without a restart, and requires the root role.

off keeps all history until a client compacts it. default removes the setting, so that the --auto-compaction-* flags apply.`,
		Example: `  pontoon cluster retention
  pontoon cluster retention 1h
  pontoon cluster retention --revisions 100000
  pontoon cluster retention off --yes`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && !cmd.Flags().Changed("revisions") {
				return o.Show(cmd, getRetention)
			}
			if err := parseRetention(args, &req); err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.Change(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				call := func(preview bool) (*retentionChange, error) {
					req.Preview = preview
					resp, err := cli.Typed(ctx, a.RetentionSet, &req)
					return &retentionChange{cli.NewOutcome(resp.GetEffects(), preview)}, err
				}
				preview, err := call(true)
				if err != nil {
					return nil, err
				}
				preview.PrintEffects(cmd.OutOrStdout())
				if ok, err := o.Agreed(cmd); !ok {
					return preview, err
				}
				return call(false)
			})
		},
	}
	o.RegisterShowOrChange(cmd)
	cmd.Flags().Int64Var(&req.Revisions, "revisions", 0, "keep this many revisions, instead of a duration")
	return cmd
}

func parseRetention(args []string, req *pontoonpb.RetentionSetRequest) error {
	switch text := strings.Join(args, " "); {
	case len(args) == 0:
	case text == "off":
		req.Off = true
	case text == "default":
		req.UseFlags = true
	default:
		var period time.Duration // a bare number is invalid, although the flag reads it as hours
		if err := (cli.DaysValue{To: &period}).Set(text); err != nil || period < time.Millisecond {
			return fmt.Errorf("invalid retention %q: expected a duration such as 30m, 8h or 7d, off, default, or --revisions N", text)
		}
		req.PeriodMs = period.Milliseconds()
	}
	return nil
}

// retentionChange is the output of cluster retention with an argument.
type retentionChange struct{ cli.Outcome }

func (c *retentionChange) Print(w io.Writer, _ bool) error {
	if c.Applied {
		printLines(w, "Done.")
	}
	return nil
}

// retentionView is the output of cluster retention without an argument, and a part of cluster status.
type retentionView struct {
	RetentionSeconds   int64  `json:"retentionSeconds"` // if this and the next are 0, automatic compaction is off
	RetentionRevisions int64  `json:"retentionRevisions"`
	FromFlags          bool   `json:"fromFlags"`
	CompactRevision    int64  `json:"compactRevision"`
	Bytes              uint64 `json:"bytes"`
	TotalBytes         uint64 `json:"totalBytes"`
	Text               string `json:"text"`
}

func newRetentionView(c *pontoonpb.CompactionOverview) *retentionView {
	if c == nil {
		return nil
	}
	return &retentionView{
		RetentionSeconds: (c.PeriodMs + 999) / 1000, RetentionRevisions: c.Revisions, FromFlags: c.FromFlags,
		CompactRevision: c.CompactRevision, Bytes: c.HistoryBytes, TotalBytes: c.TotalBytes, Text: c.Text,
	}
}

func (v *retentionView) Print(w io.Writer, _ bool) error {
	printLines(w, "History: "+v.Text)
	return nil
}

func getRetention(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	o, err := a.Overview(ctx, &pontoonpb.OverviewRequest{})
	if err == nil && o.Compaction == nil {
		err = errors.New("failed to read the retention: there is no placement leader, or it is not upgraded yet; see pontoon cluster status")
	}
	return newRetentionView(o.GetCompaction()), err
}
