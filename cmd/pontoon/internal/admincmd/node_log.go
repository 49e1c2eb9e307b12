package admincmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newNodeLogCommand() *cobra.Command {
	var (
		o      cli.ViewOptions
		dur    time.Duration
		dryRun bool
	)
	cmd := &cobra.Command{
		Use:   "log NODE [LEVEL]",
		Short: "Show or temporarily change a node's log level",
		Long: `Show or temporarily change a node's log level. LEVEL is debug, info, warn or error. When the --for duration
expires, the node reverts to its --log-level.`,
		Example: `  pontoon node log n1
  pontoon node log n1 debug --for 10m
  pontoon node log n1 info           # switch back immediately`,
		Args:              cli.Expect(cobra.RangeArgs(1, 2), nodeArg),
		ValidArgsFunction: cli.FirstArg(o.NodeNames()),
		RunE: func(cmd *cobra.Command, args []string) error {
			r := &pontoonpb.NodeLogRequest{}
			if len(args) == 2 {
				r.Level, r.ForMs = args[1], dur.Milliseconds()
				if dur < time.Second {
					return cli.Usagef("invalid --for %v: expected a positive duration such as 10m", dur)
				}
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				id, err := a.NodeNamed(ctx, args[0])
				if err != nil {
					return nil, err
				}
				if dryRun && r.Level != "" {
					return previewLogLevel(ctx, a, id, r.Level, dur)
				}
				r.Node = id
				resp, err := a.NodeLog(ctx, r)
				r.Level = "" // --watch only shows the level, and must not set it again
				return &logLevel{
					Node: a.NodeName(id), Level: resp.GetLevel(), Usual: resp.GetUsual(),
					Left: (time.Duration(resp.GetLeftMs()) * time.Millisecond).Seconds(),
				}, err
			})
		},
	}
	o.Register(cmd)
	cli.RegisterUnprompted(cmd, &dryRun)
	cmd.Flags().DurationVar(&dur, "for", 10*time.Minute, "how long the new log level applies, up to 24h")
	return cmd
}

func previewLogLevel(ctx context.Context, a *cli.Conn, node uint64, name string, d time.Duration) (cli.Answer, error) {
	now, err := a.NodeLog(ctx, &pontoonpb.NodeLogRequest{Node: node})
	if err != nil {
		return nil, err
	}
	level, err := loglines.ParseOverride(name, d)
	if err != nil {
		return nil, err
	}
	text := fmt.Sprintf("The log level of %s will be %v for %s, then %s.", a.NodeName(node), level, humanize.Duration(d), now.Usual)
	return &cli.Lines{Lines: []string{text, cli.DryRunNotice}}, nil
}

// logLevel is the output of node log.
type logLevel struct {
	Node  string  `json:"node"`
	Level string  `json:"level"`
	Usual string  `json:"usualLevel"`
	Left  float64 `json:"secondsLeft"` // until the usual level is back; 0: it is the level
}

func (l *logLevel) Print(w io.Writer, _ bool) error {
	if l.Left == 0 {
		_, err := fmt.Fprintf(w, "%s log level: %s\n", l.Node, l.Level)
		return err
	}
	_, err := fmt.Fprintf(w, "%s log level: %s for another %s, then %s\n", l.Node, l.Level,
		humanize.Duration(seconds(l.Left).Round(time.Second)), l.Usual)
	return err
}
