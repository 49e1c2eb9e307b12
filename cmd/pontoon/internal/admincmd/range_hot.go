package admincmd

import (
	"cmp"
	"context"
	"errors"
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
		Args:              cli.NoArgs,
		ValidArgsFunction: cli.NoFile,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if over <= 0 || most < 1 {
				return &cli.UsageError{Err: errors.New("--over and --limit must be positive")}
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				before, err := takeSample(ctx, a)
				if err != nil {
					return nil, err
				}
				clock.Sleep(ctx, over)
				after, err := takeSample(ctx, a)
				if err != nil {
					return nil, err
				}
				_ = a.LearnNames(ctx)
				return hottest(a, before, after, most), nil
			})
		},
	}
	o.Register(cmd)
	cmd.Flags().DurationVar(&over, "over", time.Second, "sampling duration")
	cmd.Flags().IntVarP(&most, "limit", "n", 20, "maximum number of ranges to list")
	return cmd
}

// sample has the counters of all ranges at one time.
type sample struct {
	at   time.Time
	resp *pontoonpb.RangeListResponse
}

func takeSample(ctx context.Context, a *cli.Conn) (sample, error) {
	resp, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{})
	return sample{time.Now(), resp}, err
}

// hotRange is a range with its load per second.
type hotRange struct {
	ID         uint64  `json:"id"`
	From       string  `json:"from"`
	To         string  `json:"to"`
	Leader     string  `json:"leader"`
	Writes     float64 `json:"writesPerSecond"`
	Reads      float64 `json:"readsPerSecond"`
	WriteBytes float64 `json:"writeBytesPerSecond"`
	ReadBytes  float64 `json:"readBytesPerSecond"`
	SizeBytes  uint64  `json:"sizeBytes"`
}

type hotRanges struct {
	Ranges []hotRange `json:"ranges"`
	Errors []string   `json:"errors,omitempty"`
}

func (h *hotRanges) Warnings() []string { return h.Errors }

// hottest compares two samples. A replica counts only if both samples have it. Otherwise the load of its
// whole past would look like the present load. This happens if the replica did not answer at first, or was
// opened in between.
func hottest(a *cli.Conn, before, after sample, most int) *hotRanges {
	type copyOf struct{ rangeID, NodeName, replica uint64 }
	loads := map[copyOf]*pontoonpb.RangeLoad{}
	for _, r := range before.resp.Ranges {
		for _, p := range r.Replicas {
			loads[copyOf{r.Range.GetId(), p.Node, p.Replica}] = p.Load
		}
	}
	seconds := after.at.Sub(before.at).Seconds()
	rate := func(from, to int64) float64 { return max(0, float64(to-from)) / seconds }
	out := &hotRanges{Ranges: []hotRange{}, Errors: after.resp.Errors}
	for _, r := range after.resp.Ranges {
		v := newRangeView(a, r)
		h := hotRange{ID: v.ID, From: v.From, To: v.To, Leader: v.Leader, SizeBytes: v.SizeBytes}
		for _, p := range r.Replicas {
			was, ok := loads[copyOf{v.ID, p.Node, p.Replica}]
			if !ok {
				continue
			}
			h.Writes += rate(was.GetWrites(), p.Load.GetWrites())
			h.Reads += rate(was.GetReads(), p.Load.GetReads())
			h.WriteBytes += rate(was.GetWriteBytes(), p.Load.GetWriteBytes())
			h.ReadBytes += rate(was.GetReadBytes(), p.Load.GetReadBytes())
		}
		if h.Writes+h.Reads > 0 {
			out.Ranges = append(out.Ranges, h)
		}
	}
	slices.SortStableFunc(out.Ranges, func(x, y hotRange) int { return cmp.Compare(y.Writes+y.Reads, x.Writes+x.Reads) })
	out.Ranges = out.Ranges[:min(most, len(out.Ranges))]
	return out
}

func (h *hotRanges) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"RANGE", "FROM", "TO", "LEADER", "WRITES/S", "READS/S", "SIZE"}, "WRITTEN/S", "READ/S")
	for _, r := range h.Ranges {
		t.Row(r.ID, r.From, r.To, r.Leader, humanize.Rate(r.Writes), humanize.Rate(r.Reads), humanize.Bytes(r.SizeBytes),
			humanize.Bytes(uint64(r.WriteBytes)), humanize.Bytes(uint64(r.ReadBytes)))
	}
	return t.End()
}
