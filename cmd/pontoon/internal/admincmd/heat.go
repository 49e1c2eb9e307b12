package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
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

// heatRows is the number of key spans from which prefixes are inferred.
const heatRows = 1000

const noHeat = "no data for that time window: nodes record prefixes once a minute; pontoon top ranges shows the current load"

func newTopPrefixesCommand() *cobra.Command {
	var (
		o          cli.ViewOptions
		since      time.Duration
		prefix, by string
		most       int
		tenant     cli.TenantFlag
	)
	cmd := &cobra.Command{
		Use:   "prefixes",
		Short: "List the busiest key prefixes over recent hours or days",
		Example: `  pontoon top prefixes
  pontoon top prefixes --since 24h --by reads --prefix /registry/
  pontoon top prefixes --by events            # events sent to watchers`,
		Args:              cli.NoArgs,
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, _ []string) error {
			kind := slices.Index(heatKinds, by)
			switch {
			case kind < 0:
				return &cli.UsageError{Err: fmt.Errorf("invalid --by %q: expected one of %s", by, strings.Join(heatKinds, ", "))}
			case since < 2*time.Minute || most < 1:
				return &cli.UsageError{Err: errors.New("--since must be at least 2m, and --limit at least 1")}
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
					Kind: pontoonpb.HeatKind(kind), FromUnix: time.Now().Add(-since).Unix(), Rows: heatRows,
				}
				if prefix != "" {
					req.Key, req.RangeEnd = []byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix))
				}
				resp, err := a.Heat(ctx, req)
				if err != nil {
					return nil, err
				}
				return busiest(resp, by, prefix, most), nil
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
	Errors   []string     `json:"errors,omitempty"`
}

func (b *busyPrefixes) Warnings() []string { return b.Errors }

// busiest adds up the rows of each prefix. within is the prefix that was asked for.
func busiest(resp *pontoonpb.HeatResponse, by, within string, most int) *busyPrefixes {
	out := &busyPrefixes{By: by, Prefixes: []busyPrefix{}, Errors: resp.Errors}
	n, seconds, all := len(resp.Columns), 0.0, 0.0
	if n == 0 {
		return out
	}
	out.From, out.To = time.Unix(resp.Columns[0].FromUnix, 0), time.Unix(resp.Columns[n-1].ToUnix, 0)
	sums := map[string][]float64{} // by prefix: per second, for each column
	for i, prefix := range heat.Prefixes(resp, within) {
		if sums[prefix] == nil {
			sums[prefix] = make([]float64, n)
		}
		for c, v := range resp.Heat[i*n : (i+1)*n] {
			sums[prefix][c] += max(float64(v), 0)
		}
	}
	for c, col := range resp.Columns {
		if resp.Heat[c] >= 0 {
			seconds += float64(col.ToUnix - col.FromUnix)
		}
	}
	if seconds == 0 {
		out.Errors = append(out.Errors, noHeat)
	}
	for _, prefix := range slices.Sorted(maps.Keys(sums)) {
		p := busyPrefix{Prefix: prefix}
		if !utf8.ValidString(prefix) {
			p.Base64 = []byte(prefix)
		}
		for c, v := range sums[prefix] {
			p.PerSecond += v * float64(resp.Columns[c].ToUnix-resp.Columns[c].FromUnix) / max(seconds, 1)
			if v > p.Peak {
				p.Peak, p.PeakAt = v, time.Unix(resp.Columns[c].FromUnix, 0)
			}
		}
		if all += p.PerSecond; p.PerSecond > 0 {
			out.Prefixes = append(out.Prefixes, p)
		}
	}
	for i := range out.Prefixes {
		out.Prefixes[i].Share = out.Prefixes[i].PerSecond / all
	}
	slices.SortStableFunc(out.Prefixes, func(x, y busyPrefix) int {
		return cmp.Compare(y.PerSecond, x.PerSecond)
	})
	out.Prefixes = out.Prefixes[:min(most, len(out.Prefixes))]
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
