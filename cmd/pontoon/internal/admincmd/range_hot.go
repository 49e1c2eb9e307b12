package admincmd

import (
	"cmp"
	"context"
	"io"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newTopRangesCommand() *cobra.Command {
	var (
		o    cli.ViewOptions
		over time.Duration
		most int
	)
	cmd := &cobra.Command{
		Use:   "ranges",
		Short: "List the ranges with the most requests per second",
		Long: `List the ranges with the most requests per second. To relieve one, run pontoon range split --range ID.
pontoon range explain ID says why it has not been split automatically.`,
		Example: `  pontoon top ranges
  pontoon top ranges --watch --limit 5
  pontoon top ranges --over 10s         # average over 10 seconds`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if over <= 0 || most < 1 {
				return cli.Usagef("--over and --limit must be positive")
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				resp, load, err := measureRates(ctx, a, &pontoonpb.RangeListRequest{}, over)
				if err != nil {
					return nil, err
				}
				_ = a.LearnNames(ctx)
				return hottest(a, resp, load, most), nil
			})
		},
	}
	o.Register(cmd)
	cmd.Flags().DurationVar(&over, "over", time.Second, "sampling duration")
	cmd.Flags().IntVarP(&most, "limit", "n", 20, "maximum number of ranges to list")
	return cmd
}

// rates is the load of a range per second.
type rates struct {
	WriteRate     float64 `json:"writesPerSecond"`
	ReadRate      float64 `json:"readsPerSecond"`
	WriteByteRate float64 `json:"writeBytesPerSecond"`
	ReadByteRate  float64 `json:"readBytesPerSecond"`
}

// measureRates lists the ranges twice, and returns the second list with the rates in between. Unlike the leaders'
// reports to placement, they include the reads that followers serve.
func measureRates(
	ctx context.Context, a *cli.Conn, req *pontoonpb.RangeListRequest, over time.Duration,
) (*pontoonpb.RangeListResponse, map[uint64]*rates, error) {
	before, err := a.RangeList(ctx, req)
	if err != nil {
		return nil, nil, err
	}
	began := time.Now()
	clock.Sleep(ctx, over)
	after, err := a.RangeList(ctx, req)
	return after, ratesBetween(before, after, time.Since(began)), err
}

// ratesBetween returns the rates by range ID. A replica counts only if both lists have it, because its counters are
// cumulative.
func ratesBetween(before, after *pontoonpb.RangeListResponse, elapsed time.Duration) map[uint64]*rates {
	type replica struct{ rangeID, node, id uint64 }
	loads := map[replica]*pontoonpb.RangeLoad{}
	for _, r := range before.GetRanges() {
		for _, p := range r.Replicas {
			loads[replica{r.Range.GetId(), p.Node, p.Replica}] = p.Load
		}
	}
	rate := func(from, to int64) float64 { return max(0, float64(to-from)) / elapsed.Seconds() }
	out := map[uint64]*rates{}
	for _, r := range after.GetRanges() {
		id := r.Range.GetId()
		for _, p := range r.Replicas {
			was, ok := loads[replica{id, p.Node, p.Replica}]
			if !ok {
				continue
			}
			sum := cmp.Or(out[id], &rates{})
			sum.WriteRate += rate(was.GetWrites(), p.Load.GetWrites())
			sum.ReadRate += rate(was.GetReads(), p.Load.GetReads())
			sum.WriteByteRate += rate(was.GetWriteBytes(), p.Load.GetWriteBytes())
			sum.ReadByteRate += rate(was.GetReadBytes(), p.Load.GetReadBytes())
			out[id] = sum
		}
	}
	return out
}

// hotRange is a range with its load per second. Its bounds are those of rangeView.
type hotRange struct {
	ID      uint64 `json:"id"`
	From    string `json:"from"`
	To      string `json:"to"`
	FromKey []byte `json:"fromKey"`
	ToKey   []byte `json:"toKey"`
	Leader  string `json:"leader"`
	rates
	SizeBytes uint64 `json:"sizeBytes"`

	from, to string // for tables
}

type hotRanges struct {
	Ranges []hotRange `json:"ranges"`
	cli.Partial
}

func hottest(a *cli.Conn, list *pontoonpb.RangeListResponse, load map[uint64]*rates, most int) *hotRanges {
	out := &hotRanges{Ranges: []hotRange{}, Errors: list.Errors}
	for _, r := range list.Ranges {
		if l := load[r.Range.GetId()]; l != nil && l.WriteRate+l.ReadRate > 0 {
			v := newRangeView(a, r)
			out.Ranges = append(out.Ranges, hotRange{
				ID: v.ID, From: v.From, To: v.To, FromKey: v.FromKey, ToKey: v.ToKey, Leader: v.Leader, rates: *l,
				SizeBytes: v.SizeBytes, from: v.from, to: v.to,
			})
		}
	}
	slices.SortStableFunc(out.Ranges, func(x, y hotRange) int { return cmp.Compare(y.WriteRate+y.ReadRate, x.WriteRate+x.ReadRate) })
	out.Ranges = out.Ranges[:min(most, len(out.Ranges))]
	return out
}

func (h *hotRanges) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"RANGE", "FROM", "TO", "LEADER", "WRITES/S", "READS/S", "SIZE"}, "WRITTEN/S", "READ/S")
	for _, r := range h.Ranges {
		t.Row(r.ID, r.from, r.to, r.Leader, humanize.Rate(r.WriteRate), humanize.Rate(r.ReadRate), humanize.Bytes(r.SizeBytes),
			humanize.Bytes(uint64(r.WriteByteRate)), humanize.Bytes(uint64(r.ReadByteRate)))
	}
	return t.End()
}
