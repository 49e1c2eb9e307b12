package simulate

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// rowsMax is the number of samples in the table. sparksMax is the number of bars in a sparkline.
const (
	rowsMax   = 16
	sparksMax = 60
)

// Print writes the result as text: a table over time, sparklines, and the findings.
func (r *Result) Print(w io.Writer) error {
	first, last := r.Samples[0], r.Samples[len(r.Samples)-1]
	fmt.Fprintf(w, "%s\n%d nodes, %d ranges, seed %d\n\n", r.About, first.Nodes, first.Ranges, r.Seed)
	tw := tabwriter.NewWriter(w, 0, 4, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(tw, "TIME\tNODES\tRANGES\tSTEPS\tSNAPSHOTS\tREPLICA SKEW\tBYTE SKEW\tUNDER-REPLICATED\tNO QUORUM\t")
	for _, s := range r.rows() {
		fmt.Fprintf(tw, "%v\t%d\t%d\t%d\t%d\t%.1f %%\t%.1f %%\t%d\t%d\t\n",
			s.Time, s.Nodes, s.Ranges, s.Steps, s.Snapshots, 100*s.ReplicasOff, 100*s.BytesOff, s.TooFew, s.NoQuorum)
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	fmt.Fprintf(w, "\nfrom the start to %v\n", last.Time)
	r.spark(w, "imbalance", "%.1f %%", func(s *Sample) float64 { return 100 * max(s.ReplicasOff, s.BytesOff) })
	r.spark(w, "busiest node", "%.0f %% CPU", func(s *Sample) float64 { return 100 * s.CPUDemand })
	r.spark(w, "snapshots", "%.0f", func(s *Sample) float64 { return float64(s.Snapshots) })
	r.spark(w, "too few voters", "%.0f", func(s *Sample) float64 { return float64(s.TooFew) })

	var steps []string
	for _, name := range balancer.Schedulers() {
		if n := r.Steps[name]; n > 0 {
			steps = append(steps, fmt.Sprintf("%s %d", name, n))
		}
	}
	fmt.Fprintf(w, "\nsteps      %s\n", strings.Join(steps, ", "))
	fmt.Fprintf(w, "snapshots  %.1f GiB; settled %v after the last event\n", r.MovedBytes/(1<<30), r.SettledAfter)
	fmt.Fprintf(w, "copysets   %.1f %% of node pairs would stop a range if lost together\n", 100*r.FatalPairs)
	fmt.Fprintf(w, "planner    at most %v of CPU time per plan; nodes and ranges use %d MiB of memory\n\n",
		time.Duration(r.SlowestPlan).Round(time.Millisecond), r.DirectoryBytes>>20)
	r.Activity.print(w)
	for _, f := range r.Findings {
		fmt.Fprintf(w, "%s  %s\n", map[bool]string{true: "ok    ", false: "FAILED"}[f.OK], f.What)
	}
	return nil
}

func (a *activity) print(w io.Writer) {
	const gib = 1 << 30
	fmt.Fprintf(w, "in the last %v\n", a.Period)
	fmt.Fprintf(w, "copied     %.1f GiB in %d snapshots: %.1f GiB per day, or %.2f times the stored data\n",
		a.CopiedBytes/gib, a.Copies, a.CopiedBytesPerDay/gib, a.CopiedPerDay)
	for _, name := range balancer.Schedulers() {
		if bytes := a.CopiedBy[name]; bytes > 0 {
			fmt.Fprintf(w, "           %.1f GiB by %s\n", bytes/gib, name)
		}
	}
	fmt.Fprintf(w, "ranges     %d splits, %d merges\n", a.Splits, a.Merges)
	fmt.Fprintf(w, "leaders    %d transfers, %d policy changes\n", a.Transfers, a.LeaderPolicies)
	if a.BusiestNode != "" {
		fmt.Fprintf(w, "busiest    %s needed %.0f %% of its CPUs at the peak; the busiest node averaged %.0f %%\n",
			a.BusiestNode, 100*a.PeakDemand, 100*a.MeanDemand)
	}
	fmt.Fprintf(w, "saturated  %v (%.1f %% of the time), one node for at most %v; %.2f %% of the load was not served\n\n",
		a.Saturated, 100*a.saturatedShare(), a.LongestSaturated, 100*a.Unserved)
}

// rows selects samples at nearly equal distances in time, with the first and the last.
func (r *Result) rows() (rows []*Sample) {
	end := r.Samples[len(r.Samples)-1].Time
	for i := range r.Samples {
		s := &r.Samples[i]
		if s.Time*(rowsMax-1) >= end*Duration(len(rows)) || i == len(r.Samples)-1 {
			rows = append(rows, s)
		}
	}
	return rows
}

// spark prints a value over time. Each bar is the highest value in its part of the time.
func (r *Result) spark(w io.Writer, name, format string, value func(s *Sample) float64) {
	bars := make([]float64, min(sparksMax, len(r.Samples)))
	end := float64(r.Samples[len(r.Samples)-1].Time) + 1
	for i := range bars {
		bars[i] = -1
	}
	for i := range r.Samples {
		s := &r.Samples[i]
		at := int(float64(s.Time) / end * float64(len(bars)))
		bars[at] = max(bars[at], value(s))
	}
	for i := range bars {
		if bars[i] < 0 { // there was no plan in this part, so nothing has changed
			bars[i] = bars[i-1]
		}
	}
	highest := slices.Max(bars)
	text := make([]rune, len(bars))
	for i, b := range bars {
		text[i] = ' '
		if b > 0 {
			text[i] = []rune("▁▂▃▄▅▆▇█")[int(math.Ceil(b/highest*8))-1]
		}
	}
	fmt.Fprintf(w, "%-15s%s  at most "+format+"\n", name, string(text), highest)
}
