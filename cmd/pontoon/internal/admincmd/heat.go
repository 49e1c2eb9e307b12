package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// heatKinds are the values of --by, in the order of pontoonpb.HeatKind.
var heatKinds = []string{"writes", "reads", "bytes", "events"}

const noHeat = "no data for that time window: nodes record prefixes once a minute; pontoon top ranges shows the current load"

func newTopPrefixesCommand() *cobra.Command {
	var (
		o          cli.ViewOptions
		since      time.Duration
		prefix, by string
		most       int
		depth      int
		tenant     cli.TenantFlag
	)
	cmd := &cobra.Command{
		Use:   "prefixes",
		Short: "List the busiest key prefixes over recent hours or days",
		Example: `  pontoon top prefixes
  pontoon top prefixes --since 24h --by reads --prefix /registry/
  pontoon top prefixes --depth 1              # by top-level directory
  pontoon top prefixes --by events            # events sent to watchers`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			kind := slices.Index(heatKinds, by)
			switch {
			case kind < 0:
				return cli.Usagef("invalid --by %q: expected one of %s", by, strings.Join(heatKinds, ", "))
			case since < 2*time.Minute || most < 1:
				return cli.Usagef("--since must be at least 2m, and --limit at least 1")
			case depth < 0:
				return cli.Usagef("invalid --depth %d: expected a number of levels, or 0 for all", depth)
			}
			if err := tenant.Check(prefix != ""); err != nil {
				return err
			}
			prefix = cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), prefix)
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				if err := tenant.Resolve(ctx, a, &prefix); err != nil {
					return nil, err
				}
				req := &pontoonpb.HeatRequest{
					Kind: pontoonpb.HeatKind(kind), FromUnix: time.Now().Add(-since).Unix(), Rows: heat.PrefixRows,
				}
				if prefix != "" {
					req.Key, req.RangeEnd = []byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix))
				}
				resp, err := a.Heat(ctx, req)
				if err != nil {
					return nil, err
				}
				return busiest(resp, by, prefix, depth, most), nil
			})
		},
	}
	o.Register(cmd)
	since = 2 * time.Hour
	cmd.Flags().Var(cli.DaysValue{To: &since}, "since", "length of the time window, up to 14d")
	cmd.Flags().StringVar(&prefix, "prefix", "", "count only keys with this prefix")
	tenant.Register(cmd, "count only the keys of this tenant")
	cmd.Flags().StringVar(&by, "by", heatKinds[0], "metric to sort by: "+strings.Join(heatKinds, ", "))
	cmd.Flags().IntVarP(&most, "limit", "n", 20, "maximum number of prefixes to list")
	cmd.Flags().IntVar(&depth, "depth", 0, "add up the prefixes that are more than this many directory levels below --prefix (0: no limit)")
	cli.Complete(cmd, "by", heatKinds...)
	return cmd
}

// busyPrefix says how often the keys with a prefix were used.
type busyPrefix struct {
	Prefix    string    `json:"prefix"`
	Base64    []byte    `json:"prefixBase64,omitempty"` // only if Prefix is not UTF-8, which JSON cannot represent
	PerSecond float64   `json:"perSecond"`
	Share     float64   `json:"share"` // its fraction of the total under the requested prefix
	Peak      float64   `json:"peakPerSecond"`
	PeakAt    time.Time `json:"peakAt"`
}

type busyPrefixes struct {
	By       string       `json:"by"`
	From     time.Time    `json:"from"`
	To       time.Time    `json:"to"`
	Prefixes []busyPrefix `json:"prefixes"`
	cli.Partial
}

// busiest returns the prefixes of heat.Busiest, as they are printed.
func busiest(resp *pontoonpb.HeatResponse, by, within string, depth, most int) *busyPrefixes {
	out := &busyPrefixes{By: by, Prefixes: []busyPrefix{}, Errors: resp.Errors}
	n := len(resp.Columns)
	if n == 0 {
		return out
	}
	out.From, out.To = time.Unix(resp.Columns[0].FromUnix, 0), time.Unix(resp.Columns[n-1].ToUnix, 0)
	if heat.KnownSeconds(resp) == 0 {
		out.Errors = append(out.Errors, noHeat)
	}
	for _, p := range heat.Busiest(resp, within, depth, most) {
		view := busyPrefix{
			Prefix: string(p.Prefix), PerSecond: p.PerSecond, Share: p.Share, Peak: p.PeakPerSecond, PeakAt: time.Unix(p.PeakUnix, 0),
		}
		if !utf8.Valid(p.Prefix) {
			view.Base64 = p.Prefix
		}
		out.Prefixes = append(out.Prefixes, view)
	}
	return out
}

func (b *busyPrefixes) Print(w io.Writer, wide bool) error {
	text := humanize.Rate
	if b.By == "bytes" {
		text = func(perSecond float64) string { return humanize.Bytes(uint64(perSecond)) }
	}
	t := term.NewTable(w, wide, []string{"PREFIX", strings.ToUpper(b.By) + "/S", "SHARE", "PEAK/S", "PEAK AT"})
	for _, p := range b.Prefixes {
		t.Row(fmt.Sprintf("%q", p.Prefix), text(p.PerSecond), fmt.Sprintf("%.0f%%", 100*p.Share),
			text(p.Peak), p.PeakAt.Format("2006-01-02 15:04Z07:00"))
	}
	return t.End()
}
