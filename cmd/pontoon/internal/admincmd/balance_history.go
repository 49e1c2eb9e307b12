package admincmd

import (
	"fmt"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// historyView is what rebalancing has done, and whether it is over.
type historyView struct {
	AtRest        bool             `json:"atRest"`
	State         string           `json:"state"`
	Text          string           `json:"text"`
	RestSince     time.Time        `json:"restSince,omitzero"`
	RecordedSince time.Time        `json:"recordedSince"`
	LastHour      stepTotalsView   `json:"lastHour"`
	LastDay       stepTotalsView   `json:"lastDay"`
	Causes        []causeView      `json:"causes"`
	Changes       []pastChangeView `json:"changes"` // newest first

	since int64 // the value of --since in Unix milliseconds, or 0
}

type causeView struct {
	Cause    string         `json:"cause"`
	Meaning  string         `json:"meaning"`
	LastHour stepTotalsView `json:"lastHour"`
	LastDay  stepTotalsView `json:"lastDay"`
}

type stepTotalsView struct {
	Steps       uint64 `json:"steps"`
	Copies      uint64 `json:"copies"`
	CopiedBytes uint64 `json:"copiedBytes"`
}

func (v *stepTotalsView) add(t *pontoonpb.StepTotals) {
	v.Steps += t.GetSteps()
	v.Copies += t.GetCopies()
	v.CopiedBytes += t.GetBytes()
}

// cell is the short form for a table.
func (v stepTotalsView) cell() string {
	switch {
	case v.Steps == 0:
		return "-"
	case v.Copies == 0:
		return humanize.Number(int(v.Steps))
	}
	return fmt.Sprintf("%s (%s)", humanize.Number(int(v.Steps)), humanize.Bytes(v.CopiedBytes))
}

func (v stepTotalsView) text() string {
	if v.Steps == 0 {
		return "no steps"
	}
	steps := humanize.GroupedCount(int(v.Steps), "step")
	if v.Copies == 0 {
		return steps + "; nothing copied"
	}
	return fmt.Sprintf("%s; %s copied (%s)", steps, humanize.GroupedCount(int(v.Copies), "replica"), humanize.Bytes(v.CopiedBytes))
}

type pastChangeView struct {
	Time        time.Time `json:"time"`
	Kind        string    `json:"kind"`
	Range       uint64    `json:"range"`
	Others      []uint64  `json:"others,omitempty"` // created by a split, or absorbed by a merge
	From        string    `json:"from,omitempty"`
	To          string    `json:"to,omitempty"`
	CopiedBytes uint64    `json:"copiedBytes,omitempty"`
	Cause       string    `json:"cause"`
	Reason      string    `json:"reason"`
	Text        string    `json:"text"`
}

func newHistoryView(a *cli.Conn, h *pontoonpb.BalanceHistory) *historyView {
	if h == nil {
		return nil
	}
	v := &historyView{
		AtRest: h.RestSinceUnixMs != 0, State: h.State, Text: h.Text, RecordedSince: time.UnixMilli(h.SinceUnixMs).UTC(),
		Causes: []causeView{}, Changes: []pastChangeView{},
	}
	if v.AtRest {
		v.RestSince = time.UnixMilli(h.RestSinceUnixMs).UTC()
	}
	for _, c := range h.Causes {
		cause := causeView{Cause: c.Cause, Meaning: c.Meaning}
		cause.LastHour.add(c.Hour)
		cause.LastDay.add(c.Day)
		v.LastHour.add(c.Hour)
		v.LastDay.add(c.Day)
		v.Causes = append(v.Causes, cause)
	}
	for _, c := range h.Changes {
		v.Changes = append(v.Changes, pastChangeView{
			Time: time.UnixMilli(c.TimeUnixMs).UTC(), Kind: c.Kind, Range: c.RangeId, Others: c.Others, CopiedBytes: c.Bytes,
			From: a.OptionalNode(c.From), To: a.OptionalNode(c.To), Cause: c.Cause, Reason: c.Reason, Text: c.Text,
		})
	}
	return v
}

// changesShown is how many past changes are printed unless all are asked for.
const changesShown = 10

func (v *historyView) print(w io.Writer, wide bool) error {
	if v == nil {
		return nil
	}
	fmt.Fprintln(w)
	head := page{w: w}
	head.entry("Last hour", v.LastHour.text())
	head.entry("Last day", v.LastDay.text())
	if wide || time.Since(v.RecordedSince) < 24*time.Hour {
		head.entry("Recorded", "since "+v.RecordedSince.Format(cli.TimeLayout))
	}
	if len(v.Causes) > 0 {
		fmt.Fprintln(w, "\nSteps (and bytes copied) by cause:")
		t := term.NewTable(w, wide, []string{"CAUSE", "LAST HOUR", "LAST DAY", "MEANING"})
		for _, c := range v.Causes {
			t.Row(c.Cause, c.LastHour.cell(), c.LastDay.cell(), c.Meaning)
		}
		if err := t.End(); err != nil {
			return err
		}
	}
	if len(v.Changes) == 0 && v.since == 0 {
		return head.err
	}
	return v.printChanges(w, wide)
}

func (v *historyView) printChanges(w io.Writer, wide bool) error {
	shown, title := v.Changes, "Recent changes"
	if v.since != 0 {
		title = "Changes since " + time.UnixMilli(v.since).UTC().Format(cli.TimeLayout)
	} else if !wide {
		shown = shown[:min(changesShown, len(shown))]
	}
	if len(shown) == 0 {
		_, err := fmt.Fprintf(w, "\n%s: none\n", title)
		return err
	}
	fmt.Fprintf(w, "\n%s:\n", title)
	t := term.NewTable(w, wide, []string{"TIME", "RANGE", "CHANGE", "WHY"})
	for _, c := range shown {
		text := c.Text
		if c.CopiedBytes > 0 {
			text += ", " + humanize.Bytes(c.CopiedBytes)
		}
		t.Row(c.Time.Format(cli.TimeLayout), c.Range, text, c.Cause+": "+c.Reason)
	}
	if err := t.End(); err != nil {
		return err
	}
	if more := len(v.Changes) - len(shown); more > 0 {
		fmt.Fprintf(w, "and %d more with -o wide\n", more)
	}
	return nil
}
